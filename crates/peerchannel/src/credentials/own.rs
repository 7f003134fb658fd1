//! [`OwnStanding`]: the warnings before this node's certificate expires, and its departure once no member accepts it.

use std::time::{Duration, UNIX_EPOCH};

use peerchannel_runtime::time::Instant;
use peerchannel_security::{Certification, Expiry};

use super::env::Env;
use crate::platform::unix_time;
use crate::types::{CertificateRefusal, MeshEvent, Printable, log_target};

/// How long an expelled node waits for its neighbors to close their links. If it left first, they would report a
/// departure instead of the expulsion.
const DEPARTURE_DELAY: Duration = Duration::from_secs(1);

/// How long an expelled member waits for a reinstatement or new rights. The roster spreads more slowly than an expulsion.
const REINSTATEMENT_WAIT: Duration = Duration::from_secs(8);

/// Delay of the first warning after a join, in which an overdue renewal usually succeeds.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(5);

const DAY: Duration = Duration::from_hours(24);

/// When an expelled node leaves.
#[derive(Clone, Copy)]
enum Departure {
    /// As soon as it has no neighbor, and at the latest at this time.
    Certain(Instant),
    /// At this time.
    UnlessReinstated(Instant),
}

pub(super) struct OwnStanding {
    certification: Certification,
    is_enrolled: bool,
    expiry: Option<Expiry>,
    joined: Instant,
    /// The time of the last warning since 1970, and whether the certificate had expired then.
    warned: Option<(Duration, bool)>,
    departure: Option<Departure>,
}

impl OwnStanding {
    pub(super) fn new(certification: Certification, is_enrolled: bool) -> Self {
        let mut standing = Self {
            certification,
            is_enrolled,
            expiry: None,
            joined: Instant::now(),
            warned: None,
            departure: None,
        };
        standing.update();
        standing
    }

    /// Takes a new certificate or expulsion into account. Returns whether this has cancelled a departure.
    pub(super) fn update(&mut self) -> bool {
        self.expiry = self.certification.own_expiry();
        if !self.certification.is_expelled(&self.certification.own()) {
            return self.departure.take().is_some();
        }
        let now = Instant::now();
        if self.is_enrolled && self.certification.awaits_replacement() {
            self.departure.get_or_insert(Departure::UnlessReinstated(now + REINSTATEMENT_WAIT));
        } else if !matches!(self.departure, Some(Departure::Certain(_))) {
            self.departure = Some(Departure::Certain(now + DEPARTURE_DELAY));
        }
        false
    }

    /// Returns when [`poll`](Self::poll) is due, apart from the wall clock.
    pub(super) fn due(&self) -> Option<Instant> {
        let first_warning = self.joined + FIRST_WARNING_DELAY;
        match self.departure {
            Some(Departure::Certain(due) | Departure::UnlessReinstated(due)) => Some(due),
            None if Instant::now() < first_warning && self.is_warning_due(unix_time()) => Some(first_warning),
            None => None,
        }
    }

    /// Warns if that is due. Returns the cause if this node must leave.
    pub(super) fn poll(&mut self, env: &Env<'_>) -> Option<CertificateRefusal> {
        let now = Instant::now();
        let is_due = |departure: &mut Departure| match *departure {
            Departure::Certain(due) => {
                due <= now || env.core.with(|core, _| core.neighbors().next().is_none())
            }
            Departure::UnlessReinstated(due) => due <= now,
        };
        // A reinstatement may not have reached the driver yet.
        if self.departure.take_if(is_due).is_some()
            && self.certification.is_expelled(&self.certification.own())
        {
            return Some(CertificateRefusal::Revoked);
        }
        // Certificate files can be replaced after their expiry, but nobody renews an expired member.
        if self.is_enrolled && self.expiry.take_if(|expiry| expiry.has_passed(unix_time())).is_some() {
            return Some(CertificateRefusal::Expired);
        }
        if now >= self.joined + FIRST_WARNING_DELAY {
            self.warn(env);
        }
        None
    }

    pub(super) fn warn(&mut self, env: &Env<'_>) {
        let now = unix_time();
        let Some(expiry) = self.expiry else { return };
        // Nobody can renew it any more.
        let is_final = self.is_enrolled && expiry.has_passed(now);
        if is_final || !self.is_warning_due(now) {
            return;
        }
        self.warned = Some((now, expiry.has_passed(now)));
        let remedy = if self.is_enrolled {
            let mesh = Printable(env.host.info().mesh_name().as_str());
            format!("as the owner, run `peerchannel renew {mesh}` while this member is online")
        } else {
            "replace its file with a new one from the CA (`peerchannel cert issue DIR NAME`)".to_owned()
        };
        let advice = format!("this member's certificate {}: {remedy}", time_left(expiry, now));
        tracing::warn!(target: log_target::CERTIFICATES, "{advice}");
        env.host
            .registry()
            .event(MeshEvent::CertificateExpiring { expires: UNIX_EPOCH + expiry.at(), advice });
    }

    fn is_warning_due(&self, now: Duration) -> bool {
        self.expiry.is_some_and(|expiry| {
            let is_news = |(at, had_passed)| now.abs_diff(at) >= DAY || had_passed != expiry.has_passed(now);
            expiry.is_near(now) && self.warned.is_none_or(is_news)
        })
    }
}

fn time_left(expiry: Expiry, now: Duration) -> String {
    match expiry.at().saturating_sub(now).as_secs() / 3600 {
        _ if now > expiry.at() => "has expired".to_owned(),
        0..2 => "expires within 2 hours".to_owned(),
        hours @ 2..48 => format!("expires in {hours} hours"),
        hours => format!("expires in {} days", hours / 24),
    }
}
