//! The options of a join that need files or UDP, which a browser lacks.

use std::path::PathBuf;

use peerchannel::options::parse_address;
use peerchannel::{CertificateFiles, ChannelPattern, Join, Limits, StoreOptions};
use serde::Deserialize;

use crate::failure::Failure;
use crate::millis::Millis;
use crate::node::{Id, Node};
use crate::resolver::Queries;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Options {
    listen: Option<String>,
    advertise: Vec<String>,
    identity: Option<PathBuf>,
    member_file: Option<PathBuf>,
    certificate: Option<Certificate>,
    store: Option<Store>,
    outbox: Option<PathBuf>,
    standalone: bool,
    custom_resolvers: Vec<Id>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Certificate {
    ca: PathBuf,
    cert: PathBuf,
    key: Option<PathBuf>,
    key_password_file: Option<PathBuf>,
    #[serde(default)]
    crl: Vec<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Store {
    folder: PathBuf,
    #[serde(default)]
    keep: Vec<Keep>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Keep {
    pattern: String,
    max_bytes: Option<u64>,
    max_age: Option<Millis>,
}

impl Options {
    pub(super) async fn apply(self, node: &Node, mut join: Join) -> Result<Join, Failure> {
        for id in &self.custom_resolvers {
            join = join.custom_resolver(node.find::<Queries>(*id)?.resolver());
        }
        // A host may poll a call once on its caller's thread, where a join would take too long.
        tokio::task::yield_now().await;
        // Addresses may have host names.
        let applying = tokio::task::spawn_blocking(|| self.apply_blocking(join));
        applying.await.map_err(|error| Failure::new("Error", error))?
    }

    fn apply_blocking(self, mut join: Join) -> Result<Join, Failure> {
        let address =
            |text: &str| parse_address(text).map_err(|error| Failure::invalid(format!("{text:?}: {error}")));
        if let Some(text) = self.listen {
            join = join.listen(address(&text)?);
        }
        for text in self.advertise {
            join = join.advertise(address(&text)?);
        }
        if let Some(path) = self.identity {
            join = join.identity(path);
        }
        if let Some(path) = self.member_file {
            join = join.member_file(path);
        }
        if let Some(certificate) = self.certificate {
            join = join.certificate(certificate.into_files());
        }
        if let Some(store) = self.store {
            join = join.store_with(store.into_options()?);
        }
        if let Some(folder) = self.outbox {
            join = join.outbox(folder);
        }
        Ok(if self.standalone { join.standalone() } else { join })
    }
}

impl Certificate {
    fn into_files(self) -> CertificateFiles {
        let key = self.key.unwrap_or_else(|| self.cert.clone());
        let mut files = CertificateFiles::new(self.ca, self.cert, key);
        if let Some(path) = self.key_password_file {
            files = files.key_password_file(path);
        }
        self.crl.into_iter().fold(files, CertificateFiles::revocations)
    }
}

impl Store {
    fn into_options(self) -> Result<StoreOptions, Failure> {
        let mut options = StoreOptions::new(self.folder);
        for rule in self.keep {
            let mut limits = Limits::default();
            if let Some(bytes) = rule.max_bytes {
                limits = limits.bytes(bytes);
            }
            if let Some(age) = rule.max_age {
                limits = limits.age(age.into());
            }
            options = options.keep(ChannelPattern::new(&rule.pattern).map_err(Failure::invalid)?, limits);
        }
        Ok(options)
    }
}
