//! Recognizes the agents of 0.1.0 to 0.4.0 by their version.

/// Whether `version` is that of a release before 0.`minor`.0. A version that cannot be read is not.
pub(crate) fn predates(version: &str, minor: u32) -> bool {
    let numbers = version.strip_prefix("0.").and_then(|rest| rest.split_once('.'));
    numbers.and_then(|(own, _)| own.parse::<u32>().ok()).is_some_and(|own| (1..minor).contains(&own))
}
