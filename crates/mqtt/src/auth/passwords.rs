//! The password file that `mosquitto_passwd` writes: one `user:hash` per line.

use std::collections::HashMap;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::{digest, pbkdf2};
use data_encoding::BASE64_NOPAD;
use subtle::ConstantTimeEq as _;

use crate::files;

/// Maximum memory of an Argon2 hash in KiB, so that a wrong digit in the file cannot exhaust the machine.
const ARGON2_MEMORY_MAX: u32 = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Passwords {
    users: HashMap<Arc<str>, Arc<PasswordHash>>,
    /// The first hash, which is checked for unknown users so that their refusal takes as long.
    decoy: Option<Arc<PasswordHash>>,
    skipped: Vec<String>,
}

impl Passwords {
    /// Like Mosquitto, skips an invalid line, whose user then cannot log in. Fails if no line is valid.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut passwords = Self::default();
        for (number, line) in files::lines(text) {
            if let Err(problem) = line.and_then(|line| Ok(passwords.add(line)?)) {
                passwords.skipped.push(format!("line {number}: {problem}"));
            }
        }
        match passwords.skipped.first() {
            Some(problem) if passwords.users.is_empty() => Err(problem.clone()),
            _ => Ok(passwords),
        }
    }

    fn add(&mut self, line: &str) -> Result<(), &'static str> {
        let (user, hash) =
            line.split_once(':').ok_or("expected USER:HASH, as `mosquitto_passwd` writes it")?;
        let hash = Arc::new(PasswordHash::parse(hash.trim())?);
        self.decoy.get_or_insert_with(|| hash.clone());
        // As in Mosquitto, the first entry of a user applies.
        self.users.entry(user.trim().into()).or_insert(hash);
        Ok(())
    }

    /// Returns the number and the problem of each invalid line.
    pub(crate) fn skipped(&self) -> &[String] {
        &self.skipped
    }

    pub(crate) fn hash_of(&self, user: &str) -> Option<&Arc<PasswordHash>> {
        self.users.get(user)
    }

    /// Returns the user's hash if the password matches it. Blocks for as long as the hash takes.
    pub(crate) fn verify(&self, user: &str, password: &[u8]) -> Option<Arc<PasswordHash>> {
        let hash = self.hash_of(user);
        let is_match = hash.or(self.decoy.as_ref())?.matches(password);
        hash.filter(|_| is_match).cloned()
    }
}

#[derive(PartialEq, Eq)]
pub(crate) struct PasswordHash {
    function: Function,
    salt: Vec<u8>,
    hash: Vec<u8>,
}

#[derive(PartialEq, Eq)]
enum Function {
    /// `$6$`, of Mosquitto 1.
    Sha512,
    /// `$7$`, of Mosquitto 2.0, with its number of iterations.
    Pbkdf2(NonZeroU32),
    /// `$argon2id$`, of Mosquitto 2.1.
    Argon2id(Params),
}

impl PasswordHash {
    fn parse(text: &str) -> Result<Self, &'static str> {
        if !text.starts_with('$') {
            return Err("the password is not hashed: convert the file with `mosquitto_passwd -U`");
        }
        Self::parse_fields(&text.split('$').skip(1).collect::<Vec<_>>()).ok_or(
            "the hash is damaged or of an unknown kind: set the password again with `mosquitto_passwd`",
        )
    }

    fn parse_fields(fields: &[&str]) -> Option<Self> {
        let (function, salt, hash) = match *fields {
            ["6", salt, hash] => (Function::Sha512, salt, hash),
            ["7", iterations, salt, hash] => (Function::Pbkdf2(iterations.parse().ok()?), salt, hash),
            ["argon2id", "v=19", costs, salt, hash] => (Function::Argon2id(parse_costs(costs)?), salt, hash),
            _ => return None,
        };
        let decode = |text: &str| BASE64_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok();
        let (salt, hash) = (decode(salt)?, decode(hash)?);
        let is_whole = match function {
            Function::Sha512 | Function::Pbkdf2(_) => hash.len() == digest::SHA512_OUTPUT_LEN,
            Function::Argon2id(_) => hash.len() >= 16,
        };
        is_whole.then_some(Self { function, salt, hash })
    }

    fn matches(&self, password: &[u8]) -> bool {
        let mut hash = vec![0; self.hash.len()];
        match &self.function {
            Function::Sha512 => {
                hash.copy_from_slice(
                    digest::digest(&digest::SHA512, &[password, &self.salt].concat()).as_ref(),
                );
            }
            Function::Pbkdf2(iterations) => {
                pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, *iterations, &self.salt, password, &mut hash);
            }
            Function::Argon2id(costs) => {
                let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, costs.clone());
                if argon2.hash_password_into(password, &self.salt, &mut hash).is_err() {
                    return false;
                }
            }
        }
        hash.ct_eq(&self.hash).into()
    }
}

/// Parses `m=19456,t=2,p=1`.
fn parse_costs(text: &str) -> Option<Params> {
    let mut costs = text.split(',');
    let mut next = |prefix| costs.next()?.strip_prefix(prefix)?.parse::<u32>().ok();
    let memory = next("m=").filter(|memory| *memory <= ARGON2_MEMORY_MAX)?;
    Params::new(memory, next("t=")?, next("p=").filter(|lanes| *lanes <= 255)?, None).ok()
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The password of each user is `tea`. The first two lines come from `mosquitto_passwd`.
    const FILE: &str = "\
old:$6$rh8Dd1sw8V9/EbPz$2YLxsh6wy8GHGuxnX1Nz/rSLTbV3YHGMNGqAxK4ffOm5KkrtfBK35VNqjbhSMU3jkv44EuoshJ0wKWrKcrt7cg==
ann:$7$101$XrXP5dmY1WXuH88P$0Eo5QocAvF4MW/1rXTyfU0XGbGMJcO3s0oqhcX/U7azCH5GcC2RbDoFJAI5sxa3IlHTk1Vq6SvcFA3nxf1jePQ==
new user:$argon2id$v=19$m=64,t=2,p=1$qav+CJrRay6OaOfvs3UyBA$JqpkLbVFUw3aq2nxR32AcWJGdcuQvkq4vyox6+N3+8o
";

    #[test]
    fn hashes_of_all_mosquitto_releases_are_verified() {
        let passwords = Passwords::parse(FILE).unwrap();
        for user in ["old", "ann", "new user"] {
            assert!(passwords.verify(user, b"tea").is_some(), "{user}");
            assert!(passwords.verify(user, b"tee").is_none(), "{user}");
        }
        assert!(passwords.verify("nobody", b"tea").is_none());
    }

    #[test]
    fn invalid_line_locks_out_only_its_user() {
        let passwords = Passwords::parse(&format!("bob:tea\n{FILE}")).unwrap();
        assert!(passwords.verify("ann", b"tea").is_some() && passwords.verify("bob", b"tea").is_none());
        assert!(matches!(passwords.skipped(), [problem] if problem.starts_with("line 1: ")));
    }

    #[test]
    fn invalid_line_is_named_without_its_password() {
        for (line, advice) in
            [("ann:secret", "-U"), ("secret", "USER:HASH"), ("ann:$7$101$c2FsdA==$", "damaged")]
        {
            let error = Passwords::parse(&format!("# users\n{line}")).unwrap_err();
            assert!(
                error.starts_with("line 2") && error.contains(advice) && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
