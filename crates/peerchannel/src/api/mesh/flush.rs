//! The methods of [`Mesh`] that wait until other members have this node's messages.

use std::time::Duration;

use peerchannel_runtime::time::timeout;
use peerchannel_wire::Channels;

use super::Mesh;
use crate::types::{FlushError, LeaveError};

/// Finishing without losing messages.
impl Mesh {
    /// Waits until other members have the reliable messages that this node has published so far, in all channels.
    ///
    /// Each is then [committed](crate::Published::committed), and has left the [outbox](Self::flush_outbox). That
    /// includes the publishes that are still waiting with [`wait_online`](crate::channel::Publish::wait_online). A
    /// [standalone](crate::Join::standalone) node commits messages itself, so it waits until a neighbor has
    /// acknowledged those that it published while it had one.
    ///
    /// Without a custodian this waits indefinitely; add a timeout if needed. Cancel safe.
    ///
    /// # Errors
    /// [`FlushError`], after the wait for the other messages.
    pub async fn flush(&self) -> Result<(), FlushError> {
        let host = self.driver.host();
        host.turns().drain().await;
        self.flush_outbox().await?;
        let committed = host.flush().committed().await;
        self.driver.parts().writes().flushed().await?;
        match host.flush().acknowledged().await? {
            0 => Ok(committed?),
            lost => Err(FlushError::Unacknowledged(lost)),
        }
    }

    /// [Flushes](Self::flush) for up to `limit`, and then [leaves](Self::leave). A standalone node flushes for at least
    /// `leave_timeout`.
    ///
    /// Unlike [`leave_within`](Self::leave_within), it neither waits for a member to take over the messages of other
    /// publishers, nor fails if none does. The last member of a mesh therefore leaves at once.
    ///
    /// If the future is dropped during the flush, the node stays in the mesh.
    ///
    /// # Errors
    /// [`LeaveError`] if other members may lack some of this node's messages. The node has left regardless.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use std::time::Duration;
    /// let mut orders = bob.channel("orders").subscribe();
    /// ann.channel("orders").publish("2 teapots").await?;
    /// ann.flush_and_leave(Duration::from_secs(10)).await?;
    /// assert_eq!(orders.next().await.expect("a message").to_string(), "ann: 2 teapots");
    /// # Ok(()) }
    /// ```
    pub async fn flush_and_leave(&self, limit: Duration) -> Result<(), LeaveError> {
        let host = self.driver.host();
        // Leaving gives a message that time to be committed, which is enough for any other node.
        let limit = if host.is_standalone() { limit.max(host.config().leave_timeout) } else { limit };
        if !limit.is_zero() {
            // What is still missing is counted below.
            let _ = timeout(limit, self.flush()).await;
        }
        let committed_alone = host.flush().committed_alone();
        self.leave().await;
        let readiness = host.watches().current();
        let uncommitted = readiness.unflushed + committed_alone;
        if uncommitted == 0 {
            return Ok(());
        }
        Err(LeaveError { uncommitted, is_stored: self.has_stored_all(), ..readiness.left_behind })
    }

    /// Returns whether the store has recorded every message of this run.
    fn has_stored_all(&self) -> bool {
        let host = self.driver.host();
        let has_worked = self.store_status().is_some_and(|status| status.failures == 0);
        if host.is_standalone() {
            return has_worked && host.archived().any(|kept| *kept == Channels::All);
        }
        has_worked && self.driver.parts().outbox().is_some_and(|outbox| !outbox.has_overflowed())
    }
}
