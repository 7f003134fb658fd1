//! The settings of a run, and the targets of the default rows.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::run::Figures;
use crate::contender::Failure;

/// The rows that run by default.
pub(super) const DEFAULT_ROWS: [(&str, Target); 5] = [
    ("members=2", Target { share_of_line: 0.9, chat_p99_ms: 250.0 }),
    ("members=7", Target { share_of_line: 0.85, chat_p99_ms: 500.0 }),
    ("members=10,offer=4", Target { share_of_line: 0.4, chat_p99_ms: 250.0 }),
    ("members=17", Target { share_of_line: 0.65, chat_p99_ms: 500.0 }),
    ("members=17,offer=2", Target { share_of_line: 0.2, chat_p99_ms: 250.0 }),
];

/// The rows of `--sweep`.
pub(super) const SWEEP: [&str; 11] = [
    "members=40",
    "members=7,mbit=1",
    "members=17,mbit=1",
    "members=7,mbit=100",
    "members=7,bytes=200",
    "members=7,bytes=1000000",
    "members=7,publishers=3",
    "members=7,mbit=50,up=10",
    "members=7,rtt=80,loss=1",
    "members=17,offer=0,rtt=60,loss=2",
    "members=17,offer=0,cut=4",
];

/// The limit on duplicates in every row without faults.
const DUPLICATES_PERCENT_MAX: f64 = 2.0;

/// Each member's number is a byte of its address, and one more is for a server.
const MEMBERS_MAX: u8 = 254;

#[derive(Debug, Clone, Copy)]
pub(super) struct Target {
    share_of_line: f64,
    chat_p99_ms: f64,
}

/// The settings of a run. Rates are in Mbit/s.
#[derive(Debug, Clone)]
pub(super) struct Row {
    text: String,
    pub(super) members: u8,
    pub(super) downlink: u32,
    pub(super) uplink: u32,
    /// The size of the busy channel's messages.
    pub(super) bytes: u32,
    /// The rate at which each publisher offers them, or `None` for as fast as they are accepted.
    pub(super) offer: Option<u32>,
    /// The members with the lowest numbers publish, and the others read.
    pub(super) publishers: u8,
    pub(super) rtt: Duration,
    pub(super) loss_percent: u32,
    /// The number of readers whose lines fail. They have the lowest numbers.
    pub(super) cut: u8,
}

impl Row {
    /// Describes the targets that a run of this library has missed.
    pub(super) fn missed_targets(&self, figures: &Figures) -> Vec<String> {
        let mut missed = Vec::new();
        let has_faults = self.loss_percent > 0 || self.cut > 0;
        if !has_faults && figures.duplicates_percent.is_none_or(|percent| percent >= DUPLICATES_PERCENT_MAX) {
            missed.push(format!("{self}: duplicates under {DUPLICATES_PERCENT_MAX} %"));
        }
        let Some((_, target)) = DEFAULT_ROWS.iter().find(|(text, _)| *text == self.text) else {
            return missed;
        };
        // Targets are in whole percent: a reader that keeps up with the offered rate may be a message short.
        let share = figures.slowest_mbit / f64::from(self.downlink);
        if (share * 100.0).round() < (target.share_of_line * 100.0).round() {
            missed.push(format!("{self}: {} of the line's rate", target.share_of_line));
        }
        if figures.chat_p99_ms.is_none_or(|ms| ms > target.chat_p99_ms) {
            missed.push(format!("{self}: a chat's p99 of {} ms", target.chat_p99_ms));
        }
        missed
    }
}

impl FromStr for Row {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let mut row = Self {
            text: text.to_owned(),
            members: 7,
            downlink: 10,
            uplink: 10,
            bytes: 8000,
            offer: None,
            publishers: 1,
            rtt: Duration::ZERO,
            loss_percent: 0,
            cut: 0,
        };
        let mut uplink = None;
        for setting in text.split(',') {
            let invalid = || format!("`{setting}` is not a name, `=` and a whole number");
            let (name, value) = setting.split_once('=').ok_or_else(invalid)?;
            let value: u32 = value.parse().map_err(|_| invalid())?;
            let count = u8::try_from(value).unwrap_or(u8::MAX);
            match name {
                "offer" => row.offer = Some(value),
                "rtt" => row.rtt = Duration::from_millis(value.into()),
                "loss" if value >= 100 => return Err(format!("`{setting}` must be below 100").into()),
                "loss" => row.loss_percent = value,
                "cut" => row.cut = count,
                "publishers" | "mbit" | "up" | "bytes" if value == 0 => {
                    return Err(format!("`{setting}` must be above 0").into());
                }
                "members" => row.members = count,
                "publishers" => row.publishers = count,
                "mbit" => row.downlink = value,
                "up" => uplink = Some(value),
                "bytes" => row.bytes = value,
                _ => return Err(format!("`{name}` is not a setting; `--simulated` has more").into()),
            }
        }
        row.uplink = uplink.unwrap_or(row.downlink);
        if row.publishers.saturating_add(row.cut) >= row.members || row.members > MEMBERS_MAX {
            return Err(format!(
                "`{text}` needs a reader that is not cut, and at most {MEMBERS_MAX} members"
            )
            .into());
        }
        Ok(row)
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
