//! Converts a stack file of Docker Swarm into a Compose file that does the same with Overlay's networks.
//!
//! The formats are almost the same, but their meaning is not: Swarm ignores settings that Compose follows, and reads
//! others by other rules. What `docker stack deploy` did decides. Where Compose cannot do the same, a remark says so.
//!
//! Variables stay in the file, for Compose. Only those that the conversion itself depends on are replaced.

mod command;
mod conversion;
mod deploy;
mod error;
mod network_options;
mod networks;
mod pairs;
mod ports;
mod services;
mod storage;
mod templates;
#[cfg(test)]
mod tests;
mod traefik;
mod variables;

use std::fmt;

use conversion::Conversion;
pub use conversion::Environment;
pub use error::StackError;
use networks::Networks;
pub use networks::RESERVED_NETWORKS;

use overlay_api::model::Name;

use crate::services::yaml::{self, Map, Value};

/// What `docker stack deploy` knew besides the file.
#[derive(Debug, Default)]
pub struct Deployment {
    /// The stack's name. Without it, the file's `name` or else `folder` is taken.
    pub name: Option<Name>,
    /// The name of the folder that the file is in.
    pub folder: String,
    /// The values of the file's variables.
    pub environment: Environment,
}

/// The result of a conversion. `Display` prints the Compose file, with comments that say what else to do.
#[derive(Debug)]
pub struct Converted {
    /// The stack's name.
    pub name: String,
    /// The commands that create networks and services in Overlay.
    pub commands: Vec<String>,
    /// The settings that the Compose file lacks, or that work differently: where each one is, and what to do about it.
    pub remarks: Vec<String>,
    compose: Map,
}

/// Converts the content of a stack file.
///
/// # Errors
/// The file is not YAML, exceeds a limit, has no services, or has a name or port that is not valid.
pub fn convert(file: &[u8], deployment: &Deployment) -> Result<Converted, StackError> {
    let mut stack = match yaml::read(file)? {
        Value::Map(stack) if matches!(stack.get("services"), Some(Value::Map(_))) => stack,
        _ => return Err(StackError::invalid("services", "there is no list of services")),
    };
    let mut conversion = Conversion::new(&deployment.environment);
    conversion.stack = stack_name(stack.shift_remove("name").as_ref(), deployment, &mut conversion)?;
    // Compose ignores it, with a warning.
    stack.shift_remove("version");
    for (key, section) in &mut stack {
        convert_variables(key, section, &mut conversion);
    }

    let mut services = take_section(&mut stack, "services")?;
    let mut networks = Networks::new(take_section(&mut stack, "networks")?);
    for (key, service) in &mut services {
        let Value::Map(service) = service else {
            return Err(StackError::invalid(format!("services.{key}"), "the service has no settings"));
        };
        services::convert(key, service, &mut networks, &mut conversion)?;
    }
    let mut volumes = take_section(&mut stack, "volumes")?;
    storage::convert_volumes(&mut volumes, &services, &mut conversion)?;
    let mut sections =
        vec![("services", services), ("networks", networks.into_section()), ("volumes", volumes)];
    for kind in ["configs", "secrets"] {
        let mut files = take_section(&mut stack, kind)?;
        storage::convert_files(kind, &mut files, &mut conversion)?;
        sections.push((kind, files));
    }

    let mut compose = Map::from([("name".to_owned(), project_name(&conversion.stack).into())]);
    sections.retain(|(key, section)| *key == "services" || !section.is_empty());
    compose.extend(sections.into_iter().map(|(key, section)| (key.to_owned(), Value::Map(section))));
    compose.extend(stack);
    let Conversion { stack: name, commands, remarks, .. } = conversion;
    Ok(Converted { name, commands: Vec::from_iter(commands), remarks: Vec::from_iter(remarks), compose })
}

fn stack_name(
    in_file: Option<&Value>,
    deployment: &Deployment,
    conversion: &mut Conversion<'_>,
) -> Result<String, StackError> {
    if let Some(name) = &deployment.name {
        return Ok(name.to_string());
    }
    let (name, source) = match conversion.resolve("name", in_file)? {
        name if name.is_empty() => (project_name(&deployment.folder), "the file's folder"),
        name => (name, "the file"),
    };
    name.parse::<Name>().map_err(|error| {
        let hint = "give the name that the stack had in Swarm, with --name";
        StackError::new(format!("the stack cannot take its name from {source}: {error}"), hint)
    })?;
    let what = format!(
        "{name} comes from {source}. If the stack had another name, give --name, or its volumes start empty"
    );
    conversion.remark("name", &what);
    Ok(name)
}

/// The name of a Compose project, made as Compose makes it of a folder's name.
fn project_name(name: &str) -> String {
    let name =
        name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c), "");
    name.trim_start_matches(['_', '-']).to_owned()
}

fn take_section(stack: &mut Map, key: &str) -> Result<Map, StackError> {
    match stack.shift_remove(key) {
        None | Some(Value::Null) => Ok(Map::new()),
        Some(Value::Map(section)) => Ok(section),
        Some(_) => Err(StackError::invalid(key, "expected a mapping of names to settings")),
    }
}

/// Spells the variables in a section so that Compose reads them as Swarm did.
fn convert_variables(path: &str, section: &mut Value, conversion: &mut Conversion<'_>) {
    section.change_texts(&mut |text| {
        let braced = variables::with_braces(text);
        if let Some(variable) = variables::used_in(text).find(variables::Variable::is_nested) {
            conversion
                .remark(path, &format!("Compose replaces the $ after {}, and Swarm did not", variable.name));
        } else if braced != *text {
            conversion.remark(path, &format!("Swarm read {text} as {braced}"));
        }
        *text = braced;
    });
}

impl fmt::Display for Converted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut comment = |title: &str, lines: &[String]| {
            if lines.is_empty() {
                return Ok(());
            }
            writeln!(f, "# {title}\n#")?;
            // A line break in a text of the file would end the comment.
            lines
                .iter()
                .try_for_each(|line| writeln!(f, "#   {}", line.replace(|c| !yaml::is_printable(c), " ")))?;
            writeln!(f, "#")
        };
        comment("Run these commands once, on a manager of Overlay:", &self.commands)?;
        comment("These settings work differently without Swarm:", &self.remarks)?;
        writeln!(
            f,
            "# Then start on each host the services that it shall have: docker compose up --detach SERVICE...\n"
        )?;
        f.write_str(&yaml::write(&self.compose))
    }
}
