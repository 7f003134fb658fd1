//! The error for an unknown key, with a suggestion.

/// Returns the error message for an unknown key, which suggests the most similar of `known`. Each of those has a name,
/// and the text by which to suggest it.
pub(super) fn unknown_key<'a>(key: &str, known: impl Iterator<Item = (&'a str, String)>) -> String {
    // The comparison takes time in proportion to the length, which no known key comes near.
    let plain = |name: &str| name[..name.floor_char_boundary(64)].to_lowercase().replace('_', "-");
    let likeness = |name: &str| strsim::normalized_damerau_levenshtein(&plain(key), &plain(name));
    let nearest = known.max_by(|(a, _), (b, _)| likeness(a).total_cmp(&likeness(b)));
    let meant = nearest.map_or_default(|(_, text)| text);
    format!("unknown key {key:?}: did you mean {meant}? `peerchannel config default` lists all keys")
}
