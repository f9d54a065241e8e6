//! What all steps of a conversion share: the stack's name, the environment, and what the user is told.

use std::collections::BTreeMap;

use indexmap::IndexSet;

use super::error::StackError;
use super::variables::{self, Part};
use crate::services::yaml::Value;

/// The environment variables with which the stack was deployed.
pub type Environment = BTreeMap<String, String>;

/// No name, port or option is longer after its variables are replaced.
const MAX_RESOLVED_BYTES: usize = 4096;

pub(super) struct Conversion<'a> {
    pub(super) stack: String,
    environment: &'a Environment,
    pub(super) commands: IndexSet<String>,
    pub(super) remarks: IndexSet<String>,
}

impl<'a> Conversion<'a> {
    pub(super) fn new(environment: &'a Environment) -> Self {
        Self { stack: String::new(), environment, commands: IndexSet::new(), remarks: IndexSet::new() }
    }

    /// The name that Swarm gives to a service, network or volume of the stack.
    pub(super) fn scoped(&self, key: &str) -> String {
        format!("{}_{key}", self.stack)
    }

    /// Tells the user about the setting at `path`.
    pub(super) fn remark(&mut self, path: &str, what: &str) {
        self.remarks.insert(format!("{path}: {what}"));
    }

    /// Adds a command of `overlayctl`.
    pub(super) fn command(&mut self, words: &[String]) {
        let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
        self.commands.insert(format!("overlayctl {}", words.join(" ")));
    }

    /// The text with its variables replaced, or `None` if one has neither a value nor a default.
    pub(super) fn preview(&self, text: &str) -> Option<String> {
        let has_value = |variable: variables::Variable<'_>| {
            matches!(
                variable.replacement(self.environment.get(variable.name).map(String::as_str)),
                Ok(Some(_))
            )
        };
        self.replace(text).ok().filter(|_| variables::used_in(text).all(has_value))
    }

    /// The text of a setting that Compose cannot evaluate later, such as an option of a command. A setting that is missing
    /// gives an empty text, which Docker treats alike.
    pub(super) fn resolve(&mut self, path: &str, value: Option<&Value>) -> Result<String, StackError> {
        let text = value.and_then(Value::text).unwrap_or_default();
        let resolved = self.replace(&text).map_err(|cause| StackError::invalid(path, cause))?;
        if variables::used_in(&text).next().is_some() {
            self.remark(
                path,
                &format!("{text} is now fixed as {resolved:?}. For another value, convert again"),
            );
        }
        Ok(resolved)
    }

    /// Like [`Self::resolve`], for a truth value.
    pub(super) fn resolve_flag(&mut self, path: &str, value: Option<&Value>) -> Result<bool, StackError> {
        let Some(written) = value else { return Ok(false) };
        match self.resolve(path, value)?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(true),
            "false" | "no" | "n" | "off" => Ok(false),
            _ => {
                let cause = format!("{:?} is neither true nor false", written.text().unwrap_or_default());
                Err(StackError::invalid(path, cause))
            }
        }
    }

    fn replace(&self, text: &str) -> Result<String, String> {
        let mut replaced = String::new();
        for (_, part) in variables::parts(text) {
            match part {
                Part::Character(character) => replaced.push(character),
                Part::Variable(variable) => {
                    let value = variable.replacement(self.environment.get(variable.name).map(String::as_str));
                    let required = |message| format!("the variable {} is not set: {message}", variable.name);
                    replaced += value.map_err(required)?.unwrap_or_default();
                }
            }
            if replaced.len() > MAX_RESOLVED_BYTES {
                return Err(format!("the value is longer than {MAX_RESOLVED_BYTES} bytes"));
            }
        }
        Ok(replaced)
    }
}

/// Writes a word of a command so that a shell does not change it.
fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,@%+".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
