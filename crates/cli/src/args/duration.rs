//! Parsing and formatting of option values: durations, dates, sizes and booleans.
//!
//! The syntax of durations and sizes is that of [`peerchannel::options`]. This module adds each kind of
//! option's range.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel::error::ParseQuantityError;
use peerchannel::options;

const DAY: Duration = Duration::from_hours(24);

/// Maximum timeout or interval. It can be added to any clock, and a larger one is probably a mistake.
const TIME_MAX: Duration = DAY.saturating_mul(365);

/// Maximum validity of a certificate, in days: a century. A larger value is probably in the wrong unit.
const DAYS_MAX: u32 = 36_500;

/// Parses a timeout or interval of up to a year. The error describes the expected format or range.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_within(text, &(Duration::ZERO..=TIME_MAX))
}

/// Parses the time limit of a shell command. Zero is an error, because it would kill every command.
pub(super) fn parse_time_limit(text: &str) -> Result<Duration, String> {
    let out_of_range = || format!("expected a time above 0s, up to {}", duration_text(TIME_MAX));
    match options::parse_duration(text) {
        Ok(limit) if !limit.is_zero() && limit <= TIME_MAX => Ok(limit),
        Ok(_) | Err(ParseQuantityError::TooLarge) => Err(out_of_range()),
        Err(error) => Err(error.to_string()),
    }
}

/// Parses an age or a lifetime, which may exceed a year.
pub(super) fn parse_age(text: &str) -> Result<Duration, String> {
    match options::parse_duration(text).map_err(|error| error.to_string())? {
        // Such a number is more likely a date or a Unix time than an age.
        age if age > 7 * DAY && !has_unit(text) => Err("a time above 7d needs a unit, as in 30d".into()),
        age => Ok(age),
    }
}

/// Parses the validity of a certificate: a number of days, or a duration of whole days.
pub(super) fn parse_days(text: &str) -> Result<u32, String> {
    let time = options::parse_duration(&if has_unit(text) { text.to_owned() } else { format!("{text}d") });
    let whole = time.ok().filter(|time| time.as_nanos().is_multiple_of(DAY.as_nanos()));
    let days = whole.and_then(|time| u32::try_from(time.as_secs() / DAY.as_secs()).ok());
    days.filter(|days| (1..=DAYS_MAX).contains(days))
        .ok_or_else(|| format!("expected 1 to {DAYS_MAX} whole days, such as 90, 90d, 2 weeks or 10y"))
}

/// Returns whether a duration is written with a unit.
pub(super) fn has_unit(text: &str) -> bool {
    text.contains(char::is_alphabetic)
}

fn parse_within(text: &str, range: &RangeInclusive<Duration>) -> Result<Duration, String> {
    match options::parse_duration(text) {
        Ok(time) if range.contains(&time) => Ok(time),
        Ok(_) | Err(ParseQuantityError::TooLarge) => Err(format!(
            "expected a time from {} to {}",
            duration_text(*range.start()),
            duration_text(*range.end())
        )),
        Err(error) => Err(error.to_string()),
    }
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

/// Parses a number of bytes: `500MB`, `1.5GB`, `64KiB`, or plain bytes.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    options::parse_size(text).map_err(|error| match error {
        ParseQuantityError::TooLarge => "expected a size below 16384PiB".to_owned(),
        error => error.to_string(),
    })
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
const LEASE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

/// Parses the lease duration of a registration.
pub(super) fn parse_lease(text: &str) -> Result<Duration, String> {
    parse_within(text, &LEASE)
}

/// Formats a duration for display, such as `250ms`, `10s`, `1h30m5s` or, above a week, `30d`.
pub(crate) fn duration_text(time: Duration) -> String {
    let seconds = time.as_secs();
    if time.subsec_nanos() > 0 {
        return format!("{time:?}");
    }
    let days = if time > 7 * DAY { seconds / DAY.as_secs() } else { 0 };
    let parts =
        [(days, "d"), (seconds / 3600 - days * 24, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];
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
    fn days_are_a_number_or_a_duration_of_whole_days() {
        assert_eq!(["90", "90d", "2 weeks", "48h", "100y"].map(parse_days), [90, 90, 14, 2, 36_500].map(Ok));
        for bad in ["", "0", "1.5", "12h", "36501", "99999999999999999999"] {
            assert!(parse_days(bad).unwrap_err().contains("1 to 36500 whole days"), "{bad}");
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
        check(86_400_000, "24h");
        check(31 * 86_400_000 + 3_600_000, "31d1h");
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
        for bad in ["", "s", "-1s", "1 month", "1e3", "1.2.3s", "366d"] {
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
