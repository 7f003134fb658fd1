//! The two ways to hold a certificate, and the parts of a join that set it up.

use std::sync::Arc;

use peerchannel_security::ExpulsionFolder;
use peerchannel_wire::{Expulsion, MeshId};

use super::certificate_files::{CertificateFiles, Loaded};
use super::expulsions::ExpulsionStore;
use crate::host::MemberSource;
use crate::types::JoinError;

#[derive(Debug, Clone)]
pub(crate) enum CertificateSource {
    /// Files from any CA, which an operator renews.
    Files(CertificateFiles),
    /// The credential of an enrolled member, which inviters renew.
    Member(MemberSource),
}

impl CertificateSource {
    pub(crate) async fn load(&self) -> Result<Loaded, JoinError> {
        Ok(match self {
            Self::Files(files) => files.load().await?,
            Self::Member(member) => Loaded::of_member(&member.credential())?,
        })
    }

    /// Opens the folder of expulsions, and returns those that it holds.
    pub(crate) async fn open_expulsions(
        &self,
        mesh: MeshId,
    ) -> Result<(Arc<ExpulsionStore>, Vec<Expulsion>), JoinError> {
        let path = match self {
            Self::Files(files) => Some(files.expulsion_folder()),
            Self::Member(member) => member.path().map(|path| path.with_added_extension("expulsions")),
        };
        Ok(ExpulsionStore::open(path.map(|path| ExpulsionFolder::new(path, mesh))).await?)
    }

    pub(crate) const fn member(&self) -> Option<&MemberSource> {
        match self {
            Self::Files(_) => None,
            Self::Member(member) => Some(member),
        }
    }
}
