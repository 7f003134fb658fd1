//! Creating a mesh, and the Python class of an invitation.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use peerchannel::error::{ExpelError, InviteMemberError, ReinstateError, SetRightsError};
use peerchannel::security::{Invitee, MemberRole, Rights, RosterEntry, create_sealed_mesh};
use peerchannel::{ChannelPattern, MemberName};
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::arguments::Seconds;
use crate::failure::Failure;
use crate::joined::Joined;
use crate::pending::{Pending, within};
use crate::runtime::{Local, Runtime};
use crate::values::{ToPython, converted_by_pyo3, dict, value};

/// Creates a mesh by writing its owner's member file.
#[pyfunction]
pub(crate) fn create(
    py: Python<'_>,
    mesh: &str,
    member_file: PathBuf,
    owner: &str,
    seal: Vec<String>,
) -> PyResult<()> {
    let sealed: Result<Vec<_>, _> = seal.into_iter().map(|pattern| ChannelPattern::new(&pattern)).collect();
    let credential =
        create_sealed_mesh(mesh, owner, sealed.map_err(Failure::invalid)?).map_err(Failure::invalid)?;
    Ok(py.detach(move || {
        let failure = |error| format!("cannot create {}: {error}", member_file.display());
        credential.save_new(&member_file).map_err(|error| Failure::new("FileError", failure(error)))
    })?)
}

/// Returns the rights in a text, with those of some roles.
pub(crate) fn parse_rights(text: &str, roles: Vec<String>) -> Result<Rights, Failure> {
    let mut rights = text.parse().map_err(Failure::invalid)?;
    for role in roles {
        let role: MemberRole = role.parse().map_err(Failure::invalid)?;
        rights = role.add_to(&rights).map_err(Failure::invalid)?;
    }
    Ok(rights)
}

/// The result of an invitation, once it has one.
type Outcome = watch::Receiver<Option<Result<(), Arc<InviteMemberError>>>>;

/// A ticket that stays valid until it is used, cancelled or expired, even if this object is dropped.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Invitation {
    state: Local<(Outcome, AbortHandle)>,
    #[pyo3(get)]
    ticket: String,
}

converted_by_pyo3!(Invitation);

impl Invitation {
    pub(crate) async fn new(
        runtime: &'static Runtime,
        joined: Arc<Joined>,
        (name, rights, roles): (String, String, Vec<String>),
        lifetime: Option<Seconds>,
    ) -> Result<Self, Failure> {
        let name = MemberName::new(&name).map_err(Failure::invalid)?;
        let mut invitee = Invitee::new(name, parse_rights(&rights, roles)?);
        invitee.lifetime = lifetime.map_or(invitee.lifetime, |Seconds(lifetime)| lifetime);
        let invitation = joined.mesh.invite_member(invitee).await.map_err(|error| failure(&error))?;
        let ticket = invitation.ticket().to_owned();
        let (sender, outcome) = watch::channel(None);
        let task = tokio::spawn(async move {
            sender.send_replace(Some(invitation.enrolled().await.map_err(Arc::new)));
        });
        Ok(Self { state: Local::new(runtime, (outcome, task.abort_handle())), ticket })
    }
}

#[pymethods]
impl Invitation {
    fn enrolled(&self, timeout: Option<Seconds>) -> PyResult<Pending> {
        let mut outcome = self.state.get()?.0.clone();
        let wait = async move {
            match outcome.wait_for(Option::is_some).await.as_deref() {
                Ok(Some(result)) => result.clone().map_err(|error| failure(&error)),
                _ => Err(Failure::new("TicketError", "the invitation was cancelled")),
            }
        };
        Ok(Pending::spawn(self.state.runtime(), within(timeout, "nobody enrolled", wait)))
    }

    fn cancel(&self) -> PyResult<()> {
        self.state.get()?.1.abort();
        Ok(())
    }
}

fn failure(error: &InviteMemberError) -> Failure {
    match error {
        InviteMemberError::Left(_) => Failure::Left,
        error => Failure::coded("TicketError", error.code(), error),
    }
}

impl From<ExpelError> for Failure {
    fn from(error: ExpelError) -> Self {
        match error {
            ExpelError::Left(_) => Self::Left,
            ExpelError::Name(_) | ExpelError::Nameless => Self::invalid(error),
            error => Self::coded("ExpelError", error.code(), error),
        }
    }
}

impl From<ReinstateError> for Failure {
    fn from(error: ReinstateError) -> Self {
        match error {
            ReinstateError::Left(_) => Self::Left,
            ReinstateError::Name(_) => Self::invalid(error),
            error => Self::coded("ExpelError", error.code(), error),
        }
    }
}

impl From<SetRightsError> for Failure {
    fn from(error: SetRightsError) -> Self {
        match error {
            SetRightsError::Left(_) => Self::Left,
            SetRightsError::Name(_) => Self::invalid(error),
            error => Self::coded("ExpelError", error.code(), error),
        }
    }
}

impl ToPython for RosterEntry {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let inviters: Vec<_> = self.inviters.iter().map(ToString::to_string).collect();
        value!(
            py,
            RosterEntry {
                name: self.name.as_str(),
                rights: self.rights.to_string(),
                inviters: inviters,
                expires: self.expires.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
                standing: self.standing.name(),
                owner: self.is_owner,
                online: self.is_online,
            }
        )
    }
}
