//! The attributes of a reliable message: its headers and its id.
//!
//! Attributes travel in the signed header of the message's batch, which nodes forward and store verbatim. A
//! release that does not know them therefore preserves them, and delivers the bare payload (docs/protocol.md
//! section 4.18).

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use thiserror::Error;

use crate::generated as proto;
use crate::limits::{ATTRIBUTES_ENCODED_MAX, HEADER_OVERHEAD, HEADERS_MAX, MESSAGE_ID_MAX};

/// The reason why a header or a message id was refused. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum HeaderError {
    /// The header's name is empty.
    #[error("a header needs a name")]
    EmptyName,
    /// A name, a value or the id contains U+0000, which neither an environment variable nor a C string can
    /// hold.
    #[error("headers and message ids cannot contain a NUL character: encode binary values as text")]
    Nul,
    /// The headers of one message exceed the size limit.
    #[error("the headers take {size} bytes, the limit is {limit}: move long values into the payload")]
    TooLarge {
        /// The size of all names and values in bytes, plus 8 for each header.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The message id is empty or too long.
    #[error("the message id has {size} bytes, but must have 1 to {limit}")]
    IdLength {
        /// The size of the id in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
}

/// The headers of a message: an ordered list of names and values, both text. Cheap to clone.
///
/// Names are case-sensitive and may repeat. The headers of one message may take 4,096 bytes, where each
/// counts as its name and value plus 8 bytes.
///
/// ```
/// # use peerchannel_wire::Headers;
/// let mut headers = Headers::new();
/// headers.append("content-type", "text/csv")?;
/// assert_eq!(headers.get("content-type"), Some("text/csv"));
/// # Ok::<(), peerchannel_wire::HeaderError>(())
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers(Option<Arc<Pairs>>);

/// Names and values in one buffer, so that their memory use is close to [`Headers::size`].
#[derive(Clone, Default, PartialEq, Eq)]
struct Pairs {
    // Each name and each value, followed by NUL. Invariant: not empty.
    text: String,
    count: usize,
}

impl Headers {
    /// Creates an empty list, without allocating.
    #[must_use]
    pub const fn new() -> Self {
        Self(None)
    }

    /// Adds a header after the existing ones, even if one has the same name.
    ///
    /// # Errors
    /// [`HeaderError`] if the name is empty, the text contains NUL, or the list would exceed its size limit.
    pub fn append(&mut self, name: impl AsRef<str>, value: impl AsRef<str>) -> Result<(), HeaderError> {
        let (name, value) = (name.as_ref(), value.as_ref());
        if name.is_empty() {
            return Err(HeaderError::EmptyName);
        }
        if name.contains('\0') || value.contains('\0') {
            return Err(HeaderError::Nul);
        }
        let size = self.size() + name.len() + value.len() + HEADER_OVERHEAD;
        if size > HEADERS_MAX {
            return Err(HeaderError::TooLarge { size, limit: HEADERS_MAX });
        }
        let pairs = Arc::make_mut(self.0.get_or_insert_default());
        pairs.text.extend([name, "\0", value, "\0"]);
        pairs.count += 1;
        Ok(())
    }

    /// Returns the value of the first header with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(other, _)| *other == name).map(|(_, value)| value)
    }

    /// Iterates over the names and values, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> + Clone {
        let mut parts = self.0.as_ref().map_or("", |pairs| &pairs.text).split_terminator('\0');
        std::iter::from_fn(move || parts.next().zip(parts.next()))
    }

    /// Returns the number of headers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |pairs| pairs.count)
    }

    /// Returns whether there are no headers.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the bytes that count against the limit of 4,096: all names and values, plus 8 for each header.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.as_ref().map_or(0, |pairs| pairs.text.len() + pairs.count * (HEADER_OVERHEAD - 2))
    }
}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// The id of a message, chosen by its publisher: 1 to 128 bytes of text. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageId(Arc<str>);

impl MessageId {
    /// Checks an id.
    ///
    /// # Errors
    /// [`HeaderError`] if the id is empty, too long or contains NUL.
    pub fn new(id: &str) -> Result<Self, HeaderError> {
        if !(1..=MESSAGE_ID_MAX).contains(&id.len()) {
            return Err(HeaderError::IdLength { size: id.len(), limit: MESSAGE_ID_MAX });
        }
        if id.contains('\0') {
            return Err(HeaderError::Nul);
        }
        Ok(Self(id.into()))
    }

    /// Returns the id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The id and the headers of a reliable message. The default has neither, and does not allocate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attributes {
    /// The id, by which subscriptions recognize a retried publish.
    pub id: Option<MessageId>,
    /// The headers.
    pub headers: Headers,
    /// Whether the message only repeats its publisher's previous write of its key, with a later publish time
    /// (docs/protocol.md section 4.13).
    pub is_republished: bool,
}

impl Attributes {
    /// No id and no headers.
    pub const NONE: Self = Self { id: None, headers: Headers::new(), is_republished: false };

    /// Parses what [`to_bytes`](Self::to_bytes) returned, or returns `None` if it is invalid.
    #[must_use]
    pub fn from_bytes(encoded: &[u8]) -> Option<Self> {
        if encoded.len() > ATTRIBUTES_ENCODED_MAX {
            return None;
        }
        let proto::MessageAttributes { id, headers: listed, republished } =
            proto::MessageAttributes::decode(encoded).ok()?;
        let id = (!id.is_empty()).then(|| MessageId::new(&id)).transpose().ok()?;
        let mut headers = Headers::new();
        listed.iter().try_for_each(|header| headers.append(&header.name, &header.value)).ok()?;
        Some(Self { id, headers, is_republished: republished })
    }

    /// Encodes the attributes. The result is empty if there are none.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let header =
            |(name, value): (&str, &str)| proto::MessageHeader { name: name.into(), value: value.into() };
        let id = self.id.as_ref().map_or("", MessageId::as_str).to_owned();
        let headers = self.headers.iter().map(header).collect();
        proto::MessageAttributes { id, headers, republished: self.is_republished }.encode_to_vec().into()
    }

    /// Returns whether these are [`NONE`](Self::NONE).
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.id.is_none() && self.headers.is_empty() && !self.is_republished
    }

    /// Returns the bytes that the attributes count against memory budgets and publish windows.
    #[must_use]
    pub fn size(&self) -> usize {
        self.id.as_ref().map_or(0, |id| id.as_str().len()) + self.headers.size()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn headers_keep_order_duplicates_and_empty_values() {
        let pairs = [("b", "1"), ("a", ""), ("b", "ü\n"), ("c", "")];
        let mut attributes = Attributes { id: MessageId::new("x").ok(), ..Attributes::NONE };
        for (name, value) in pairs {
            attributes.headers.append(name, value).unwrap();
        }
        let decoded = Attributes::from_bytes(&attributes.to_bytes()).unwrap();
        assert_eq!(decoded, attributes);
        let headers = decoded.headers;
        assert_eq!(headers.iter().collect::<Vec<_>>(), pairs);
        assert_eq!((headers.get("b"), headers.get("B"), headers.len()), (Some("1"), None, 4));
        assert_eq!(headers.size(), 8 + 4 * HEADER_OVERHEAD);
    }

    #[test]
    fn republished_flag_alone_is_encoded() {
        let attributes = Attributes { is_republished: true, ..Attributes::NONE };
        assert!(!attributes.is_empty());
        assert_eq!(attributes.to_bytes(), [3 << 3, 1][..]);
        assert_eq!(Attributes::from_bytes(&attributes.to_bytes()), Some(attributes));
    }

    #[test]
    fn invalid_header_is_refused_and_changes_nothing() {
        let check = |name: &str, value: &str, error| {
            let mut headers = Headers::new();
            assert_eq!(headers.append(name, value), Err(error));
            assert_eq!(headers, Headers::new());
        };
        check("", "v", HeaderError::EmptyName);
        check("n\0", "v", HeaderError::Nul);
        check("n", "\0", HeaderError::Nul);
        check("n", &"v".repeat(4088), HeaderError::TooLarge { size: 4097, limit: 4096 });
        assert_eq!(Headers::new().append("n", "v".repeat(4087)), Ok(()));
    }

    #[test]
    fn id_has_1_to_128_bytes() {
        let is_valid = |size| MessageId::new(&"i".repeat(size)).is_ok();
        assert_eq!([0, 1, 128, 129].map(is_valid), [false, true, true, false]);
    }

    proptest! {
        #[test]
        fn arbitrary_input_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Some(attributes) = Attributes::from_bytes(&bytes) {
                prop_assert_eq!(Attributes::from_bytes(&attributes.to_bytes()), Some(attributes));
            }
        }
    }
}
