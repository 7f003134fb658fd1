//! The `key` command, which creates node identities and passphrases.

use std::path::Path;

use peerchannel::Identity;

use crate::failure::Failure;
use crate::output::say;

/// Number of words in a passphrase. Each encodes 16 bits.
const WORDS: usize = 6;

/// Generates an identity, saves it to a new file and prints its node id.
pub(super) fn new(file: &Path) -> Result<(), Failure> {
    let identity = Identity::generate();
    identity.save_new(file)?;
    say(&identity.node_id().to_string())
}

/// Prints the node id of an identity file.
pub(super) fn show(file: &Path) -> Result<(), Failure> {
    say(&Identity::load(file)?.node_id().to_string())
}

/// Prints a new passphrase.
pub(super) fn passphrase() -> Result<(), Failure> {
    say(&random_passphrase())
}

/// Generates a passphrase of six random words.
pub(super) fn random_passphrase() -> String {
    let numbers: [u16; WORDS] = rand::random();
    numbers.map(word).join(" ")
}

/// Encodes a number as a pronounceable five-letter word: each consonant encodes four bits and each vowel two,
/// as in Daniel Wilkerson's proquints (arXiv:0901.4016).
fn word(number: u16) -> String {
    const CONSONANTS: &[u8; 16] = b"bdfghjklmnprstvz";
    const VOWELS: &[u8; 4] = b"aiou";
    let consonant = |shift: u16| char::from(CONSONANTS[usize::from(number >> shift & 15)]);
    let vowel = |shift: u16| char::from(VOWELS[usize::from(number >> shift & 3)]);
    [consonant(12), vowel(10), consonant(6), vowel(4), consonant(0)].into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_encoding_matches_the_proquint_test_vectors() {
        // The proquint paper encodes 127.0.0.1 as lusab-babad.
        assert_eq!(word(0x7f00), "lusab");
        assert_eq!(word(0x0001), "babad");
        assert_eq!(word(0xffff), "zuzuz");
    }
}
