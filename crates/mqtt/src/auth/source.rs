//! The client that has published a retained message, for Mosquitto's `check_retain_source`.

use std::fmt;

use data_encoding::BASE64;

use super::Client;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RetainSource {
    id: Box<str>,
    user: Option<Box<str>>,
}

impl RetainSource {
    pub(crate) fn of(client: Client<'_>) -> Self {
        Self { id: client.id.into(), user: client.user.map(Into::into) }
    }

    /// Parses the value of a header.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let decode =
            |field: &str| String::from_utf8(BASE64.decode(field.as_bytes()).ok()?).ok().map(Into::into);
        let mut fields = text.strip_prefix("by ")?.split(' ');
        Some(Self { id: decode(fields.next()?)?, user: fields.next().and_then(decode) })
    }

    pub(crate) fn client(&self) -> Client<'_> {
        Client { id: &self.id, user: self.user.as_deref() }
    }
}

impl fmt::Display for RetainSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "by {}", BASE64.encode(self.id.as_bytes()))?;
        if let Some(user) = &self.user {
            write!(f, " {}", BASE64.encode(user.as_bytes()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_value_has_a_fixed_format() {
        for (user, text) in [(None, "by YSBi"), (Some(""), "by YSBi "), (Some("ann"), "by YSBi YW5u")] {
            let source = RetainSource::of(Client { id: "a b", user });
            assert_eq!(source.to_string(), text);
            assert_eq!(RetainSource::parse(text), Some(source));
        }
        assert_eq!(RetainSource::parse("after 3 abc 17 250"), None);
    }
}
