//! The formats of sealed channels (docs/protocol.md section 13). The security crate does the cryptography.

mod audience;
mod channels;
mod entry;
mod envelope;
mod frame;

pub use self::audience::Audience;
pub use self::channels::SealedChannels;
pub use self::entry::{Exclusion, KeyEntry, KeyGeneration, KeyId, KeyParcel, SignedKeyEntry};
pub use self::envelope::{Envelope, Recipient, SealedMessage};
pub use self::frame::KeyFrame;
