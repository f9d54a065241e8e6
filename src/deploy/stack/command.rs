//! `command` and `entrypoint`. Both Swarm and Compose split a text into words, but by other rules: Compose ends it at
//! `;`, `&`, `|`, `<` and `>`, and only Swarm knows comments.

use std::mem::take;

use super::conversion::Conversion;
use super::variables::{self, Part, Variable};
use overlay_core::services::yaml::Value;

/// The characters that Swarm and Compose treat differently.
const DISPUTED: [char; 10] = [';', '&', '|', '<', '>', '(', ')', '`', '#', '\\'];

/// The words of a command, as Swarm has split them.
pub(super) struct Words {
    pub(super) words: Vec<String>,
    /// A variable outside of quotes may stand for several words. Then only Compose can split the command, and the words
    /// are spelled for it.
    is_split_later: bool,
}

/// Spells a command so that Compose finds the same words in it.
pub(super) fn convert(command: &mut Value) {
    if matches!(command, Value::Text(text) if text.contains(DISPUTED)) {
        *command = Words::of(command).into_value();
    }
}

impl Words {
    pub(super) fn of(command: &Value) -> Self {
        match command {
            Value::Text(text) => split(text),
            list => {
                Self { words: list.items().iter().filter_map(Value::text).collect(), is_split_later: false }
            }
        }
    }

    /// Whether Swarm has found no words in a command. A variable without a value or a default may still bring some.
    pub(super) fn is_empty(path: &str, command: &Value, conversion: &mut Conversion<'_>) -> bool {
        let Value::Text(text) = command else { return command.items().is_empty() };
        let is_empty =
            conversion.preview(text).is_some_and(|text| split(&variables::escaped(&text)).words.is_empty());
        if is_empty {
            conversion.decide_by(path, text);
        }
        is_empty
    }

    pub(super) fn into_value(self) -> Value {
        if self.is_split_later {
            self.words.join(" ").into()
        } else {
            Value::List(self.words.into_iter().map(Value::from).collect())
        }
    }
}

/// A word in both spellings.
#[derive(Default)]
struct Word {
    in_list: String,
    in_text: String,
}

impl Word {
    fn push(&mut self, spelling: &str, part: Part<'_>, quote: Option<char>) {
        let (in_list, in_text) = match (part, quote) {
            // With braces, the variable ends here even if the next character lost its quotes.
            (Part::Variable(variable), None) => (String::new(), without_quotes(variable)),
            (Part::Variable(variable), Some(quote)) => {
                let unquoted = |default: &str| split(&format!("{quote}{default}{quote}")).words.join(" ");
                (
                    variable.with_default(unquoted),
                    format!("{quote}{}{quote}", variable.with_default(str::to_owned)),
                )
            }
            (Part::Character(c), _) if c.is_whitespace() || "'\"".contains(c) || DISPUTED.contains(&c) => {
                (spelling.to_owned(), format!("\\{c}"))
            }
            _ => (spelling.to_owned(), spelling.to_owned()),
        };
        self.in_list += &in_list;
        self.in_text += &in_text;
    }

    fn into_text(self) -> String {
        if self.in_text.is_empty() { "''".to_owned() } else { self.in_text }
    }
}

/// Spells a variable outside of quotes, whose default is a part of the command like any other.
fn without_quotes(variable: Variable<'_>) -> String {
    variable.with_default(|default| {
        // The dots stand for the text around the variable, so that spaces at the ends of the default are not lost.
        let spelled =
            words(&format!(".{default}.")).0.into_iter().map(Word::into_text).collect::<Vec<_>>().join(" ");
        let spelled = spelled.strip_prefix('.').unwrap_or(&spelled);
        spelled.strip_suffix('.').unwrap_or(spelled).to_owned()
    })
}

fn split(text: &str) -> Words {
    let (words, is_split_later) = words(text);
    let spell = |word: Word| if is_split_later { word.into_text() } else { word.in_list };
    Words { words: words.into_iter().map(spell).collect(), is_split_later }
}

/// Returns the words, and whether a variable is outside of quotes.
fn words(text: &str) -> (Vec<Word>, bool) {
    let mut words = Vec::new();
    let mut word = None::<Word>;
    let mut quote = None;
    let mut is_split_later = false;
    let mut parts = variables::parts(text);
    while let Some((spelling, part)) = parts.next() {
        match (part, quote) {
            (Part::Character(' ' | '\t' | '\r' | '\n'), None) => words.extend(take(&mut word)),
            (Part::Character('#'), None) if word.is_none() => {
                parts.find(|(_, part)| *part == Part::Character('\n'));
            }
            (Part::Character(opening @ ('\'' | '"')), None) => {
                quote = Some(opening);
                word.get_or_insert_default();
            }
            (Part::Character(closing), Some(opening)) if closing == opening => quote = None,
            (Part::Character('\\'), None | Some('"')) => {
                if let Some((spelling, part)) = parts.next() {
                    word.get_or_insert_default().push(spelling, part, quote);
                }
            }
            _ => {
                is_split_later |= quote.is_none() && matches!(part, Part::Variable(_));
                word.get_or_insert_default().push(spelling, part, quote);
            }
        }
    }
    words.extend(word);
    (words, is_split_later)
}
