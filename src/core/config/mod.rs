//! The agent's configuration, parsed and validated. It comes from a TOML file, and command-line flags override the
//! file. `table.rs` lists the settings. How a client names an agent, and how large input may be, is here, too.

mod agent_url;
mod destination;
mod error;
mod join_file;
mod log;
mod log_targets;
mod mesh_hook;
mod setting;
mod sizes;
mod table;
mod time;
mod validate;

use std::ops::RangeInclusive;
use std::path::PathBuf;

use overlay_api::text::{Hinted, shorten};

pub use agent_url::AgentUrl;
pub use destination::Destination;
pub use error::ConfigError;
use error::MAX_QUOTE;
pub use join_file::JoinFile;
pub use log::LogFilter;
pub use log_targets::LOG_TARGETS;
pub use mesh_hook::MeshHook;
pub use setting::{Setting, flag_help};
pub use sizes::SizeLimit;
pub use table::{Config, FlowTimeouts, Overrides};

/// The key that is accepted for the files of 3b8f79e, and never suggested.
const WITHOUT_EFFECT: &str = "egress_ports";

impl Config {
    /// The values that `max_flows` may have.
    pub const MAX_FLOWS_RANGE: RangeInclusive<u32> = 1024..=16_777_216;

    /// All keys that have an effect, sorted. A key inside of a table has the table's name and a dot in front.
    pub fn keys() -> Vec<String> {
        let settings = Self::settings().into_iter().filter(|setting| setting.key != WITHOUT_EFFECT);
        let mut keys = Vec::new();
        for Setting { key, default, .. } in settings {
            match default.as_object().filter(|table| !table.is_empty()) {
                Some(table) => keys.extend(table.keys().map(|inner| format!("{key}.{inner}"))),
                None => keys.push(key.to_owned()),
            }
        }
        keys.sort_unstable();
        keys
    }

    /// Parses the text of a configuration file. Missing keys get their defaults.
    ///
    /// # Errors
    /// Fails at the first error in the text. The message for a syntax or type error shows the line.
    pub fn from_toml(text: &str) -> Result<Self, ConfigError> {
        let malformed = |error| ConfigError::malformed(&error);
        // Unknown keys are checked first, because serde's error for them does not suggest the key that was probably
        // meant.
        let table: toml::Table = toml::from_str(text).map_err(malformed)?;
        if let Some(key) = keys(&table).into_iter().find(|key| !is_known(key)) {
            let key = shorten(&key, MAX_QUOTE);
            let guess = nearest(&key).map(|known| format!("; did you mean `{known}`?")).unwrap_or_default();
            let hint = format!("the keys are {}", Self::keys().join(", "));
            return Err(ConfigError::new(format!("unknown key `{key}`{guess}"), hint));
        }
        let config: Self = toml::from_str(text).map_err(malformed)?;
        config.validate()?;
        Ok(config)
    }

    /// Returns a warning for each setting that is accepted, but has no effect.
    pub fn warnings(&self) -> impl Iterator<Item = Hinted> {
        self.egress_ports.iter().map(|_| {
            Hinted::new(
                "the setting egress_ports has no effect: the host's masquerading chooses the ports",
                "remove it",
            )
        })
    }

    /// The socket on which the agent waits for the process that answers DNS queries in its absence.
    pub fn standby_path(&self) -> PathBuf {
        self.socket.with_extension("dns")
    }

    /// The file in which the agent notes what the host was like before it forwarded packets.
    pub fn forwarding_path(&self) -> PathBuf {
        self.socket.with_extension("forwarding")
    }

    /// The path of the socket of Docker's API. Containers mount its folder, so that has nothing else. An agent with a
    /// `socket` of its own may be one of several on the host, and gets a folder beside that socket.
    pub fn docker_api_path(&self) -> PathBuf {
        match &self.docker_api_socket {
            Some(path) => path.clone(),
            None if self.socket == Self::default().socket => "/run/overlay-docker/docker.sock".into(),
            None => {
                let mut folder = self.socket.with_extension("").into_os_string();
                folder.push("-docker");
                PathBuf::from(folder).join("docker.sock")
            }
        }
    }

    /// Returns whether clients behind a device cannot use published ports.
    pub fn is_unpublished(&self, device: &str) -> bool {
        self.unpublished_devices.iter().any(|name| match name.strip_suffix('*') {
            Some(start) => device.starts_with(start),
            None => device == name,
        })
    }
}

impl Overrides {
    /// Returns `config` with the values that are set here.
    ///
    /// # Errors
    /// Fails if the result is invalid.
    pub fn apply(self, mut config: Config) -> Result<Config, ConfigError> {
        self.write_to(&mut config);
        config.validate()?;
        Ok(config)
    }
}

/// Returns the keys of a table in their order. The key of a nested table's entry has the table's name and a dot in
/// front.
fn keys(table: &toml::Table) -> Vec<String> {
    let keys = table.iter().flat_map(|(key, value)| match value {
        toml::Value::Table(inner) if !inner.is_empty() => {
            inner.keys().map(|inner| format!("{key}.{inner}")).collect()
        }
        _ => vec![key.clone()],
    });
    keys.collect()
}

/// Whether `key` is a known key or the name of a known table. Serde reports values of the wrong type.
fn is_known(key: &str) -> bool {
    let is_table = |known: &str| known.split_once('.').is_some_and(|(table, _)| table == key);
    key == WITHOUT_EFFECT || Config::keys().iter().any(|known| known == key || is_table(known))
}

/// Returns the known key that is most similar to `key`, or `None` if no key is similar.
fn nearest(key: &str) -> Option<String> {
    crate::similar::most_similar(key, Config::keys(), 0.8)
}

#[cfg(test)]
mod tests;
