//! What all steps of a conversion share: the stack's name, the environment, and what the user is told.

use std::collections::BTreeMap;

use indexmap::IndexSet;

use super::error::StackError;
use super::variables::{self, Part, Variable};
use crate::words::quoted;
use overlay_core::services::yaml::Value;

/// The environment variables with which the stack was deployed.
pub type Environment = BTreeMap<String, String>;

/// No name, port or option is longer after its variables are replaced.
const MAX_RESOLVED_BYTES: usize = 4096;

#[derive(Clone)]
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

    /// Whether the environment has a value for this variable that is not empty.
    pub(super) fn has_value(&self, name: &str) -> bool {
        self.environment.get(name).is_some_and(|value| !value.is_empty())
    }

    /// The text with its variables replaced, or `None` if one has neither a value nor a default.
    pub(super) fn preview(&self, text: &str) -> Option<String> {
        let is_known = |variable| matches!(self.value_of(variable), Ok(Some(_)));
        self.replace(text).ok().filter(|_| variables::used_in(text).all(is_known))
    }

    /// The text that Swarm has seen, in which a variable without a value is empty. What Swarm would refuse stays as it is.
    pub(super) fn expanded(&self, text: &str) -> String {
        self.replace(text).unwrap_or_else(|_| text.to_owned())
    }

    /// Like [`Self::expanded`], for a decision that holds whatever the variables are later.
    pub(super) fn decide_by(&mut self, path: &str, text: &str) -> String {
        let expanded = self.expanded(text);
        self.remark_on_fixed(path, text, &expanded);
        expanded
    }

    /// Replaces those variables that hide something from the conversion. `hides` gets each variable, its value, and the
    /// text after it.
    pub(super) fn reveal(
        &mut self,
        path: &str,
        text: &mut String,
        hides: impl Fn(Variable<'_>, &str, &str) -> bool,
    ) {
        *text = variables::change(text, |variable, rest| {
            let value = self.value_of(variable).ok()?.filter(|value| hides(variable, value, rest))?;
            self.remark_on_fixed(path, &variable.with_default(str::to_owned), &value);
            Some(variables::escaped(&value))
        });
    }

    /// Applies `change` to what a text stands for. The variables stay if it is enough to change their defaults, or the rest.
    pub(super) fn rewrite(&mut self, path: &str, text: &str, change: impl Fn(&str) -> String) -> String {
        let wanted = change(&self.expanded(text));
        let with_defaults = variables::change(text, |it, _| it.default().map(|_| it.with_default(&change)));
        let same = [change(&with_defaults), change(text)].into_iter().find(|it| self.expanded(it) == wanted);
        same.unwrap_or_else(|| {
            self.remark_on_fixed(path, text, &wanted);
            variables::escaped(&wanted)
        })
    }

    /// The text of a setting that Compose cannot evaluate later, such as an option of a command. A setting that is missing
    /// gives an empty text, which Docker treats alike.
    pub(super) fn resolve(&mut self, path: &str, value: Option<&Value>) -> Result<String, StackError> {
        let text = value.and_then(Value::text).unwrap_or_default();
        let resolved = self.replace(&text).map_err(|cause| StackError::invalid(path, cause))?;
        self.remark_on_fixed(path, &text, &resolved);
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

    fn remark_on_fixed(&mut self, path: &str, text: &str, value: &str) {
        if variables::used_in(text).next().is_some() {
            self.remark(path, &format!("{text} is now fixed as {value:?}. For another value, convert again"));
        }
    }

    fn value_of(&self, variable: Variable<'_>) -> Result<Option<String>, String> {
        let value = variable.replacement(self.environment.get(variable.name).map(String::as_str));
        value.map_err(|message| format!("the variable {} is not set: {message}", variable.name))
    }

    fn replace(&self, text: &str) -> Result<String, String> {
        let mut replaced = String::new();
        for (_, part) in variables::parts(text) {
            match part {
                Part::Character(character) => replaced.push(character),
                Part::Variable(variable) => replaced += &self.value_of(variable)?.unwrap_or_default(),
            }
            if replaced.len() > MAX_RESOLVED_BYTES {
                return Err(format!("the value is longer than {MAX_RESOLVED_BYTES} bytes"));
            }
        }
        Ok(replaced)
    }
}
