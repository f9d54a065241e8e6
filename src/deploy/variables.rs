//! Variables such as `${PORT:-8080}`, in Swarm's grammar. In the texts of a stack, `$$` stands for `$`. After
//! [`for_compose`], that also holds in defaults.

/// A part of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part<'a> {
    /// One character.
    Character(char),
    Variable(Variable<'a>),
}

/// A variable, as it is written between the braces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Variable<'a> {
    pub(crate) name: &'a str,
    /// Empty, or a default or an error message with its operator in front.
    modifier: &'a str,
}

impl<'a> Variable<'a> {
    /// What replaces the variable if it has this value. An error has the message of a required variable.
    pub(crate) fn replacement(&self, value: Option<&str>) -> Result<Option<String>, &'a str> {
        let (value, modifier) = match self.modifier.strip_prefix(':') {
            Some(modifier) => (value.filter(|value| !value.is_empty()), modifier),
            None => (value, self.modifier),
        };
        match (value, modifier.strip_prefix('?')) {
            (None, Some(message)) => Err(message),
            _ => Ok(value.map(str::to_owned).or_else(|| Some(self.default()?.replace("$$", "$")))),
        }
    }

    /// The default, as it is spelled.
    pub(crate) fn default(&self) -> Option<&'a str> {
        self.modifier.strip_prefix(':').unwrap_or(self.modifier).strip_prefix('-')
    }

    /// Spells the variable with braces, and with another default if it has one.
    pub(crate) fn with_default(&self, change: impl FnOnce(&str) -> String) -> String {
        let default = self.default();
        let operator = &self.modifier[..self.modifier.len() - default.map_or(0, str::len)];
        format!("${{{}{operator}{}}}", self.name, default.map(change).unwrap_or_default())
    }

    /// Whether Compose finds the variable's end, if `rest` follows it. Swarm ends a default at its first `}`, and Compose
    /// counts the braces.
    pub(crate) fn ends_alike(&self, rest: &str) -> bool {
        rest.starts_with(&"}".repeat(self.modifier.matches('{').count()))
    }
}

/// Splits a text into its parts, each with its spelling.
pub(crate) fn parts(text: &str) -> impl Iterator<Item = (&str, Part<'_>)> {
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
pub(crate) fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit()) && text.chars().all(is_in_name)
}

/// The variables in a text.
pub(crate) fn used_in(text: &str) -> impl Iterator<Item = Variable<'_>> {
    parts(text).filter_map(|(_, part)| if let Part::Variable(it) = part { Some(it) } else { None })
}

/// Splits a text at each `separator` that is outside of variables.
pub(crate) fn split(text: &str, separator: char) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut start = 0;
    let mut end = 0;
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
pub(crate) fn escaped(text: &str) -> String {
    text.replace('$', "$$")
}

/// Replaces each variable for which `change` returns a text. It also gets what follows the variable.
pub(crate) fn change(text: &str, mut change: impl FnMut(Variable<'_>, &str) -> Option<String>) -> String {
    let mut changed = String::new();
    let mut rest = text;
    for (spelling, part) in parts(text) {
        rest = &rest[spelling.len()..];
        let other = if let Part::Variable(variable) = part { change(variable, rest) } else { None };
        changed += other.as_deref().unwrap_or(spelling);
    }
    changed
}

/// Compose needs braces around a variable that has a modifier. It also replaces a `$` in a default, which Swarm does not.
pub(crate) fn for_compose(text: &str) -> String {
    change(text, |variable, _| (!variable.modifier.is_empty()).then(|| variable.with_default(escaped)))
}
