//! Finds the word that a user may have meant.

/// Returns the candidate that is most like `word`, if its Jaro-Winkler similarity is above `threshold`.
pub(crate) fn most_similar<T: AsRef<str>>(
    word: &str,
    candidates: impl IntoIterator<Item = T>,
    threshold: f64,
) -> Option<T> {
    candidates
        .into_iter()
        .map(|candidate| (strsim::jaro_winkler(word, candidate.as_ref()), candidate))
        .filter(|(similarity, _)| *similarity > threshold)
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .map(|(_, candidate)| candidate)
}
