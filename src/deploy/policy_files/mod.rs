//! Checks the policies and ports in Compose files and stack files as they are written.
//!
//! Compose drops the policies of a file that another one includes or extends, appends the rules of a later file, and puts
//! nothing in place of a variable without a value. Its output shows none of that.

mod links;
mod merged;
mod ports;
#[cfg(test)]
mod tests;
mod written;

use std::path::Path;

use overlay_api::text::Hinted;

use self::links::{Link, Links};
use self::merged::Merged;
use self::written::{Environment, FileReader, WrittenPolicy, policies};

/// The maximum number of included and extended files that are searched. That also ends a circle of them.
const MAX_LINKED_FILES: usize = 1000;

/// What a project's files may refer to.
#[derive(Clone, Copy)]
pub struct Surroundings<'a> {
    /// The folder from which relative paths start.
    pub folder: &'a Path,
    /// Reads a file.
    pub read: &'a dyn Fn(&Path) -> Option<Vec<u8>>,
    /// Asks for the variables. That takes time, so it happens only if a policy, a port or a path has one.
    pub environment: &'a dyn Fn() -> Option<Environment>,
    /// Asks for what `docker compose config` prints. That happens only if a port seems to lack a value.
    pub config: &'a dyn Fn() -> Option<serde_json::Value>,
}

/// Checks the files of a project, each with its name, in the order in which Compose merges them. Returns warnings.
///
/// # Errors
/// The first mistake, with its file and line.
pub fn check_project(
    files: &[(String, Vec<u8>)],
    surroundings: Surroundings<'_>,
) -> Result<Vec<String>, Hinted> {
    let reader = FileReader::new(surroundings.environment);
    let mut merged = Merged::default();
    let mut links = Links::new(&reader);
    for (name, content) in files {
        for document in reader.read(name, content)? {
            for policy in policies(name, &document) {
                reader.check_variables(&policy)?;
                merged.add(&policy)?;
            }
            ports::check(name, &document, &reader, surroundings.config)?;
            links.follow_includes(&document.0, surroundings.folder);
            links.follow_extends(&document.0, surroundings.folder);
        }
    }
    let mut warnings = Vec::new();
    for _ in 0..MAX_LINKED_FILES {
        let Some(link) = links.pop() else { return Ok(warnings) };
        let file = link.path.display().to_string();
        // Compose reports a file that is missing, and fetches one that is in a registry.
        let Some(content) = (surroundings.read)(&link.path) else {
            warnings.extend(
                link.is_guessed.then(|| format!("cannot find {file} to check that it has no policies")),
            );
            continue;
        };
        for document in reader.read(&file, &content)? {
            policies(&file, &document).try_for_each(|policy| check_repeated(&policy, &link, &merged))?;
            ports::check(&file, &document, &reader, surroundings.config)?;
            links.follow_extends(&document.0, &link.folder);
            if link.is_included {
                links.follow_includes(&document.0, &link.folder);
            }
        }
    }
    warnings.push(format!("only {MAX_LINKED_FILES} included files were searched for policies"));
    Ok(warnings)
}

/// A linked file may also be deployed by itself, so it may have policies that the project has too. Those of an extended file
/// may have to name other services.
fn check_repeated(policy: &WrittenPolicy<'_>, link: &Link, merged: &Merged) -> Result<(), Hinted> {
    if merged.parts(policy.name).iter().any(|part| !link.is_included || part == policy.value) {
        return Ok(());
    }
    let how = if link.is_included { "`include`" } else { "`extends`" };
    Err(policy.error(
        &format!("Compose drops the policies of a file that {how} names"),
        "move or copy the policy to the project's own file, or to a file that you add with -f",
    ))
}

/// Checks a stack file, whose variables stay in it.
pub(crate) fn check_stack_file(content: &[u8]) -> Result<(), Hinted> {
    let documents = FileReader::new(&|| None).read("", content)?;
    match documents.iter().skip(1).flat_map(|document| policies("", document)).next() {
        Some(policy) => {
            Err(policy.error("Swarm reads only a file's first document", "move the policy there"))
        }
        None => Ok(()),
    }
}
