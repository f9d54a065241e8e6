//! Reads one file, and checks what can be told from it alone.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use overlay_api::text::Hinted;
use overlay_core::services::manifest::{self, COMPOSE_KEY};
use overlay_core::services::yaml::{self, Document, Lines, Value};
use overlay_core::text::decode_lossy;

use crate::variables::{self, Variable};

pub(super) type Environment = BTreeMap<String, String>;

/// A policy, or the part of it that one file has.
pub(super) struct WrittenPolicy<'a> {
    file: &'a str,
    pub(super) name: &'a str,
    pub(super) value: &'a Value,
    pub(super) lines: &'a Lines,
    /// Whether a tag on it or around it takes away what earlier files have.
    pub(super) replaces: bool,
}

impl WrittenPolicy<'_> {
    pub(super) fn error(&self, cause: &str, hint: &str) -> Hinted {
        let place = format!("line {}: {COMPOSE_KEY}.{}", self.lines.of(&[]), self.name.escape_debug());
        let file = if self.file.is_empty() { String::new() } else { format!("{}: ", self.file) };
        Hinted::new(format!("{file}{place}: {cause}"), hint)
    }
}

pub(super) fn policies<'a>(
    file: &'a str,
    (document, lines): &'a Document,
) -> impl Iterator<Item = WrittenPolicy<'a>> {
    let keys = manifest::embedded_section(document);
    let section = keys.iter().try_fold(document, |value, key| value.get(key));
    let is_tagged = lines.below(COMPOSE_KEY).tag.is_some();
    let around = keys.iter().fold(lines, |lines, key| lines.below(key));
    section.into_iter().flat_map(Value::entries).map(move |(name, value)| {
        let lines = around.below(name);
        WrittenPolicy {
            file,
            name,
            value,
            lines,
            replaces: is_tagged || around.tag.is_some() || lines.tag.is_some(),
        }
    })
}

/// Reads files with the variables of their project.
pub(super) struct FileReader<'a> {
    ask: &'a dyn Fn() -> Option<Environment>,
    environment: OnceCell<Option<Environment>>,
}

impl<'a> FileReader<'a> {
    pub(super) const fn new(ask: &'a dyn Fn() -> Option<Environment>) -> Self {
        Self { ask, environment: OnceCell::new() }
    }

    /// Reads a file, and checks how its policies are written.
    pub(super) fn read(&self, file: &str, content: &[u8]) -> Result<Vec<Document>, Hinted> {
        let documents = match yaml::read_documents(content) {
            Ok(documents) => documents,
            // Whether a file without policies is valid is not decided here. But if Compose reads it, its ports and the files
            // that it names must not go unchecked.
            Err(error) if !error.docker_may_read && !decode_lossy(content).contains("x-overlay") => {
                return Ok(Vec::new());
            }
            Err(error) => {
                let cause = if file.is_empty() { error.cause } else { format!("{file}: {}", error.cause) };
                return Err(Hinted::new(cause, error.hint.unwrap_or("the file must be YAML")));
            }
        };
        let mut replaced = documents.clone();
        for (document, _) in &mut replaced {
            if let Value::Map(top) = document
                && let Some(section) = top.get_mut(COMPOSE_KEY)
            {
                section.change_texts(&mut |text| *text = self.replaced(text));
            }
        }
        manifest::check_embedded(file, &replaced)
            .map_err(|error| Hinted::new(error.error, error.hint.unwrap_or_default()))?;
        Ok(documents)
    }

    fn environment(&self) -> Option<&Environment> {
        self.environment.get_or_init(self.ask).as_ref()
    }

    fn value_of(&self, variable: Variable<'_>) -> Option<String> {
        let value = self.environment().and_then(|all| all.get(variable.name));
        variable.replacement(value.map(String::as_str)).ok().flatten()
    }

    /// A variable whose value is not known stands for its name.
    pub(super) fn replaced(&self, text: &str) -> String {
        variables::change(text, |it, _| Some(self.value_of(it).unwrap_or_else(|| it.name.to_owned())))
    }

    /// A variable whose value is not known is empty.
    pub(super) fn expanded(&self, text: &str) -> String {
        variables::change(text, |variable, _| Some(self.value_of(variable).unwrap_or_default()))
    }

    /// `service=api $PORTS` would allow all ports.
    pub(super) fn check_variables(&self, policy: &WrittenPolicy<'_>) -> Result<(), Hinted> {
        let is_empty = |variable: &Variable<'_>| {
            variable.default().is_none()
                && self.environment().is_some()
                && self.value_of(*variable).is_none_or(|it| it.trim().is_empty())
        };
        let mut found = None;
        for (_, value) in policy.value.entries().filter(|(key, _)| *key != "labels") {
            value.clone().change_texts(&mut |text| {
                found = found
                    .take()
                    .or_else(|| variables::used_in(text).find(is_empty).map(|it| it.name.to_owned()));
            });
        }
        let Some(name) = found else { return Ok(()) };
        let hint = format!("set it, or write \"${{{name}:-}}\" if it may be empty");
        Err(policy.error(&format!("the variable {name} has no value"), &hint))
    }
}
