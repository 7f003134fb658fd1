//! Estimates of a password's strength in bits.

/// Returns log2 of the number of guesses that zxcvbn estimates.
#[cfg(not(target_family = "wasm"))]
pub(crate) fn bits(password: &str) -> f64 {
    #[allow(clippy::cast_precision_loss)] // An estimate of an exponent.
    let guesses = zxcvbn::zxcvbn(password, &[]).guesses().max(1) as f64;
    guesses.log2()
}

#[cfg(target_family = "wasm")]
pub(crate) use self::bits_without_dictionaries as bits;

/// Estimates without zxcvbn, whose dictionaries and regular expressions are too large for a page to download.
///
/// Like zxcvbn, it allows ten guesses for each character. The result is at least zxcvbn's, so a page accepts
/// the password of any mesh that a native member accepts.
#[cfg(any(target_family = "wasm", test))]
pub(crate) fn bits_without_dictionaries(password: &str) -> f64 {
    let bits: f64 = password.chars().map(|_| std::f64::consts::LOG2_10).sum();
    bits.min(64.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::password::PASSWORD_BITS_MIN;

    #[test]
    fn estimate_without_dictionaries_rejects_only_what_zxcvbn_rejects() {
        let random = "k7#Qz!v9@Lw2$xR5^mB8";
        let is_accepted = |bits: f64| bits >= PASSWORD_BITS_MIN;
        for length in 1..=random.len() {
            let password = &random[..length];
            assert_eq!(
                is_accepted(bits_without_dictionaries(password)),
                is_accepted(bits(password)),
                "{length}"
            );
        }
    }
}
