//! The CA's register file, which has one line per issued certificate so that certificates can be revoked by
//! member name.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// An issued certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// The certificate's serial number.
    pub(super) serial: u128,
    /// The revocation time, if revoked.
    pub(super) revoked: Option<SystemTime>,
    /// The member name in the certificate.
    pub(super) name: String,
}

/// Parses the CA's register of issued certificates. Each line is `SERIAL REVOKED NAME`. `REVOKED` is the
/// revocation time in seconds since 1970, or `-` if the certificate is not revoked.
pub(super) fn parse(text: &str) -> Result<Vec<Entry>, String> {
    let line = |(index, line): (usize, &str)| {
        let fault = || format!("line {}: expected `SERIAL REVOKED NAME`", index + 1);
        let mut parts = line.splitn(3, ' ');
        let (Some(serial), Some(revoked), Some(name)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(fault());
        };
        let serial = u128::from_str_radix(serial, 16).map_err(|_| fault())?;
        let revoked = match revoked {
            "-" => None,
            seconds => {
                let seconds = seconds.parse().map_err(|_| fault())?;
                Some(UNIX_EPOCH.checked_add(Duration::from_secs(seconds)).ok_or_else(fault)?)
            }
        };
        Ok(Entry { serial, revoked, name: name.to_owned() })
    };
    text.lines().enumerate().filter(|(_, line)| !line.is_empty()).map(line).collect()
}

/// Serializes the CA's register of issued certificates, one line per entry.
pub(super) fn text(entries: &[Entry]) -> String {
    entries.iter().fold(String::new(), |mut text, Entry { serial, revoked, name }| {
        let seconds =
            |at: &SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().to_string();
        let revoked = revoked.as_ref().map_or_else(|| "-".to_owned(), seconds);
        // Writing to a string does not fail.
        let _ = writeln!(text, "{serial:032x} {revoked} {name}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_issued_certificates_round_trips() {
        let revoked = Some(UNIX_EPOCH + Duration::from_secs(1_800_000_000));
        let entries = vec![
            Entry { serial: 7, revoked: None, name: "ann of the kitchen".into() },
            Entry { serial: u128::MAX, revoked, name: "bob".into() },
        ];
        assert_eq!(parse(&text(&entries)), Ok(entries));
        assert_eq!(parse(""), Ok(Vec::new()));
        for damaged in ["7", "7 -", "x - ann", "7 soon ann"] {
            assert!(parse(damaged).unwrap_err().contains("line 1"), "{damaged}");
        }
    }
}
