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
mod merge;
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

use std::fmt;

use conversion::Conversion;
pub use conversion::Environment;
pub use error::StackError;
use networks::Networks;
pub use networks::RESERVED_NETWORKS;

use overlay_api::model::Name;

use overlay_core::services::manifest::{self, COMPOSE_KEY};
use overlay_core::services::yaml::{self, Map, Value};

use crate::{policy_files, variables};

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

/// How many files a stack has at most.
pub const MAX_FILES: usize = 16;

/// The files of a stack.
#[derive(Clone, Copy)]
pub struct Files<'a> {
    /// The contents of the stack files. Later ones override earlier ones.
    pub contents: &'a [&'a [u8]],
    /// The name of the first file without its extension, after which the stack is named if nothing else gives a name.
    pub stem: &'a str,
    /// Reads a file that `env_file` names. Merging needs the names of its variables.
    pub read: &'a dyn Fn(&str) -> Option<Vec<u8>>,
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

/// Merges stack files as `docker stack deploy` does, and converts the result.
///
/// # Errors
/// A file is not YAML, exceeds a limit, has no services, or has a name or port that is not valid. Or there are more than
/// [`MAX_FILES`] files.
pub fn convert_files(files: Files<'_>, deployment: &Deployment) -> Result<Converted, StackError> {
    let mut conversion = Conversion::new(&deployment.environment);
    let mut stack = read(files, &mut conversion)?;
    // Compose ignores it, with a warning.
    stack.shift_remove("version");
    let in_file = stack.shift_remove("name").as_ref().and_then(Value::text).unwrap_or_default();
    if let Some(name) = &deployment.name {
        return convert_stack(name.as_str(), stack, conversion);
    }

    let in_file = conversion.decide_by("name", &in_file);
    let guess = |name: &str, origin: &str| {
        let mut conversion = conversion.clone();
        let what = "If the stack had another name, give --name, or its volumes start empty";
        conversion.remarks.shift_insert(0, format!("name: {name} {origin}. {what}"));
        convert_stack(name, stack.clone(), conversion)
    };
    // A name may also be too long for the services and networks that are named after it.
    [
        (in_file.clone(), "comes from the file"),
        (project_name(&in_file), "comes from the file"),
        (project_name(&deployment.folder), "comes from the file's directory"),
        (project_name(files.stem), "comes from the file's name"),
    ]
    .iter()
    .filter(|(name, _)| name.parse::<Name>().is_ok())
    .find_map(|(name, origin)| guess(name, origin).ok())
    .map_or_else(|| guess("stack", "is the default"), Ok)
}

/// Reads the files, and merges them.
fn read(files: Files<'_>, conversion: &mut Conversion<'_>) -> Result<Map, StackError> {
    if files.contents.len() > MAX_FILES {
        let hint = "leave out the files that this deployment does not need, or merge some by hand";
        return Err(StackError::new(format!("a stack has at most {MAX_FILES} files"), hint));
    }
    let no_services = || StackError::invalid("services", "there is no list of services");
    let mut stack = Map::new();
    for (index, content) in files.contents.iter().enumerate() {
        let mut add = || {
            policy_files::check_stack_file(content)?;
            let Value::Map(mut file) = yaml::read(content)? else { return Err(no_services()) };
            // Such a key has held anchors. Without them, it would pass for a misspelling.
            file.retain(|key, _| key == COMPOSE_KEY || !manifest::resembles_compose_key(key));
            file.iter_mut().for_each(|(key, section)| convert_variables(key, section, conversion));
            merge::add(&mut stack, file, files.read, conversion)
        };
        add().map_err(|error| error.in_file(index))?;
    }
    if stack.contains_key("services") { Ok(stack) } else { Err(no_services()) }
}

fn convert_stack(
    name: &str,
    mut stack: Map,
    mut conversion: Conversion<'_>,
) -> Result<Converted, StackError> {
    name.clone_into(&mut conversion.stack);
    let mut services = take_section(&mut stack, "services");
    let proxies = traefik::convert_proxies(&mut services, &mut conversion);
    let mut networks = Networks::new(take_section(&mut stack, "networks"));
    for (key, service) in &mut services {
        let Value::Map(service) = service else {
            return Err(StackError::invalid(format!("services.{key}"), "the service has no settings"));
        };
        services::convert(key, service, &mut networks, &proxies, &mut conversion)?;
    }
    let mut volumes = take_section(&mut stack, "volumes");
    storage::convert_volumes(&mut volumes, &services, &mut conversion)?;
    let mut sections =
        vec![("services", services), ("networks", networks.into_section()), ("volumes", volumes)];
    for kind in ["configs", "secrets"] {
        let mut files = take_section(&mut stack, kind);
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

/// The name of a Compose project, made as Compose makes it of a folder's name.
fn project_name(name: &str) -> String {
    let name =
        name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c), "");
    name.trim_start_matches(['_', '-']).to_owned()
}

fn take_section(stack: &mut Map, key: &str) -> Map {
    if let Some(Value::Map(section)) = stack.shift_remove(key) { section } else { Map::new() }
}

/// Spells the variables in a section so that Compose reads them as Swarm did.
fn convert_variables(path: &str, section: &mut Value, conversion: &mut Conversion<'_>) {
    section.change_texts(&mut |text| {
        let spelled = variables::for_compose(text);
        if spelled != *text {
            conversion.remark(path, &format!("Swarm read {text} as Compose reads {spelled}"));
        }
        *text = spelled;
        conversion.reveal(path, text, |variable, _, rest| !variable.ends_alike(rest));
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
        writeln!(f, "# Then deploy the stack on all hosts: overlayctl compose up")?;
        writeln!(f, "# If a host fails, only services with the label overlay.spares start elsewhere.\n")?;
        f.write_str(&yaml::write(&self.compose))
    }
}
