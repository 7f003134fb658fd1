//! Parsing and formatting of option values: durations (`30s`, `500ms`, `2m`, `1h`, or plain seconds), dates,
//! sizes and booleans.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum accepted duration, in seconds: a week. A larger value is probably in the wrong unit.
const SECONDS_MAX: f64 = 7.0 * 24.0 * 3600.0;

const EXPECTED: &str = "expected a time such as 500ms, 30s, 5m or 1h; a bare number means seconds";

/// Parses a duration. The error describes the expected format.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let split = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(split);
    let scale = match unit.trim() {
        "" | "s" => 1.0,
        "ms" => 0.001,
        "m" => 60.0,
        "h" => 3600.0,
        _ => return Err(EXPECTED.into()),
    };
    let number: f64 = number.parse().map_err(|_| EXPECTED.to_owned())?;
    let seconds = number * scale;
    if (0.0..=SECONDS_MAX).contains(&seconds) {
        Ok(Duration::from_secs_f64(seconds))
    } else {
        Err("expected at most 168h".into())
    }
}

/// Parses the time limit of a shell command. Zero is an error, because it would kill every command.
pub(super) fn parse_time_limit(text: &str) -> Result<Duration, String> {
    let limit = parse_duration(text)?;
    if limit.is_zero() { Err("expected a time above 0s".into()) } else { Ok(limit) }
}

/// Formats a duration with a single unit, so that [`parse_duration`] can read it back.
pub(crate) fn duration_value(time: Duration) -> String {
    match (time.as_secs(), time.subsec_nanos()) {
        (seconds @ 1.., 0) if seconds.is_multiple_of(3600) => format!("{}h", seconds / 3600),
        (seconds @ 1.., 0) if seconds.is_multiple_of(60) => format!("{}m", seconds / 60),
        _ => format!("{}s", time.as_secs_f64()),
    }
}

/// Parses a date such as 2027-01-31 as midnight UTC.
pub(super) fn parse_date(text: &str) -> Result<SystemTime, String> {
    let expected = || "expected a date such as 2027-01-31".to_owned();
    let mut parts = text.trim().splitn(3, '-');
    let mut part = || parts.next().ok_or_else(expected);
    let (year, month, day) = (part()?, part()?, part()?);
    let month: u8 = month.parse().map_err(|_| expected())?;
    let date = time::Date::from_calendar_date(
        year.parse().map_err(|_| expected())?,
        time::Month::try_from(month).map_err(|_| expected())?,
        day.parse().map_err(|_| expected())?,
    );
    // A date that `SystemTime` cannot represent is not valid for a certificate either.
    let seconds = date.map_err(|_| expected())?.midnight().assume_utc().unix_timestamp();
    let since = u64::try_from(seconds).map_err(|_| "expected a date after 1970".to_owned())?;
    UNIX_EPOCH.checked_add(Duration::from_secs(since)).ok_or_else(expected)
}

/// Parses a number of bytes: `500MB`, `2GB`, `64KiB`, or plain bytes.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let scale: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kb" => 1000,
        "m" | "mb" => 1000 * 1000,
        "g" | "gb" => 1000 * 1000 * 1000,
        "kib" => 1 << 10,
        "mib" => 1 << 20,
        "gib" => 1 << 30,
        _ => return Err("expected a size such as 500MB or 2GB".into()),
    };
    let size = number.parse().ok().and_then(|number: u64| number.checked_mul(scale));
    size.ok_or_else(|| "expected a size such as 500MB or 2GB".into())
}

/// Parses a boolean from an environment variable or a configuration file.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Some(true),
        "0" | "false" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// The lease durations that the directory protocol allows (`LEASE_MIN` to `LEASE_MAX`).
const LEASE: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

/// Parses the lease duration of a registration.
pub(super) fn parse_lease(text: &str) -> Result<Duration, String> {
    let lease = parse_duration(text)?;
    if LEASE.contains(&lease) { Ok(lease) } else { Err("expected a time from 1s to 24h".into()) }
}

/// Formats a duration for display, such as `250ms`, `10s` or `1h30m5s`.
pub(crate) fn duration_text(time: Duration) -> String {
    let seconds = time.as_secs();
    if time.subsec_nanos() > 0 {
        return format!("{time:?}");
    }
    let parts = [(seconds / 3600, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];
    let text: String =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}")).collect();
    if text.is_empty() { "0s".to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_must_be_one_second_to_one_day() {
        for good in ["1s", "10m", "24h"] {
            assert!(parse_lease(good).is_ok(), "{good}");
        }
        for bad in ["0s", "999ms", "25h", "x"] {
            assert!(parse_lease(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn duration_text_is_human_readable() {
        let check = |ms, text: &str| assert_eq!(duration_text(Duration::from_millis(ms)), text);
        check(0, "0s");
        check(250, "250ms");
        check(1500, "1.5s");
        check(10_000, "10s");
        check(3_600_000, "1h");
        check(5_405_000, "1h30m5s");
    }

    #[test]
    fn durations_parse_with_optional_unit() {
        let check = |text: &str, ms: u64| assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)));
        check("30", 30_000);
        check("30s", 30_000);
        check("1.5s", 1500);
        check("500ms", 500);
        check("2m", 120_000);
        check("1h", 3_600_000);
        for text in ["0s", "0.25s", "1.5s", "90s", "5m", "2h"] {
            assert_eq!(parse_duration(text).map(duration_value).as_deref(), Ok(text));
        }
        for bad in ["", "s", "-1s", "1 day", "1e3", "1.2.3s", "200h", "1µs"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn durations_accepted_by_earlier_releases_still_parse() {
        let check =
            |text: &str, ms| assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        check(".5s", 500);
        check("5.s", 5000);
        check("0.25", 250);
        check(" 2 m ", 120_000);
        check("0.001h", 3600);
        check("0.3330000000000001s", 333);
        assert!(parse_duration("1 5s").is_err());
    }
}
