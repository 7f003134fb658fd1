//! Background sending of replies to requests, so that a dead requester does not stall the application's
//! request loop.

use std::sync::Mutex;

use tokio::sync::watch;

use crate::lock;

/// The in-flight answers of one mesh.
#[derive(Default)]
pub(crate) struct Answers {
    // Each receiver closes when its task ends. The library limits both the open requests and the time to
    // send.
    sending: Mutex<Vec<watch::Receiver<()>>>,
}

impl Answers {
    /// Runs `answer` in a task of the current runtime.
    pub(crate) fn send(&self, answer: impl Future + Send + 'static) {
        let (running, ended) = watch::channel(());
        tokio::spawn(async move {
            answer.await;
            drop(running);
        });
        let mut sending = lock(&self.sending);
        sending.retain(|ended| ended.has_changed().is_ok());
        sending.push(ended);
    }

    /// Waits until the answers sent so far have arrived or failed. Cancel safe.
    pub(crate) async fn flush(&self) {
        let sending = lock(&self.sending).clone();
        for mut ended in sending {
            let _ = ended.changed().await;
        }
    }
}
