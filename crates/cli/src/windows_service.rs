//! Runs a command under the service control manager of Windows.
//!
//! The manager calls back without a context, so the state is static. A process runs one service.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use windows_service::service::{
    ServiceControl, ServiceControlAccept, ServiceExitCode, ServiceState, ServiceStatus, ServiceType,
};
use windows_service::service_control_handler::{self, ServiceControlHandlerResult, ServiceStatusHandle};
use windows_service::service_dispatcher;

use crate::failure::{Failure, with_causes};
use crate::output::tell;

/// Windows ignores this name for a service that has its own process, so `sc.exe create` may use any.
const NAME: &str = "peerchannel";

/// How long the manager is told to expect a stop to take. A worker finishes its jobs first.
const STOP_TIME: Duration = Duration::from_secs(300);

/// `ERROR_OPEN_FAILED`, for a failure to open the log that has no code of its own.
const OPEN_FAILED: u32 = 110;

struct Service {
    log_path: PathBuf,
    /// Runs the command, and returns its exit status.
    command: fn() -> u8,
}

static SERVICE: OnceLock<Service> = OnceLock::new();
static LOG_FILE: OnceLock<File> = OnceLock::new();
static STATUS: OnceLock<ServiceStatusHandle> = OnceLock::new();
static IS_STOPPING: AtomicBool = AtomicBool::new(false);
static STOP: Notify = Notify::const_new();

/// Runs `command` as the service, and returns when it has stopped.
pub(crate) fn serve(log_path: &Path, command: fn() -> u8) -> Result<(), Failure> {
    SERVICE.get_or_init(|| Service { log_path: log_path.to_owned(), command });
    service_dispatcher::start(NAME, service_main).map_err(|error| {
        Failure::usage(format!(
            "--windows-service is for the command line of `sc.exe create`: leave it out in a console ({})",
            with_causes(&error)
        ))
    })
}

/// Returns the service's log, or `None` in a console.
pub(crate) fn log_file() -> Option<&'static File> {
    LOG_FILE.get()
}

/// Waits until the manager stops the service, which never happens in a console. Cancel safe.
pub(crate) async fn stop_requested() {
    STOP.notified().await;
}

extern "system" fn service_main(_: u32, _: *mut *mut u16) {
    let Some(service) = SERVICE.get() else { return };
    // Without a handle, nothing can be reported, and the manager would wait for the process forever.
    let Ok(status) = service_control_handler::register(NAME, on_control) else { std::process::exit(1) };
    STATUS.get_or_init(|| status);
    report(ServiceState::Stopped, run(service));
}

fn run(service: &Service) -> ServiceExitCode {
    match File::options().create(true).append(true).open(&service.log_path) {
        Ok(file) => LOG_FILE.get_or_init(|| file),
        // The manager shows the text of this code, which is the only way to name the cause.
        Err(error) => {
            return ServiceExitCode::Win32(error.raw_os_error().map_or(OPEN_FAILED, i32::cast_unsigned));
        }
    };
    std::panic::set_hook(Box::new(|panic| tell(&panic.to_string())));
    report(ServiceState::Running, ServiceExitCode::NO_ERROR);
    match (service.command)() {
        0 => ServiceExitCode::NO_ERROR,
        // The manager would restart a service that fails while it stops. The log has the error.
        _ if IS_STOPPING.load(Ordering::Relaxed) => ServiceExitCode::NO_ERROR,
        status => ServiceExitCode::ServiceSpecific(status.into()),
    }
}

fn on_control(control: ServiceControl) -> ServiceControlHandlerResult {
    match control {
        ServiceControl::Stop | ServiceControl::Preshutdown => {
            report(ServiceState::StopPending, ServiceExitCode::NO_ERROR);
            IS_STOPPING.store(true, Ordering::Relaxed);
            STOP.notify_one();
            ServiceControlHandlerResult::NoError
        }
        ServiceControl::Interrogate => ServiceControlHandlerResult::NoError,
        _ => ServiceControlHandlerResult::NotImplemented,
    }
}

fn report(state: ServiceState, exit_code: ServiceExitCode) {
    let controls_accepted = if state == ServiceState::Running {
        // At that stage of a shutdown, the network is still up.
        ServiceControlAccept::STOP | ServiceControlAccept::PRESHUTDOWN
    } else {
        ServiceControlAccept::empty()
    };
    let status = ServiceStatus {
        service_type: ServiceType::OWN_PROCESS,
        current_state: state,
        controls_accepted,
        exit_code,
        checkpoint: 0,
        wait_hint: if state == ServiceState::StopPending { STOP_TIME } else { Duration::ZERO },
        process_id: None,
    };
    if let Some(Err(error)) = STATUS.get().map(|handle| handle.set_service_status(status)) {
        tell(&format!("warning: cannot report the service's state: {}", with_causes(&error)));
    }
}
