//! The tasks that run a worker of a consumer group for each shared subscription with a connected member.

use std::sync::Arc;
use std::time::Duration;

use mqtt_proto::TopicFilter;
use peerchannel::Mesh;
use peerchannel_work::{Consumer, ConsumerEvent, Group, Start};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::share_requests::Wanted;
use super::shared::Shared;
use super::subscriptions;
use crate::message::{Message, Received, unix_ms};
use crate::topic;

/// Number of jobs that the members at one listener hold at a time.
const CONCURRENCY: usize = 256;

/// Delay before a returned job is offered again. It doubles up to 64 times this.
const BACKOFF: Duration = Duration::from_millis(50);

/// How long a stopping worker waits for clients that have unsubscribed to acknowledge their jobs.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(shared: Arc<Shared>) {
    let mut tasks = JoinSet::new();
    loop {
        let new = shared.shares.take_new().await;
        while tasks.try_join_next().is_some() {}
        for (filter, wanted) in new {
            tasks.spawn(follow(shared.clone(), filter, wanted));
        }
    }
}

async fn follow(shared: Arc<Shared>, filter: TopicFilter, mut requests: watch::Receiver<Wanted>) {
    let (group, mut resets) = (group(shared.mesh(), &filter), 0);
    loop {
        let wanted = *requests.borrow_and_update();
        if std::mem::replace(&mut resets, wanted.resets) != wanted.resets {
            // It fails only if the node has left the mesh.
            let _ = group.delete_progress().await;
        } else if let Some(since_ms) = wanted.since_ms {
            let age = Duration::from_millis(unix_ms(shared.mesh().wall_time()).saturating_sub(since_ms));
            match group.clone().start(Start::Since(age)).join() {
                Ok(mut consumer) => {
                    tokio::select! {
                        biased;
                        _ = requests.wait_for(|now| *now != wanted) => {}
                        () = consume(&shared, &filter, &mut consumer) => {}
                    }
                    let _ = timeout(CLOSE_TIMEOUT, consumer.close()).await;
                }
                Err(error) => {
                    shared.with(|engine| engine.on_loss(1, &format_args!("{:?}: {error}", &*filter)));
                }
            }
            if *requests.borrow() == wanted {
                sleep(Duration::from_secs(1)).await;
            }
        } else if shared.shares.retire(&filter, &requests) {
            return;
        }
    }
}

async fn consume(shared: &Shared, filter: &TopicFilter, consumer: &mut Consumer) {
    while let Some(event) = consumer.next().await {
        match event {
            ConsumerEvent::Job(job) => {
                let (channel, key, headers, payload) =
                    (job.channel.as_str(), &job.key, &job.headers, &job.payload);
                match Message::convert(&Received { channel, key, headers, payload, published: job.published })
                {
                    Some(message) => shared.offer_job(filter, *job, message),
                    None => job.ack(),
                }
            }
            ConsumerEvent::Loss(loss) => shared.with(|engine| subscriptions::report(engine, &loss)),
            event => tracing::warn!(filter = ?&**filter, "{event}"),
        }
    }
}

/// Returns the group of a shared subscription. Its pattern can match more than the filter, so the name includes a
/// hash of the filter.
fn group(mesh: &Mesh, filter: &TopicFilter) -> Group {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let name: String =
        filter.shared_group_name().unwrap_or_default().chars().filter(is_plain).take(32).collect();
    let group = Group::new(mesh, format!("mqtt-{name}-{}", topic::short_hash(filter)));
    group
        .matching(topic::pattern_of(topic::unshared(filter)))
        .concurrency(CONCURRENCY)
        .attempts(u32::MAX)
        .backoff(BACKOFF)
}
