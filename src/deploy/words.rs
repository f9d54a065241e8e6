//! The words of commands that users are told to run.

use overlay_core::config::Destination;

/// The start of a command for the agent behind a login, or else for that of this machine.
pub(crate) fn overlayctl_on(login: Option<&Destination>) -> String {
    login.map_or_else(
        || "overlayctl".to_owned(),
        |login| format!("overlayctl -H {}", quoted(&login.to_string())),
    )
}

/// Writes a word of a command so that a shell does not change it. Backslashes stand outside of the quotes, where fish reads
/// them as `sh` does.
pub fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,@%+".contains(&byte);
    // zsh expands `=ls`, and fish `%self`.
    if !word.is_empty() && !word.starts_with(['=', '%']) && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    let escaped = word.chars().map(|it| if "'\\".contains(it) { format!("'\\{it}'") } else { it.into() });
    format!("'{}'", escaped.collect::<String>())
}
