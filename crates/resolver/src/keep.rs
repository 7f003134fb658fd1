//! The async driver that runs a [`Registrar`] against a real clock and resolver.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::time::{Instant, StdInstant, from_std, into_std, sleep_until, timeout};
use tokio::sync::watch;

use crate::registrar::{Registrar, RegistrarStep};
use crate::resolver::{BoxFuture, Lease, Registration, Resolver, ResolverError};

/// Timeout for one resolver call. It exceeds the composite resolver's 6 s timeout, so that the composite can
/// report its own error.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for the resolver call that removes the registration on shutdown. It is short because leaving a
/// mesh must take at most 2 s in total.
const UNREGISTER_TIMEOUT: Duration = Duration::from_millis(1500);

/// The input of `keep_registered`: a node's current addresses, and a counter whose changes trigger a refresh
/// of the node's registration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Announcement {
    /// The node's current dialable addresses.
    pub addresses: Vec<SocketAddr>,
    /// Incremented when the machine resumes from sleep or the network changes. Leases may have expired
    /// unnoticed, so each increment triggers an immediate refresh.
    pub wakes: u64,
}

/// Keeps a node registered with a resolver until the sender of `announced` is dropped. Then unregisters the
/// node (within 1.5 s) and returns.
///
/// The node is first registered with the addresses in `registration`, and again whenever the addresses in
/// `announced` change. When the `wakes` counter in `announced` changes, the next scheduled resolver call is
/// made immediately. `report` receives the outcome of every resolver call, for events and logs.
///
/// # Cancellation
/// Dropping the future stops immediately; the registration then expires with its lease.
pub async fn keep_registered(
    resolver: Arc<dyn Resolver>,
    registration: Registration,
    mut announced: watch::Receiver<Announcement>,
    mut report: impl FnMut(RegistrarStep, &Result<Lease, ResolverError>) + Send,
) {
    let mut registrar = Registrar::new(registration, rand::random(), now());
    // At most one call at a time. It owns its copies, so that addresses may change meanwhile.
    let mut running: Option<(RegistrarStep, BoxFuture<'static, Result<Lease, ResolverError>>)> = None;
    // Whether any call was started, in which case there may be a registration to remove.
    let mut asked = false;
    let mut wakes = announced.borrow().wakes;
    loop {
        if running.is_none()
            && let Some(step) = registrar.poll(now())
        {
            asked = true;
            running = Some((step, call(resolver.clone(), step, registrar.registration().clone())));
        }
        let due = registrar.poll_timeout();
        tokio::select! {
            changed = announced.changed() => match changed {
                Ok(()) => {
                    let latest = announced.borrow_and_update().clone();
                    registrar.set_addresses(now(), latest.addresses);
                    if latest.wakes != wakes {
                        wakes = latest.wakes;
                        registrar.wake(now());
                    }
                }
                Err(_) => break,
            },
            (step, result) = finish(&mut running), if running.is_some() => {
                running = None;
                registrar.completed(now(), &result);
                report(step, &result);
            },
            () = sleep_until(from_std(due.unwrap_or_else(now_plus_a_day))), if due.is_some() => {},
        }
    }
    drop(running);
    if asked {
        let outcome = timeout(UNREGISTER_TIMEOUT, resolver.unregister(registrar.registration())).await;
        match outcome {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "the registration ends with its lease"),
            Err(_) => tracing::debug!("unregistering took too long, the registration ends with its lease"),
        }
    }
}

async fn finish(
    running: &mut Option<(RegistrarStep, BoxFuture<'static, Result<Lease, ResolverError>>)>,
) -> (RegistrarStep, Result<Lease, ResolverError>) {
    match running {
        Some((step, call)) => (*step, call.await),
        None => std::future::pending().await,
    }
}

fn call(
    resolver: Arc<dyn Resolver>,
    step: RegistrarStep,
    registration: Registration,
) -> BoxFuture<'static, Result<Lease, ResolverError>> {
    Box::pin(async move {
        let answer = async {
            match step {
                RegistrarStep::Register => resolver.register(&registration).await,
                RegistrarStep::Refresh => resolver.refresh(&registration).await,
                RegistrarStep::Update => resolver.update(&registration).await,
            }
        };
        timeout(CALL_TIMEOUT, answer).await.unwrap_or_else(|_| {
            Err(ResolverError::TimedOut { what: resolver.describe(), after: CALL_TIMEOUT })
        })
    })
}

/// Returns the time from tokio's clock, which tests can pause.
fn now() -> StdInstant {
    into_std(Instant::now())
}

fn now_plus_a_day() -> StdInstant {
    now() + Duration::from_secs(86_400)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use peerchannel_wire::{MeshKey, NodeId};

    use super::*;
    use crate::resolver::Found;

    /// A mock resolver that records its calls and hangs on the second.
    #[derive(Debug, Default)]
    struct Recorder(Mutex<Vec<String>>);

    impl Recorder {
        async fn call(&self, name: &str, registration: &Registration) -> Result<Lease, ResolverError> {
            let count = {
                let mut calls = self.0.lock().unwrap();
                calls.push(format!("{name} {}", registration.addresses[0].port()));
                calls.len()
            };
            if count == 2 {
                std::future::pending::<()>().await;
            }
            Ok(Lease::of(Duration::from_secs(100)))
        }
    }

    impl Resolver for Recorder {
        fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
            Box::pin(std::future::ready(Ok(vec![])))
        }
        fn describe(&self) -> String {
            "recorder".into()
        }
        fn register<'a>(&'a self, r: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
            Box::pin(self.call("register", r))
        }
        fn refresh<'a>(&'a self, r: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
            Box::pin(self.call("refresh", r))
        }
        fn update<'a>(&'a self, r: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
            Box::pin(self.call("update", r))
        }
        fn unregister<'a>(&'a self, r: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
            Box::pin(async { self.call("unregister", r).await.map(|_| ()) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_stays_registered_despite_a_timed_out_refresh() {
        let recorder = Arc::new(Recorder::default());
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let registration = Registration {
            mesh: MeshKey::from_bytes([1; 32]),
            node: NodeId::from_bytes([2; 32]),
            addresses: vec![at(1)],
        };
        let announce = |port, wakes| Announcement { addresses: vec![at(port)], wakes };
        let (sender, receiver) = watch::channel(announce(1, 0));
        let task = tokio::spawn(keep_registered(recorder.clone(), registration, receiver, |_, _| {}));
        // Registered at 0 s, the refresh at 40 to 50 s hangs for 10 s and is tried again.
        tokio::time::sleep(Duration::from_secs(65)).await;
        assert_eq!(*recorder.0.lock().unwrap(), ["register 1", "refresh 1", "refresh 1"]);
        sender.send(announce(2, 0)).unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        // A wake triggers a refresh without waiting for half of the lease.
        sender.send(announce(2, 1)).unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(sender);
        task.await.unwrap();
        assert_eq!(recorder.0.lock().unwrap()[3..], ["update 2", "refresh 2", "unregister 2"]);
    }
}
