//! Mesh passwords: strength estimation, and the key stretching that admission uses.
//!
//! CPace allows no offline attack, so a captured transcript is useless whatever the password. The strength
//! rule and the Argon2id stretch address the remaining threats: online guessing, at one guess per attempt,
//! and a memory dump of a member. See docs/protocol.md section 2.

use std::fmt;

use argon2::{Algorithm, Argon2, Params, Version};
use peerchannel_wire::{CredentialKind, GrantTerms, MeshId, MeshName, PasswordKey};
use subtle::ConstantTimeEq as _;
use thiserror::Error;
use unicode_normalization::UnicodeNormalization as _;
use zeroize::Zeroizing;

use crate::mesh_id::mesh_id;

/// Maximum length of a password in UTF-8 bytes. This is far more than a six-word passphrase needs.
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// Minimum password strength in bits (log2 of the estimated number of guesses).
///
/// An attacker can test a guess only by attempting admission, and members limit the attempts from each
/// network (see [`Gate`](crate::Gate)). Even a botnet that spans 100,000 networks would need about 20 years
/// for 2^40 guesses (protocol.md section 2).
pub const PASSWORD_BITS_MIN: f64 = 40.0;

/// Maximum number of characters used to estimate strength. The cost of the estimate grows faster than
/// linearly with the length.
const ESTIMATED_CHARS_MAX: usize = 100;

/// Memory cost of the Argon2id password stretch, in KiB. With 64 MiB and three passes, a stretch takes 0.2 to
/// 0.6 s of one core (measured 2026-11). RFC 9106 section 4 recommends this memory cost and pass count for
/// machines that cannot spare 2 GiB.
const STRETCH_KIB: u32 = 64 * 1024;
/// Argon2id passes.
const STRETCH_PASSES: u32 = 3;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The start of an exported key. It must change with the stretch and with the strength rule.
const EXPORT_FORMAT: &[u8] = b"peerchannel key 2\n";

const EXPORT_TAG: &str = "peerchannel 2026 exported key tag v1";
const GRANT_SECRET: &str = "peerchannel 2026 grant secret v1";
const RESOLVER_SECRET: &str = "peerchannel 2026 resolver secret v1";

/// The reason that a password was rejected.
#[derive(Debug, Clone, PartialEq, Error)]
#[non_exhaustive]
pub enum PasswordError {
    /// The password is empty.
    #[error("the password is empty: use six random words, or explicitly join an open mesh")]
    Empty,
    /// Longer than [`PASSWORD_BYTES_MAX`].
    #[error("the password has {length} bytes, the limit is {PASSWORD_BYTES_MAX}: use six random words")]
    TooLong {
        /// The password's length in UTF-8 bytes.
        length: usize,
    },
    /// Too easy to guess.
    #[error(
        "the password is too weak (about {bits:.0} bits, at least {needed:.0} are needed): \
         use six random words, or allow weak passwords explicitly"
    )]
    WeakPassword {
        /// The password's estimated strength: log2 of the guesses that an informed attacker needs.
        bits: f64,
        /// The required strength, which is [`PASSWORD_BITS_MIN`].
        needed: f64,
    },
}

/// The memory for key stretching (64 MiB) could not be allocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("cannot allocate the 64 MiB needed to derive the key from the password")]
pub struct StretchError;

/// The password of a mesh as the user entered it: 1 to 1024 bytes of UTF-8.
///
/// Passwords are compared after the mapping of RFC 8265 section 4.2 (Unicode NFC, and every kind of space as
/// U+0020) and without a leading byte order mark. Nothing is trimmed, and no character is rejected.
///
/// Wiped from memory on drop and never shown by `Debug`.
#[derive(Clone)]
pub struct Password(Zeroizing<String>);

impl Password {
    /// Creates a password, checking only its length.
    ///
    /// # Errors
    /// [`PasswordError::Empty`] or [`PasswordError::TooLong`]. Strength is checked separately, by
    /// [`check_strength`](Self::check_strength).
    pub fn new(text: &str) -> Result<Self, PasswordError> {
        match text.len() {
            _ if text.trim_start_matches(BYTE_ORDER_MARK).is_empty() => Err(PasswordError::Empty),
            length if length > PASSWORD_BYTES_MAX => Err(PasswordError::TooLong { length }),
            _ => Ok(Self(Zeroizing::new(text.to_owned()))),
        }
    }

    /// Returns a description such as "a trailing line break" if the password contains a character that the
    /// user probably cannot see.
    #[must_use]
    pub fn invisible_character(&self) -> Option<&'static str> {
        let text = self.normalized();
        let is_zero_width =
            |c| matches!(c, '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}' | BYTE_ORDER_MARK);
        if text.ends_with(['\r', '\n']) {
            Some("a trailing line break")
        } else if text.ends_with(char::is_whitespace) {
            Some("a trailing space or tab")
        } else if text.starts_with(char::is_whitespace) {
            Some("a leading space or tab")
        } else {
            text.contains(is_zero_width).then_some("a zero-width character")
        }
    }

    fn normalized(&self) -> Zeroizing<String> {
        let is_space =
            |c: char| c.is_whitespace() && !c.is_control() && !matches!(c, '\u{2028}' | '\u{2029}');
        let mapped =
            self.0.trim_start_matches(BYTE_ORDER_MARK).chars().map(|c| if is_space(c) { ' ' } else { c });
        // NFC at most triples the length. A reallocation would leave a copy of the password in memory.
        let mut text = Zeroizing::new(String::with_capacity(3 * self.0.len()));
        text.extend(mapped.nfc());
        text
    }

    /// Estimates the strength in bits: log2 of the guesses that zxcvbn estimates for the first 100
    /// characters, at most 64. The estimate covers common English words, names, keyboard patterns and dates,
    /// but not personal information. A build for wasm32 has no dictionaries, and counts only the length.
    #[must_use]
    pub fn strength_bits(&self) -> f64 {
        let cut: Zeroizing<String> =
            Zeroizing::new(self.normalized().chars().take(ESTIMATED_CHARS_MAX).collect());
        crate::strength::bits(&cut)
    }

    /// Rejects a guessable password, by the 40-bit rule of protocol.md section 2.
    ///
    /// To allow weak passwords, as in a demo or a closed network, skip this call at the user's explicit
    /// request. Takes a few milliseconds, and longer on first use, so call it once per join.
    ///
    /// # Errors
    /// [`PasswordError::WeakPassword`] below [`PASSWORD_BITS_MIN`].
    pub fn check_strength(&self) -> Result<(), PasswordError> {
        let bits = self.strength_bits();
        if bits < PASSWORD_BITS_MIN {
            return Err(PasswordError::WeakPassword { bits, needed: PASSWORD_BITS_MIN });
        }
        Ok(())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(redacted)")
    }
}

/// A password stretched for one mesh: what a member keeps in memory instead of the password.
///
/// Wiped from memory on drop and never shown by `Debug`. Cloning is cheap.
#[derive(Clone)]
pub struct StretchedPassword {
    mesh: MeshId,
    key: Zeroizing<[u8; 32]>,
    /// The stretched key of the password's other spelling (raw or Unicode-normalized). `None` if
    /// normalization does not change the password. A node needs the keys of both spellings, because peers on
    /// release 0.1.0 stretch the raw bytes without normalizing them.
    other_key: Option<Zeroizing<[u8; 32]>>,
    strong: bool,
}

impl StretchedPassword {
    /// Stretches a password for the mesh of this name with Argon2id (64 MiB, 3 passes, one lane, the mesh id
    /// as salt).
    ///
    /// **Blocks** for 0.2 to 0.6 s of one core, or twice that for a password that normalization changes: call
    /// it once per join, off the executor.
    ///
    /// # Errors
    /// [`StretchError`] if the memory cannot be allocated.
    pub fn stretch(password: &Password, name: &MeshName) -> Result<Self, StretchError> {
        Self::with_cost(password, name, CredentialKind::Password, STRETCH_KIB, STRETCH_PASSES)
    }

    /// Stretches a password for a mesh that also requires a certificate. That mesh is distinct from a
    /// password-only mesh of the same name.
    ///
    /// # Errors
    /// [`StretchError`] if the memory cannot be allocated.
    pub fn stretch_beside_certificate(password: &Password, name: &MeshName) -> Result<Self, StretchError> {
        let kind = CredentialKind::PasswordAndCertificate;
        Self::with_cost(password, name, kind, STRETCH_KIB, STRETCH_PASSES)
    }

    /// Stretches at negligible cost, with a different result than [`stretch`](Self::stretch). For tests only,
    /// never for real meshes.
    ///
    /// # Errors
    /// [`StretchError`] if 8 KiB cannot be allocated.
    #[doc(hidden)]
    pub fn danger_low_cost(password: &Password, name: &MeshName) -> Result<Self, StretchError> {
        Self::with_cost(password, name, CredentialKind::Password, 8, 1)
    }

    pub(crate) fn with_cost(
        password: &Password,
        name: &MeshName,
        kind: CredentialKind,
        kib: u32,
        passes: u32,
    ) -> Result<Self, StretchError> {
        let mesh = mesh_id(name, kind);
        // The constant costs and lengths are within Argon2's limits, so only allocation can fail.
        let params = Params::new(kib, passes, 1, Some(32)).map_err(|_| StretchError)?;
        let blocks = params.block_count();
        let mut memory = Vec::new();
        memory.try_reserve_exact(blocks).map_err(|_| StretchError)?;
        memory.resize(blocks, argon2::Block::default());
        let mut memory = Zeroizing::new(memory);
        let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
        let mut stretch = |text: &str| {
            let mut key = Zeroizing::new([0; 32]);
            argon2
                .hash_password_into_with_memory(
                    text.as_bytes(),
                    mesh.as_bytes(),
                    key.as_mut_slice(),
                    memory.as_mut_slice(),
                )
                .map(|()| key)
                .map_err(|_| StretchError)
        };
        let normalized = password.normalized();
        let other_key = (normalized != password.0).then(|| stretch(&normalized)).transpose()?;
        Ok(Self { mesh, key: stretch(&password.0)?, other_key, strong: password.check_strength().is_ok() })
    }

    /// Wraps the stretched password that a member sent when it admitted this node by ticket. The password is
    /// marked as having passed the strength check, because members issue admitting tickets only for strong
    /// passwords.
    pub(crate) fn of_member(mesh: MeshId, key: &PasswordKey) -> Self {
        Self { mesh, key: Zeroizing::new(key.0), other_key: None, strong: true }
    }

    /// Returns a copy that uses the password's other spelling: raw instead of Unicode-normalized, or the
    /// reverse. Returns `None` if normalization does not change the password.
    #[must_use]
    pub fn other_spelling(&self) -> Option<Self> {
        Some(Self { key: self.other_key.clone()?, other_key: Some(self.key.clone()), ..*self })
    }

    /// Returns whether the two passwords are equal in their raw or Unicode-normalized spelling.
    pub(crate) fn is_spelling_of(&self, other: &Self) -> bool {
        let keys =
            |password: &Self| [Some(password.key.clone()), password.other_key.clone()].into_iter().flatten();
        keys(self).any(|own| keys(other).any(|key| own.ct_eq(&*key).into()))
    }

    /// Returns whether the password passed [`Password::check_strength`]. Only a strong password may be used
    /// to derive values, such as a ticket's grant, that let an attacker test guesses offline.
    #[must_use]
    pub const fn is_strong(&self) -> bool {
        self.strong
    }

    /// Serializes the key for a cache, bound to the `password` from which it was stretched. The length is the
    /// same for every password.
    ///
    /// **Protect the bytes like the password.** They admit to the mesh, and their reader can test a guess of
    /// the password with one fast hash.
    #[must_use]
    pub fn export(&self, password: &Password) -> Zeroizing<Vec<u8>> {
        let other_key = self.other_key.as_ref().unwrap_or(&self.key).as_slice();
        let parts: [&[u8]; 5] =
            [EXPORT_FORMAT, self.mesh.as_bytes(), &[self.strong.into()], self.key.as_slice(), other_key];
        let body = Zeroizing::new(parts.concat());
        Zeroizing::new([body.as_slice(), export_tag(&body, password).as_bytes()].concat())
    }

    /// Parses the result of [`export`](Self::export). Returns `None` if the bytes are damaged, have another
    /// format, or were exported with another password.
    #[must_use]
    pub fn import(bytes: &[u8], password: &Password) -> Option<Self> {
        let (body, _) =
            bytes.split_last_chunk::<32>().filter(|(body, tag)| export_tag(body, password) == **tag)?;
        let (mesh, rest) = body.strip_prefix(EXPORT_FORMAT)?.split_first_chunk()?;
        let (strong, rest) = rest.split_first()?;
        let (key, other_key) = rest.split_first_chunk::<32>()?;
        let other_key: &[u8; 32] = other_key.try_into().ok()?;
        Some(Self {
            mesh: MeshId::from_bytes(*mesh),
            key: Zeroizing::new(*key),
            other_key: (other_key != key).then(|| Zeroizing::new(*other_key)),
            strong: *strong == 1,
        })
    }

    /// Derives the secret of a grant with these terms.
    pub(crate) fn grant_secret(&self, terms: &GrantTerms) -> Zeroizing<[u8; 32]> {
        let key = Zeroizing::new(blake3::derive_key(GRANT_SECRET, &*self.key));
        Zeroizing::new(blake3::keyed_hash(&key, terms.transcript(&self.mesh).as_bytes()).into())
    }

    /// Returns the mesh that the password was stretched for.
    #[must_use]
    pub fn mesh(&self) -> &MeshId {
        &self.mesh
    }

    /// Derives the shared secret with which members find each other through public resolvers.
    #[must_use]
    pub fn resolver_secret(&self) -> ResolverSecret {
        ResolverSecret(Zeroizing::new(blake3::derive_key(RESOLVER_SECRET, &*self.key)))
    }

    pub(crate) fn key(&self) -> &[u8; 32] {
        &self.key
    }
}

impl fmt::Debug for StretchedPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StretchedPassword({:?}, redacted)", self.mesh)
    }
}

/// Returns a hash of the password that is keyed with the `body` of an exported key.
fn export_tag(body: &[u8], password: &Password) -> blake3::Hash {
    let key = Zeroizing::new(blake3::derive_key(EXPORT_TAG, body));
    blake3::keyed_hash(&key, password.0.as_bytes())
}

/// A secret shared by a mesh's members, for resolvers whose records are public.
///
/// It is derived from the stretched password and does not grant admission. However, public data encrypted
/// with it lets an attacker guess the password offline, at the cost of one stretch per guess. Admission alone
/// allows no offline guessing. Do not use this secret with weak passwords.
///
/// Wiped from memory on drop and never shown by `Debug`. Cloning is cheap.
#[derive(Clone)]
pub struct ResolverSecret(Zeroizing<[u8; 32]>);

impl ResolverSecret {
    /// Wraps a 32-byte secret that the members share.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Returns the secret's 32 bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for ResolverSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ResolverSecret(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn password(text: &str) -> Password {
        Password::new(text).unwrap()
    }

    fn name(text: &str) -> MeshName {
        MeshName::new(text).unwrap()
    }

    #[test]
    fn weak_passwords_are_refused_with_advice() {
        for text in ["a", "hunter2", "password123", "qwertyuiop", "Summer2026!", "aaaaaaaaaaaaaaaaaaaaaaaa"] {
            let error = password(text).check_strength().unwrap_err();
            assert!(error.to_string().contains("six random words"), "{text}: {error}");
            assert!(!error.to_string().contains(text) || text == "a", "{text} must not be shown");
        }
    }

    #[test]
    fn passphrases_and_long_random_passwords_pass_the_strength_check() {
        for text in
            ["orbit velvet cactus thunder mango quill", "correct horse battery staple", "xK9#mQ2$vL7pZw"]
        {
            assert!(password(text).check_strength().is_ok(), "{text}: {}", password(text).strength_bits());
        }
    }

    #[test]
    fn strength_of_long_password_is_estimated_in_bounded_time() {
        let start = std::time::Instant::now();
        assert!(password(&"añ€𝄞x".repeat(80)).strength_bits() > 0.0);
        assert!(start.elapsed() < std::time::Duration::from_secs(20));
    }

    #[test]
    fn password_of_valid_length_is_accepted_untrimmed() {
        assert_eq!(Password::new("").unwrap_err(), PasswordError::Empty);
        assert!(Password::new(&"x".repeat(1024)).is_ok());
        let error = Password::new(&"x".repeat(1025)).unwrap_err();
        assert_eq!(error, PasswordError::TooLong { length: 1025 });
        let stretch = |text| StretchedPassword::danger_low_cost(&password(text), &name("m")).unwrap();
        assert_ne!(*stretch("word").key(), *stretch("word ").key());
    }

    #[test]
    fn password_yields_a_second_key_if_unicode_normalization_changes_it() {
        let stretch = |text| StretchedPassword::danger_low_cost(&password(text), &name("m")).unwrap();
        let clean = stretch("caf\u{e9} noir");
        assert!(clean.other_spelling().is_none());
        for text in
            ["\u{feff}caf\u{e9} noir", "cafe\u{301} noir", "caf\u{e9}\u{a0}noir", "caf\u{e9}\u{3000}noir"]
        {
            assert_ne!(stretch(text).key(), clean.key(), "{text:?}");
            assert_eq!(stretch(text).other_spelling().unwrap().key(), clean.key(), "{text:?}");
        }
        assert_ne!(stretch("caf\u{e9}\tnoir").key(), clean.key());
        assert_eq!(Password::new("\u{feff}").unwrap_err(), PasswordError::Empty);
    }

    #[test]
    fn invisible_characters_are_reported() {
        for (text, part) in [
            ("a\u{a0}", "trailing space"),
            (" a", "leading"),
            ("a\n", "line break"),
            ("a\u{200b}b", "zero-width"),
        ] {
            assert!(password(text).invisible_character().unwrap().contains(part), "{text:?}");
        }
        assert_eq!(password("\u{feff}a b").invisible_character(), None);
    }

    #[test]
    fn stretched_key_depends_on_password_and_mesh() {
        let stretch = |word, mesh| StretchedPassword::danger_low_cost(&password(word), &name(mesh)).unwrap();
        assert_eq!(stretch("a", "m").key(), stretch("a", "M").key());
        assert_ne!(stretch("a", "m").key(), stretch("b", "m").key());
        assert_ne!(stretch("a", "m").key(), stretch("a", "n").key());
        assert_eq!(*stretch("a", "m").mesh(), mesh_id(&name("m"), CredentialKind::Password));
    }

    #[test]
    fn full_cost_stretch_matches_golden_value() {
        let stretched = StretchedPassword::stretch(&password("six random words"), &name("kitchen")).unwrap();
        let hex: String = stretched.key().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(hex, "22c4a12d1d54ee1aa37a208ff6836024e314f3d1283ab7af4e634f55eb451a07");
        assert_ne!(stretched.resolver_secret().as_bytes(), stretched.key());
    }

    #[test]
    fn exported_key_has_a_fixed_length_and_needs_its_password() {
        for text in ["hunter2", "cafe\u{301} velvet cactus thunder mango quill"] {
            let stretched = StretchedPassword::danger_low_cost(&password(text), &name("m")).unwrap();
            let exported = stretched.export(&password(text));
            assert_eq!(exported.len(), EXPORT_FORMAT.len() + 4 * 32 + 1);
            assert!(StretchedPassword::import(&exported, &password("hunter3")).is_none());
            let StretchedPassword { mesh, key, other_key, strong } =
                StretchedPassword::import(&exported, &password(text)).unwrap();
            assert_eq!((mesh, strong), (stretched.mesh, stretched.strong));
            assert_eq!((key, other_key), (stretched.key, stretched.other_key));
            assert!(StretchedPassword::import(&exported[..exported.len() - 1], &password(text)).is_none());
            assert!(StretchedPassword::import(&exported[1..], &password(text)).is_none());
        }
    }

    #[test]
    fn debug_shows_no_secret() {
        let password = password("sesame");
        let stretched = StretchedPassword::danger_low_cost(&password, &name("m")).unwrap();
        assert!(!format!("{password:?}{stretched:?}").contains("sesame"));
        assert!(!format!("{stretched:?}").contains(&format!("{:?}", stretched.key())[1..20]));
    }
}
