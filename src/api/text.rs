//! The forms that all messages for users share: hints, and lists of names.

use std::error::Error;
use std::fmt;
use std::net::SocketAddr;

/// What stands between a cause and its hint in one line, and in two.
const SEPARATORS: [&str; 2] = ["; hint: ", "\nhint: "];

/// The most characters of the cause of an error.
pub const MAX_CAUSE: usize = 2000;

/// An error that says what to do about it.
///
/// Its text is one line, for logs and for programs that pass only a text on. With `{:#}`, the hint has a line of its own.
/// [`split_hint`] takes both forms apart again.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hinted {
    /// The cause, without a full stop.
    pub cause: String,
    /// What to do.
    pub hint: String,
}

impl Hinted {
    /// Makes the error.
    pub fn new(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: hint.into() }
    }
}

impl fmt::Display for Hinted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = SEPARATORS[usize::from(f.alternate())];
        write!(f, "{}{separator}{}", self.cause, self.hint)
    }
}

impl Error for Hinted {}

/// Returns the cause in the text of an error, and its hint if it has one.
pub fn split_hint(text: &str) -> (&str, Option<&str>) {
    let parts = SEPARATORS.iter().find_map(|separator| text.rsplit_once(separator));
    parts.map_or((text, None), |(cause, hint)| (cause, Some(hint)))
}

/// Returns the causes of an error and its sources as one text, and the outermost hint. `hint_of` finds a hint that is not in an
/// error's text.
pub fn split_chain(
    error: &(dyn Error + 'static),
    hint_of: impl Fn(&(dyn Error + 'static)) -> Option<String>,
) -> (String, Option<String>) {
    let (mut causes, mut first_hint) = (Vec::new(), None);
    for link in std::iter::successors(Some(error), |link| (*link).source()) {
        let text = link.to_string();
        let (cause, hint) = split_hint(&text);
        causes.push(cause.to_owned());
        first_hint = first_hint.or_else(|| hint_of(link)).or(hint.map(str::to_owned));
    }
    (causes.join(": "), first_hint)
}

/// Returns the items of a list with commas or white space between them.
pub fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| letter == ',' || letter.is_whitespace()).filter(|item| !item.is_empty())
}

/// Joins the texts of all items, with `separator` between them.
pub fn join(items: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// Joins names as "a, b and c", or as "a, b and 7 more" if there are more than `limit`.
pub fn list(names: &[impl ToString], limit: usize) -> String {
    let mut shown: Vec<String> = names.iter().take(limit).map(ToString::to_string).collect();
    if names.len() > limit {
        shown.push(format!("{} more", names.len() - limit));
    }
    match shown.split_last() {
        Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
        _ => shown.concat(),
    }
}

/// Writes an address as a word of a command. An IPv6 address gets quotes, because zsh would expand its brackets as a pattern.
pub fn for_shell(address: SocketAddr) -> String {
    if address.is_ipv6() { format!("'{address}'") } else { address.to_string() }
}

/// Replaces the middle of a text by "…" if the text has more than `limit` characters.
pub fn shorten(text: &str, limit: usize) -> String {
    let length = text.chars().count();
    if length <= limit {
        return text.to_owned();
    }
    let (start, end) = (limit / 2, limit.saturating_sub(1) / 2);
    text.chars().take(start).chain(['…']).chain(text.chars().skip(length - end)).collect()
}

/// Shortens each line of a message that may quote input of any length.
pub fn shorten_lines(text: &str, limit: usize) -> String {
    Vec::from_iter(text.split('\n').map(|line| shorten(line, limit))).join("\n")
}

/// Makes the cause of an error fit for a terminal, whatever input it quotes: short, and without control characters but line
/// breaks.
pub fn for_terminal(cause: &str) -> String {
    shorten(cause, MAX_CAUSE).replace(|it: char| it.is_control() && !"\n\t".contains(it), "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_keeps_both_of_its_ends() {
        assert_eq!([1, 4, 5, 6].map(|limit| shorten("äbcdeö", limit)), ["…", "äb…ö", "äb…eö", "äbcdeö"]);
        assert_eq!(shorten_lines("abcd\nab\n", 3), "a…d\nab\n");
    }

    #[test]
    fn a_hint_is_found_again_in_both_forms() {
        let error = Hinted::new("the port is taken", "choose another");
        assert_eq!(error.to_string(), "the port is taken; hint: choose another");
        assert_eq!(format!("{error:#}"), "the port is taken\nhint: choose another");
        for text in [format!("{error}"), format!("{error:#}")] {
            assert_eq!(split_hint(&text), ("the port is taken", Some("choose another")));
        }
        assert_eq!(split_hint("the port is taken"), ("the port is taken", None));
    }

    #[test]
    fn a_long_list_counts_the_rest() {
        let lists = [0, 1, 2, 3, 4].map(|length| list(&["a", "b", "c", "d"][..length], 2));
        assert_eq!(lists, ["", "a", "a and b", "a, b and 1 more", "a, b and 2 more"]);
    }

    #[test]
    fn only_an_ipv6_address_gets_quotes_for_the_shell() {
        assert_eq!(for_shell("10.0.0.1:2377".parse().unwrap()), "10.0.0.1:2377");
        assert_eq!(for_shell("[fd00::1]:2377".parse().unwrap()), "'[fd00::1]:2377'");
    }
}
