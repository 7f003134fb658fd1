//! The validation of a join's options, and the start of the mesh's driver.

use peerchannel_mesh::Role;
use peerchannel_wire::{MemberName, MeshName};

use super::Join;
use crate::api::member::Member;
use crate::api::mesh::Mesh;
use crate::api::resolvers::{self, Spelling};
use crate::api::{role, spelling};
use crate::credentials::CertificateSource;
use crate::driver::{self, CheckedChoice};
use crate::types::JoinError;

pub(super) async fn start(mut join: Join) -> Result<Mesh, JoinError> {
    let mesh = MeshName::new(&join.mesh)?;
    let name = MemberName::new(&join.name)?.normalized();
    join.config.mesh.echo = join.echo.unwrap_or(join.config.mesh.echo);
    join.config.mesh.standalone |= join.standalone;
    join.config.validate()?;
    let (role, store) = role::resolve(&join.config.mesh, join.role, join.store, join.outbox)?;
    // An archive keeps channels for others, and an outbox needs the positions of its earlier runs.
    join.config.mesh.selective &= store.is_none() && !join.config.mesh.standalone;
    let member = Member::choose(join.credential.member.take(), &mesh, &mut join.resolvers).await?;
    let spelling = if join.literal_name { Spelling::Literal } else { Spelling::OfTicket };
    let has_authorities = member.is_some() || join.credential.certificate.is_some();
    let resolvers = resolvers::check(join.resolvers, (&mesh, spelling), has_authorities)?;
    let cache = if role == Role::Transient { join.cache.as_ref() } else { None };
    let password = match member {
        Some(_) => join.credential.check_unused().map(|()| None)?,
        None => join.credential.secret(&mesh, &resolvers, cache).await?,
    };
    let public = resolvers.iter().any(CheckedChoice::is_public);
    let weak_password = join.credential.allow_weak_password && !public;
    let private = join.node.is_none();
    let node = match (join.node, join.first_node_option) {
        (Some(_), Some(option)) => return Err(JoinError::OptionOfNode { option }),
        (Some(node), None)
            if join.config.low_power_connections && !node.state().endpoint().is_low_power() =>
        {
            return Err(JoinError::OptionOfNode { option: "low_power_connections" });
        }
        (Some(node), None) => node,
        (None, _) => {
            join.options.low_power_connections(join.config.low_power_connections).start().await?.local
        }
    };
    let mut plan = driver::Plan {
        mesh,
        name,
        password,
        weak_password,
        certificate: join.credential.certificate.map(CertificateSource::Files),
        checks_own_rights: !join.credential.ignores_own_rights,
        keyring: Vec::new(),
        rule: join.rule,
        resolvers,
        filter: join.filter,
        config: join.config,
        private,
        role,
        store,
        dials_only: false,
        has_secret_name: false,
    };
    if let Some(member) = member {
        member.complete(&node, &mut plan).await?;
    }
    if !join.literal_name {
        spelling::choose(&node, &mut plan).await?;
    }
    let checks_own_rights = plan.checks_own_rights;
    let mesh = Mesh::new(driver::start(node, plan).await?);
    if checks_own_rights {
        await_reinstatement(&mesh).await?;
    }
    Ok(mesh)
}

/// Fails if this member's certificate is expelled, unless another member has a new certificate for it.
async fn await_reinstatement(mesh: &Mesh) -> Result<(), JoinError> {
    let Some(member) = mesh.driver().info().member() else { return Ok(()) };
    let mut renewals = member.changes();
    if !mesh.driver().host().trust().awaits_replacement() {
        return Ok(());
    }
    tokio::select! {
        _ = renewals.changed() => Ok(()),
        () = mesh.driver().stopped() => Err(JoinError::Expelled { name: mesh.name().to_string() }),
    }
}
