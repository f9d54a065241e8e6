//! `command` and `entrypoint`. Both Swarm and Compose split a text into words, but by other rules: Compose ends it at
//! `;`, `&`, `|`, `<` and `>`, and only Swarm knows comments.

use std::mem::take;

use super::variables::{self, Part};
use crate::services::yaml::Value;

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
            (Part::Variable(variable), _) => {
                let braced = if spelling.ends_with('}') {
                    spelling.to_owned()
                } else {
                    format!("${{{}}}", variable.name)
                };
                (braced.clone(), quote.map_or(braced.clone(), |quote| format!("{quote}{braced}{quote}")))
            }
            (Part::Character(c), _) if c.is_whitespace() || "'\"".contains(c) || DISPUTED.contains(&c) => {
                (spelling.to_owned(), format!("\\{c}"))
            }
            _ => (spelling.to_owned(), spelling.to_owned()),
        };
        self.in_list += &in_list;
        self.in_text += &in_text;
    }
}

fn split(text: &str) -> Words {
    let mut words = Vec::new();
    let (mut word, mut quote, mut is_split_later) = (None::<Word>, None, false);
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
    let spell = |word: Word| match is_split_later {
        false => word.in_list,
        true if word.in_text.is_empty() => "''".to_owned(),
        true => word.in_text,
    };
    Words { words: words.into_iter().chain(word).map(spell).collect(), is_split_later }
}
