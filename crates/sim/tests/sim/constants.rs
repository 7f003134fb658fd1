//! Tests that compare the simulator's copies of transport constants with the real values.

use peerchannel_sim::transport;
use peerchannel_transport::{EndpointConfig, Lane, LaneLimits};

#[test]
fn simulator_uses_the_same_constants_as_the_real_transport() {
    let config = EndpointConfig::default();
    assert_eq!(transport::KEEP_ALIVE, config.keep_alive);
    assert_eq!(transport::IDLE_TIMEOUT, config.idle_timeout);
    assert_eq!(transport::HANDSHAKE_TIMEOUT, config.handshake_timeout);
    assert_eq!(transport::HANDSHAKES_MAX as usize, config.handshakes_max);
    assert_eq!(transport::STREAM_WINDOW, u64::from(config.stream_window));
    assert_eq!(transport::FINISH_TIMEOUT, config.finish_timeout);
    let queues = Lane::ALL.map(|lane| LaneLimits::QUEUES.of(lane) as u64);
    assert_eq!(transport::QUEUE_BYTES, queues);
}

#[test]
fn simulator_uses_the_same_process_pause_threshold_as_the_core() {
    assert_eq!(transport::RESUME_NOTICED, peerchannel_mesh::STOPPED);
}

#[test]
fn simulator_uses_the_same_admission_deadline_as_the_security_crate() {
    assert_eq!(transport::ADMISSION_DEADLINE, peerchannel_security::ADMISSION_DEADLINE);
}
