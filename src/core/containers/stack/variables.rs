//! Variables such as `${PORT:-8080}`, in Swarm's grammar. In the texts of a stack, `$$` stands for `$`.

/// A part of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part<'a> {
    /// One character.
    Character(char),
    Variable(Variable<'a>),
}

/// A variable, as it is written between the braces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Variable<'a> {
    pub(super) name: &'a str,
    /// Empty, or a default or an error message with its operator in front.
    modifier: &'a str,
}

impl<'a> Variable<'a> {
    /// What replaces the variable if it has this value. An error has the message of a required variable.
    pub(super) fn replacement(&self, value: Option<&'a str>) -> Result<Option<&'a str>, &'a str> {
        let (value, modifier) = match self.modifier.strip_prefix(':') {
            Some(modifier) => (value.filter(|value| !value.is_empty()), modifier),
            None => (value, self.modifier),
        };
        match (value, modifier.strip_prefix('?')) {
            (None, Some(message)) => Err(message),
            _ => Ok(value.or(modifier.strip_prefix('-'))),
        }
    }

    /// Compose replaces a variable in the default of another one, and Swarm does not.
    pub(super) fn is_nested(&self) -> bool {
        self.modifier.contains('$')
    }
}

/// Splits a text into its parts, each with its spelling.
pub(super) fn parts(text: &str) -> impl Iterator<Item = (&str, Part<'_>)> {
    let mut rest = text;
    // Without this, a text with many `${A-` and no brace would be searched again for each of them.
    let last_brace = text.rfind('}').map_or(usize::MAX, |at| text.len() - at);
    std::iter::from_fn(move || {
        let first = rest.chars().next()?;
        let (length, part) = match rest.strip_prefix('$') {
            Some(after) if after.starts_with('$') => (2, Part::Character('$')),
            Some(after) if !after.starts_with('{') || rest.len() > last_brace => variable(after)
                .map_or((1, Part::Character('$')), |(length, it)| (length + 1, Part::Variable(it))),
            _ => (first.len_utf8(), Part::Character(first)),
        };
        let spelling;
        (spelling, rest) = rest.split_at(length);
        Some((spelling, part))
    })
}

/// Reads the variable that follows a `$`, and returns its length.
fn variable(text: &str) -> Option<(usize, Variable<'_>)> {
    let inner = text.strip_prefix('{').unwrap_or(text);
    let (name, rest) = inner.split_at(inner.find(|c| !is_in_name(c)).unwrap_or(inner.len()));
    let has_modifier = rest.strip_prefix(':').unwrap_or(rest).starts_with(['-', '?']);
    if !is_name(name) {
        return None;
    }
    // Swarm reads a modifier also without braces: `$A-b` is `${A-b}`.
    let modifier = if has_modifier { rest.split('}').next()? } else { "" };
    let length = name.len() + modifier.len();
    let variable = Variable { name, modifier };
    if inner.len() == text.len() {
        Some((length, variable))
    } else {
        inner[length..].starts_with('}').then_some((length + 2, variable))
    }
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Whether a variable can have this name.
pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit()) && text.chars().all(is_in_name)
}

/// The variables in a text.
pub(super) fn used_in(text: &str) -> impl Iterator<Item = Variable<'_>> {
    parts(text).filter_map(|(_, part)| if let Part::Variable(it) = part { Some(it) } else { None })
}

/// Splits a text at each `separator` that is outside of variables.
pub(super) fn split(text: &str, separator: char) -> Vec<&str> {
    let (mut pieces, mut start, mut end) = (Vec::new(), 0, 0);
    for (spelling, part) in parts(text) {
        if part == Part::Character(separator) {
            pieces.push(&text[start..end]);
            start = end + spelling.len();
        }
        end += spelling.len();
    }
    pieces.push(&text[start..]);
    pieces
}

/// Spells a text so that nothing in it is replaced.
pub(super) fn escaped(text: &str) -> String {
    text.replace('$', "$$")
}

/// Puts braces around variables that have a modifier, as Compose needs them there.
pub(super) fn with_braces(text: &str) -> String {
    let spell = |(spelling, part): (&str, Part<'_>)| match part {
        Part::Variable(Variable { name, modifier }) if !modifier.is_empty() => {
            format!("${{{name}{modifier}}}")
        }
        _ => spelling.to_owned(),
    };
    parts(text).map(spell).collect()
}
