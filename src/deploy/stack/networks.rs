//! Networks: Swarm's overlay networks become Overlay's, under the same names. Those of other drivers stay on their host.

use indexmap::IndexMap;
use overlay_api::model::Name;

use super::conversion::Conversion;
use super::error::StackError;
use super::{network_options, storage, variables};
use overlay_core::services::yaml::{Map, Value, map};

/// The names that Docker keeps for itself. It creates no network with one of them.
pub const RESERVED_NETWORKS: [&str; 4] = ["bridge", "default", "host", "none"];

/// The key of the network of services that name none.
const DEFAULT: &str = "default";

/// The key of a network for services that publish ports, but have only internal networks.
const INGRESS: &str = "overlay-ingress";

enum Network {
    Overlay {
        name: Name,
        is_internal: bool,
    },
    /// One of [`RESERVED_NETWORKS`]. Compose reaches it by `network_mode`.
    Reserved(String),
    /// A network of another driver, with its settings.
    Local(Map),
}

/// The networks of a stack. As in Swarm, only those that a service uses come into being.
pub(super) struct Networks {
    definitions: Map,
    used: IndexMap<String, Network>,
}

impl Networks {
    pub(super) fn new(definitions: Map) -> Self {
        Self { definitions, used: IndexMap::new() }
    }

    /// Converts the setting `networks` of a service. Returns the keys of its networks in Overlay.
    pub(super) fn attach(
        &mut self,
        path: &str,
        service: &mut Map,
        conversion: &mut Conversion<'_>,
    ) -> Result<Vec<String>, StackError> {
        let path = format!("{path}.networks");
        let mut attachments = attachments(&path, service.get("networks"), conversion)?;
        let mut mode = None;
        for key in attachments.keys() {
            if let Network::Reserved(name) = self.provide(&path, key, conversion)? {
                mode = Some(name.clone());
            }
        }
        attachments.retain(|key, _| !matches!(self.used.get(key), Some(Network::Reserved(_))));
        let in_overlay = attachments.keys().filter(|key| self.name(key).is_some()).cloned().collect();
        match mode {
            Some(mode) if attachments.is_empty() => {
                service.shift_remove("networks");
                service.insert("network_mode".to_owned(), mode.into());
                return Ok(in_overlay);
            }
            Some(mode) => {
                conversion.remark(&path, &format!("Compose cannot combine {mode} with other networks"));
            }
            None => {}
        }
        let setting = if attachments.values().all(|settings| *settings == Value::Null) {
            Value::List(attachments.into_keys().map(Value::from).collect())
        } else {
            Value::Map(attachments)
        };
        service.insert("networks".to_owned(), setting);
        Ok(in_overlay)
    }

    /// An internal network carries no replies to outside clients. In Swarm, they left through the ingress network; a
    /// service that has only internal networks gets one in its place.
    pub(super) fn attach_ingress(
        &mut self,
        path: &str,
        service: &mut Map,
        keys: &mut Vec<String>,
        conversion: &mut Conversion<'_>,
    ) -> Result<(), StackError> {
        if !keys
            .iter()
            .all(|key| matches!(self.used.get(key), Some(Network::Overlay { is_internal: true, .. })))
        {
            return Ok(());
        }
        self.provide(path, INGRESS, conversion)?;
        match service.get_mut("networks") {
            Some(Value::List(list)) => list.push(INGRESS.into()),
            Some(Value::Map(map)) => drop(map.insert(INGRESS.to_owned(), Value::Null)),
            _ => {}
        }
        keys.push(INGRESS.to_owned());
        let what = format!(
            "published ports need a network that is not internal, so the service is also in {INGRESS}"
        );
        conversion.remark(&format!("{path}.networks"), &what);
        Ok(())
    }

    /// The name in Overlay of the network with this key.
    pub(super) fn name(&self, key: &str) -> Option<&Name> {
        match self.used.get(key)? {
            Network::Overlay { name, .. } => Some(name),
            _ => None,
        }
    }

    /// The section `networks` of the Compose file.
    pub(super) fn into_section(self) -> Map {
        let definition = |(key, network)| match network {
            Network::Overlay { name, .. } => {
                Some((key, map([("name", name.as_str().into()), ("external", true.into())])))
            }
            Network::Reserved(_) => None,
            Network::Local(settings) => Some((key, Value::Map(settings))),
        };
        self.used.into_iter().filter_map(definition).collect()
    }

    fn provide(
        &mut self,
        path: &str,
        key: &str,
        conversion: &mut Conversion<'_>,
    ) -> Result<&Network, StackError> {
        if !self.used.contains_key(key) {
            let definition = match self.definitions.get(key) {
                Some(definition) => definition,
                None if [DEFAULT, INGRESS].contains(&key) => &Value::Null,
                None => {
                    return Err(StackError::invalid(path, format!("the file defines no network {key:?}")));
                }
            };
            self.used.insert(key.to_owned(), convert(key, definition, conversion)?);
        }
        Ok(&self.used[key])
    }
}

/// The networks of a service by their keys, with those of their settings that Swarm has used.
fn attachments(
    path: &str,
    setting: Option<&Value>,
    conversion: &mut Conversion<'_>,
) -> Result<Map, StackError> {
    let mut attachments = Map::new();
    match setting {
        Some(Value::Map(map)) => attachments.clone_from(map),
        list => {
            for key in list.into_iter().flat_map(Value::items) {
                attachments.insert(conversion.resolve(path, Some(key))?, Value::Null);
            }
        }
    }
    for (key, settings) in &mut attachments {
        for address in ["ipv4_address", "ipv6_address"] {
            if let Value::Map(settings) = settings
                && settings.shift_remove(address).is_some()
            {
                conversion.remark(&format!("{path}.{key}.{address}"), "left out, as Swarm ignored it");
            }
        }
    }
    if attachments.is_empty() {
        attachments.insert(DEFAULT.to_owned(), Value::Null);
    }
    Ok(attachments)
}

/// Converts a network, and adds the command that creates it.
fn convert(key: &str, definition: &Value, conversion: &mut Conversion<'_>) -> Result<Network, StackError> {
    let path = format!("networks.{key}");
    let external = storage::external_name(&path, key, definition, conversion)?;
    let name =
        match conversion.resolve(&format!("{path}.name"), external.as_ref().or(definition.get("name")))? {
            name if !name.is_empty() => name,
            _ if external.is_some() => key.to_owned(),
            _ => conversion.scoped(key),
        };
    if RESERVED_NETWORKS.contains(&name.as_str()) {
        return Ok(Network::Reserved(name));
    }
    let driver = conversion.resolve(&format!("{path}.driver"), definition.get("driver"))?;
    if !["", "overlay"].contains(&driver.as_str()) {
        conversion.remark(&path, &format!("it keeps the driver {driver}, and is no network of Overlay"));
        let mut settings: Map =
            definition.entries().map(|(key, value)| (key.to_owned(), value.clone())).collect();
        settings.retain(|key, _| external.is_none() && key != "external");
        settings.insert("name".to_owned(), variables::escaped(&name).into());
        settings.extend(external.map(|_| ("external".to_owned(), true.into())));
        return Ok(Network::Local(settings));
    }
    let name: Name = name.parse().map_err(|error| {
        StackError::new(format!("{path}: {error}"), "give the network another name, with the setting `name`")
    })?;
    let mut command = vec!["network".to_owned(), "create".to_owned(), name.to_string()];
    if external.is_some() {
        let what = format!(
            "skip its command if another stack has created {name}. `docker network inspect {name}` shows its driver \
             and options in Swarm"
        );
        conversion.remark(&format!("{path}.external"), &what);
    } else {
        command.extend(network_options::convert(&path, definition, conversion)?);
    }
    conversion.command(&command);
    Ok(Network::Overlay { name, is_internal: command.iter().any(|word| word == network_options::INTERNAL) })
}
