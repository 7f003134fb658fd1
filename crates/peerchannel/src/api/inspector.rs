//! [`Inspector`], the handle that reads the diagnostics of one member.

use std::fmt;
use std::time::Duration;

use peerchannel_runtime::time::timeout;
use peerchannel_wire::{Diagnostics, NodeId, Right};

use crate::driver::{Command, DriverHandle};
use crate::net::diagnostics::Session;
use crate::types::DiagnosticsError;

/// Timeout for fetching one diagnostics report from a member. It includes connecting to the member, which can
/// take several seconds with hole punching.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the [`Diagnostics`] of one member; made by [`Mesh::inspect`](crate::Mesh::inspect).
///
/// It keeps a stream to the member open between reports, so polling costs one round trip. The member
/// answers at most four times a second on each stream. Like every handle, it keeps the mesh joined.
///
/// # Examples
/// ```
#[doc = doctest_setup!(ann, bob)]
/// for member in ann.wait_members().await? {
///     let report = ann.inspect(member.node).report().await?;
///     assert_eq!(report.links.len(), 1);
/// }
/// # Ok(()) }
/// ```
pub struct Inspector {
    driver: DriverHandle,
    member: NodeId,
    // Taken out during each request, so that the reply to a cancelled request is not read by the next one.
    session: Option<Session>,
}

impl Inspector {
    pub(super) const fn new(driver: DriverHandle, member: NodeId) -> Self {
        Self { driver, member, session: None }
    }

    /// Requests a diagnostics report from the member, and waits up to 10 s for it. Cancel safe.
    ///
    /// # Errors
    /// [`DiagnosticsError`]. The inspector stays usable, and the next call connects again.
    pub async fn report(&mut self) -> Result<Diagnostics, DiagnosticsError> {
        if self.member == self.driver.info().node() {
            return Ok(self.driver.ask(Command::Diagnostics).await?);
        }
        self.driver.info().rights().check(Right::Diagnostics)?;
        let timed_out = |_| DiagnosticsError::Unreachable("timed out".to_owned());
        timeout(TIMEOUT, self.request()).await.map_err(timed_out)?
    }

    async fn request(&mut self) -> Result<Diagnostics, DiagnosticsError> {
        // Members close sessions after a while, so an error on a reused session is retried on a new one.
        if let Some(mut session) = self.session.take()
            && let Ok(report) = session.request().await
        {
            self.session = Some(session);
            return Ok(report);
        }
        let mut session = Session::open(self.driver.host().connect(self.member).await?).await?;
        let report = session.request().await?;
        self.session = Some(session);
        Ok(report)
    }
}

impl fmt::Debug for Inspector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Inspector({})", self.member.short())
    }
}
