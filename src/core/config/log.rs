//! The setting `log`. `tracing-subscriber` takes each word that it does not know for the name of a module, and then logs only
//! that module: nothing.

use super::{ConfigError, log_targets};

/// The levels, and what syslog, Docker and others call them.
const LEVELS: [(&str, &[&str]); 6] = [
    ("off", &["0", "none"]),
    ("error", &["1", "err", "crit", "critical", "alert", "emerg", "fatal", "panic"]),
    ("warn", &["2", "warning"]),
    ("info", &["3", "notice", "information", "informational"]),
    ("debug", &["4", "verbose"]),
    ("trace", &["5", "all"]),
];

/// The agent's crates that write to the log.
const CRATES: [&str; 21] = [
    "overlayd",
    "overlayd_cluster",
    "overlayd_docker",
    "overlayd_kernel",
    "openraft",
    "axum",
    "aya",
    "aya_obj",
    "foca",
    "h2",
    "hickory_proto",
    "hyper",
    "hyper_util",
    "mio",
    "netlink_packet_route",
    "netlink_proto",
    "netlink_sys",
    "rtnetlink",
    "rustls",
    "tokio",
    "tower",
];

/// A log filter that selects something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFilter {
    /// The filter in the syntax of `tracing-subscriber`.
    pub directives: String,
    /// The parts that are neither a level nor a known module, and so probably have no effect.
    pub unknown: Vec<String>,
}

impl LogFilter {
    /// Reads the value of the setting. An empty one means the default.
    ///
    /// # Errors
    /// No part of it is understood, so the log would be silent.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let (mut directives, mut unknown) = (Vec::new(), Vec::new());
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            if let Some(level) = level(part) {
                directives.push(level.to_owned());
                continue;
            }
            let with_level =
                part.rsplit_once('=').and_then(|(target, word)| Some((target.trim(), level(word.trim())?)));
            directives.push(
                with_level.map_or_else(|| part.to_owned(), |(target, level)| format!("{target}={level}")),
            );
            // A target stands for all that start with it. An empty one is followed by the name of a span.
            let target = part.split([':', '=', '[']).next().unwrap_or_default().trim();
            if !CRATES.iter().any(|name| name.starts_with(target)) {
                unknown.push(part.to_owned());
            }
        }
        if directives.is_empty() {
            directives.push("info".to_owned());
        }
        if unknown.len() == directives.len() {
            return Err(ConfigError::log(text));
        }
        Ok(Self { directives: directives.join(","), unknown })
    }

    /// The directives, and the same again for the paths of the modules that they name.
    pub fn with_paths(&self) -> String {
        let mut named: Vec<&str> = self.directives.split(',').collect();
        // Of two directives for one path, the later one counts, and that must be the more specific one.
        named.sort_by_key(|directive| directive.find(['=', '[']).unwrap_or(directive.len()));
        let paths = named.into_iter().flat_map(log_targets::by_path);
        paths.fold(self.directives.clone(), |all, directive| format!("{all},{directive}"))
    }
}

fn level(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    LEVELS
        .iter()
        .find(|(level, others)| *level == word || others.contains(&word.as_str()))
        .map(|(level, _)| *level)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_understood_or_refused() {
        for (text, directives) in [
            ("warning", "warn"),
            ("WARNING", "warn"),
            ("fatal", "error"),
            ("", "info"),
            ("off", "off"),
            ("info, overlayd::gossip = Warning", "info,overlayd::gossip=warn"),
            ("overlay", "overlay"),
            ("openraft=debug", "openraft=debug"),
            ("[attach{vni=7}]=debug", "[attach{vni=7}]=debug"),
        ] {
            let expected = LogFilter { directives: directives.to_owned(), unknown: Vec::new() };
            assert_eq!(LogFilter::parse(text), Ok(expected), "{text}");
        }
        for silent in ["inof", "true", "level=debug", "gossip=debug", "loud,quiet"] {
            assert!(LogFilter::parse(silent).unwrap_err().hint().contains("info"), "{silent}");
        }
    }

    #[test]
    fn a_name_selects_its_module_wherever_that_is() {
        for (text, added) in [
            ("info,overlayd=debug", ""),
            ("overlayd_cluster::gossip=debug", ""),
            ("info,overlayd::gossip=debug", ",overlayd_cluster::gossip=debug"),
            ("overlayd::gossip::node[tick]=off", ",overlayd_cluster::gossip::node[tick]=off"),
            ("overlayd::gateway", ",overlayd::containers::gateway"),
            (
                "overlayd::gossip=off,overlayd::gos=debug",
                ",overlayd_cluster::gossip=debug,overlayd_cluster::gossip=off",
            ),
        ] {
            assert_eq!(LogFilter::parse(text).unwrap().with_paths(), format!("{text}{added}"));
        }
    }

    #[test]
    fn a_filter_that_has_logged_something_stays_valid() {
        assert_eq!(LogFilter::parse("info,gossip=debug").unwrap().unknown, ["gossip=debug"]);
    }
}
