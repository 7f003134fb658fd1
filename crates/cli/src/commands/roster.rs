//! The roster as text.

use std::time::SystemTime;

use peerchannel::security::{RosterEntry, Standing};
use time::OffsetDateTime;

use crate::printable::printable;

/// Formats entries as a table with a header.
pub(super) fn table(entries: &[RosterEntry]) -> String {
    let mut rows = vec![["name", "standing", "online", "expires", "invited by", "rights"].map(str::to_owned)];
    rows.extend(entries.iter().map(row));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; 6] = std::array::from_fn(width);
    let line = |row: &[String; 6]| {
        let cells: Vec<_> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn row(entry: &RosterEntry) -> [String; 6] {
    let inviters: Vec<_> = entry.inviters.iter().map(|name| printable(name.as_str())).collect();
    let inviters = match inviters[..] {
        [] if entry.is_owner => "-".to_owned(),
        [] => "the owner".to_owned(),
        _ => inviters.join(", "),
    };
    [
        printable(entry.name.as_str()),
        entry.standing.name().replace('_', " "),
        if entry.is_online { "yes" } else { "no" }.to_owned(),
        date(entry.expires),
        inviters,
        printable(&entry.rights.to_string()),
    ]
}

/// Lists the members that have a standing, each with its expiry, or returns `None` if there are none.
pub(super) fn with_standing(entries: &[RosterEntry], standing: Standing) -> Option<String> {
    let selected = entries.iter().filter(|entry| entry.standing == standing);
    let names: Vec<_> =
        selected.map(|entry| format!("{:?} ({})", entry.name.as_str(), date(entry.expires))).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// Formats the day of a time, in UTC.
pub(super) fn date(time: SystemTime) -> String {
    let seconds = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let time = OffsetDateTime::from_unix_timestamp(seconds.cast_signed());
    time.map_or_else(|_| "never".to_owned(), |time| time.date().to_string())
}
