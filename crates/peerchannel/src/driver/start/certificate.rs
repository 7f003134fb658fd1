//! The certificate of a join: first read and checked, then bound to the node's epoch.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_mesh::Time;
use peerchannel_security::{CertificateFault, Certification, ExpulsionFault, HistoryTrust};
use peerchannel_transport::Ticks;
use peerchannel_wire::{Expulsion, MemberName, MeshId, Rights};

use crate::credentials::{
    CertificateSource, Certificates, Delegate, ExpulsionStore, Loaded, Reloader, accept_reinstatement, renew,
    serve_renewals,
};
use crate::dispatch::Registry;
use crate::driver::context::Context;
use crate::driver::tasks::Tasks;
use crate::host::{MemberSource, MeshInfo};
use crate::net::Builtin;
use crate::platform::unix_time;
use crate::sealing::Keys;
use crate::types::JoinError;

/// A certificate and the stored expulsions, as read before an epoch is consumed.
pub(super) struct Unbound {
    loaded: Loaded,
    member: Option<MemberSource>,
    store: Arc<ExpulsionStore>,
    expulsions: Vec<Expulsion>,
}

/// A certificate that is bound to this node and its epoch.
pub(super) struct Bound {
    reloader: Arc<Reloader>,
    history: HistoryTrust,
    member: Option<MemberSource>,
    store: Arc<ExpulsionStore>,
    expulsions: Vec<Expulsion>,
}

impl Unbound {
    pub(super) async fn load(source: &CertificateSource, mesh: MeshId) -> Result<Self, JoinError> {
        let loaded = source.load().await?;
        let (store, expulsions) = source.open_expulsions(mesh).await?;
        Ok(Self { loaded, member: source.member().cloned(), store, expulsions })
    }

    pub(super) fn rights(&self) -> &Rights {
        self.loaded.holder.rights()
    }

    /// Returns the name in the certificate. Fails if the application has asked for another.
    pub(super) fn name(&self, asked: &MemberName) -> Result<MemberName, JoinError> {
        let certified = self.loaded.holder.name();
        if !asked.as_str().is_empty() && !certified.matches(asked.as_str()) {
            let certified = certified.as_str().to_owned();
            let asked = asked.as_str().to_owned();
            return Err(JoinError::NameOfCertificate { certified, asked });
        }
        Ok(certified.clone())
    }

    /// Signs the delegation, and applies the stored expulsions, as is necessary before any peer is admitted.
    pub(super) fn bind(self, delegate: Delegate, registry: Arc<Registry>) -> Result<Bound, JoinError> {
        let Self { mut loaded, member, store, mut expulsions } = self;
        let mesh = delegate.mesh;
        let history = std::mem::take(&mut loaded.history);
        let reloader = loaded.delegate(delegate, registry)?;
        let certification = reloader.certification();
        if member.is_some() {
            // The folder may be left from an earlier mesh of this name, which had another CA.
            let foreign = Err(ExpulsionFault::Signer(CertificateFault::UnknownIssuer));
            let mut signers = BTreeMap::new();
            expulsions.retain(|expulsion| {
                let is_own = || certification.check_expulsion(&mesh, expulsion, unix_time()) != foreign;
                *signers.entry(expulsion.certificate.own().clone()).or_insert_with(is_own)
            });
        }
        for expulsion in &expulsions {
            certification.expel(expulsion);
        }
        Ok(Bound { reloader, history, member, store, expulsions })
    }
}

impl Bound {
    pub(super) fn certification(&self) -> &Certification {
        self.reloader.certification()
    }

    pub(super) fn take_history_trust(&mut self) -> HistoryTrust {
        std::mem::take(&mut self.history)
    }

    /// Fails if no member will accept this node's certificate, or give it a new one.
    pub(super) fn check_standing(&self, name: &MemberName) -> Result<(), JoinError> {
        let certification = self.certification();
        let may_be_reinstated = self.member.is_some() && certification.awaits_replacement();
        if certification.is_expelled(&certification.own()) && !may_be_reinstated {
            return Err(JoinError::Expelled { name: name.to_string() });
        }
        let has_expired = certification.own_expiry().is_some_and(|expiry| expiry.has_passed(unix_time()));
        if self.member.is_some() && has_expired {
            return Err(JoinError::Expired { name: name.to_string() });
        }
        Ok(())
    }

    /// Decides about peers with restricted rights, which only signed messages can enforce.
    pub(super) fn prepare_for_restricted_peers(&self, origin_auth: bool) {
        if self.member.is_some() {
            self.certification().expect_restricted();
        } else if !origin_auth {
            self.certification().refuse_restricted();
        }
    }

    /// Opens the keys of an enrolled member. They are also kept in the folder of its store, together with the
    /// messages, since the member file may be read-only.
    pub(super) async fn open_keys(
        &self,
        mesh: MeshId,
        store_folder: Option<PathBuf>,
        received: Vec<Bytes>,
    ) -> Result<Option<Arc<Keys>>, JoinError> {
        let Some(member) = &self.member else { return Ok(None) };
        let beside_member = member.path().map(|path| path.with_added_extension("keys"));
        let in_store = store_folder.map(|folder| folder.join("keys"));
        let folders = beside_member.into_iter().chain(in_store).collect();
        Keys::open((mesh, &member.credential()), self.certification().clone(), folders, received)
            .await
            .map(Some)
    }

    pub(super) fn configure(&self, core: &mut peerchannel_mesh::Node, now: Time, rights: Rights) {
        let certification = self.certification();
        core.set_certificate(now, certification.own());
        core.set_rights(rights);
        if certification.has_restricted() {
            core.require_publisher_records();
        }
        // The folder holds no more than the table of an earlier run.
        for expulsion in &self.expulsions {
            let _ = core.add_expulsion(now, expulsion);
        }
    }

    /// Starts to watch the certificate's files.
    pub(super) fn watch(&self, info: &MeshInfo, ticks: Ticks) -> Certificates {
        Certificates::new(info, self.reloader.clone(), self.store.clone(), ticks)
    }

    /// Spawns the tasks that save expulsions, and that renew the certificates of enrolled members.
    pub(super) fn spawn_tasks(self, cx: &Context, certificates: &Certificates, tasks: &mut Tasks) {
        let Self { reloader, member, store, .. } = self;
        tasks.spawn_background(store.run(cx.registry.clone()));
        let Some((member, roster)) = member.zip(cx.parts.roster()) else { return };
        let requests = cx.listeners.accept_builtin(Builtin::Renewal);
        tasks.spawn_background(serve_renewals(member.clone(), requests));
        tasks.spawn_background(renew(cx.host.clone(), member.clone(), reloader.clone(), roster.clone()));
        let (keys, offers) = (roster.keys().clone(), certificates.offers());
        tasks.spawn_background(accept_reinstatement(cx.host.clone(), member, reloader, keys, offers));
    }
}
