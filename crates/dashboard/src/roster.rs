//! The roster as the dashboard shows it.

use std::time::UNIX_EPOCH;

use peerchannel::security::{RosterEntry, Standing};
use serde::Serialize;

/// Maximum number of listed members. The list is sent to each page once a second.
const LISTED_MAX: usize = 256;

/// The enrolled members, with those first that need an operator.
#[derive(Debug, Default, Serialize)]
pub(crate) struct RosterList {
    listed: Vec<Enrolled>,
    omitted: usize,
    expiring: usize,
}

#[derive(Debug, Serialize)]
struct Enrolled {
    name: String,
    rights: String,
    inviters: Vec<String>,
    /// In ms since 1970.
    expires: u128,
    standing: &'static str,
    owner: bool,
    online: bool,
}

impl RosterList {
    pub(crate) fn new(mut entries: Vec<RosterEntry>) -> Self {
        entries.sort_by_key(|entry| match entry.standing {
            Standing::Expiring => 0,
            Standing::Expired | Standing::InviterExpelled => 1,
            Standing::Expelled => 3,
            _ => 2,
        });
        Self {
            omitted: entries.len().saturating_sub(LISTED_MAX),
            expiring: entries.iter().filter(|entry| entry.standing == Standing::Expiring).count(),
            listed: entries.iter().take(LISTED_MAX).map(Enrolled::new).collect(),
        }
    }
}

impl Enrolled {
    fn new(entry: &RosterEntry) -> Self {
        Self {
            name: entry.name.to_string(),
            rights: entry.rights.to_string(),
            inviters: entry.inviters.iter().map(ToString::to_string).collect(),
            expires: entry.expires.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis(),
            standing: entry.standing.name(),
            owner: entry.is_owner,
            online: entry.is_online,
        }
    }
}
