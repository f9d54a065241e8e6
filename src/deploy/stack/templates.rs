//! Templates such as `{{.Node.Hostname}}`, which Swarm replaces in the host name, the environment and the mounts of each
//! task. What is the same for all tasks is written out, and the rest becomes a variable of Compose.

use super::conversion::Conversion;
use overlay_core::services::yaml::Value;

/// Where a template is used.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    /// The name that Swarm gave to the service, if there is only one.
    pub(super) service: Option<&'a str>,
    /// In a mount, a variable that is not set would lead to other data. Compose must refuse to start then.
    pub(super) is_mount: bool,
}

pub(super) fn convert(path: &str, value: &mut Value, place: Place<'_>, conversion: &mut Conversion<'_>) {
    value.change_texts(&mut |text| {
        let mut converted = String::new();
        let mut rest = text.as_str();
        while let Some((before, after)) = rest.split_once("{{")
            && let Some((field, after)) = after.split_once("}}")
        {
            converted += before;
            converted += &replacement(path, field, place, conversion);
            rest = after;
        }
        *text = converted + rest;
    });
}

fn replacement(path: &str, field: &str, place: Place<'_>, conversion: &mut Conversion<'_>) -> String {
    let mut variable = |name: &str, advice: &str| {
        conversion.remark(path, &format!("{{{{{}}}}} is now the variable {name}: {advice}", field.trim()));
        match name {
            "TASK_SLOT" => format!("${{{name}:-1}}"),
            _ if place.is_mount => format!("${{{name}:?}}"),
            _ => format!("${{{name}}}"),
        }
    };
    let slot = "give each copy of the service a number of its own; the default is 1";
    match (field.trim(), place.service) {
        (".Service.Name", Some(service)) => service.to_owned(),
        (".Task.Name", Some(service)) => format!("{service}.{}", variable("TASK_SLOT", slot)),
        (".Task.Slot", _) => variable("TASK_SLOT", slot),
        (".Node.Hostname", _) => variable("HOSTNAME", "run `export HOSTNAME=$(hostname)` before Compose"),
        (".Node.ID", _) => variable("NODE_ID", "set it on each host"),
        (".Node.Platform.Architecture", _) => variable("NODE_ARCHITECTURE", "set it on each host"),
        (".Task.ID", _) => variable("TASK_ID", "set it on each host"),
        (".Service.ID", _) => variable("SERVICE_ID", "set it on each host"),
        (".Node.Platform.OS", _) => "linux".to_owned(),
        ("index .Service.Labels \"com.docker.stack.namespace\"", _) => conversion.stack.clone(),
        _ => {
            conversion.remark(path, "Compose does not replace the {{…}} that is left here: write its value");
            format!("{{{{{field}}}}}")
        }
    }
}
