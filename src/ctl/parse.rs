//! Parsers for the values of arguments. Their errors show an example of a correct value.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, PossibleValuesParser, TypedValueParser};
use ipnet::IpNet;
use overlay_api::model::{
    AllowFrom, IFNAME_PREFIX_OPTION, Invalid, Name, Prefix, check_ifname_prefix, parse_duration,
};
use overlay_api::text::Hinted;
use overlay_core::config::Destination;
use overlay_core::services::declared::stored_value;

use crate::files;

/// One `--opt` of `network create`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NetworkOption {
    /// The endpoints' MTU in bytes.
    Mtu(u16),
    /// Whether the cluster must encrypt.
    Encrypted(bool),
    /// The start of the interfaces' names in Docker's containers.
    IfnamePrefix(String),
}

/// The error of a parser, with a hint on a line of its own.
pub(crate) fn with_hint(cause: impl Into<String>, hint: &str) -> String {
    format!("{:#}", Hinted::new(cause, hint))
}

/// Parses a login on a server, with or without `ssh://`.
pub(crate) fn login(text: &str) -> Result<Destination, String> {
    format!("ssh://{}", text.strip_prefix("ssh://").unwrap_or(text)).parse()
}

/// Parses the address of a directory on a web server. An empty text is none, so that an empty variable has no effect.
pub(crate) fn mirror(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with("https://") || text.starts_with("http://") {
        return Ok(text.to_owned());
    }
    Err(with_hint(
        "expected an address such as https://mirror.example/overlay",
        "name a directory of this machine with --package",
    ))
}

/// Parses a subnet in CIDR notation.
pub(crate) fn subnet(text: &str) -> Result<IpNet, String> {
    text.parse().map_err(|_| "expected a subnet such as 10.1.0.0/16 or fd00:1::/64".to_owned())
}

/// Parses the clients of a service.
pub(crate) fn allow_from(text: &str) -> Result<AllowFrom, String> {
    Prefix::check_host_bits(text).map_err(|slip| format!("{slip:#}"))?;
    text.parse().map_err(|error: Invalid| error.to_string())
}

/// Parses an address or a subnet that is admitted.
pub(crate) fn admitted(text: &str) -> Result<IpNet, String> {
    Prefix::check_host_bits(text).map_err(|slip| format!("{slip:#}"))?;
    text.parse().map(Prefix::net).map_err(|error| error.to_string())
}

/// Parses a name, or a wildcard such as `*.app.test`.
pub(crate) fn alias(text: &str) -> Result<String, String> {
    match text.strip_prefix("*.").unwrap_or(text).parse::<Name>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) if text.contains('*') => Err("write a wildcard as in *.app.test".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Parses a label, `KEY=VALUE`. As in Docker, a key alone has an empty value.
pub(crate) fn label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=').unwrap_or((text, "")) {
        (key, value) if !key.is_empty() => Ok((key.to_owned(), stored_value(key, value))),
        _ => Err("expected a label such as team=web".to_owned()),
    }
}

/// Parses an option of a network, `KEY=VALUE`.
pub(crate) fn network_option(text: &str) -> Result<NetworkOption, String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    match key {
        "encrypted" => match value {
            "" | "true" | "1" => Ok(NetworkOption::Encrypted(true)),
            "false" | "0" => Ok(NetworkOption::Encrypted(false)),
            _ => Err("expected encrypted, encrypted=true or encrypted=false".to_owned()),
        },
        "mtu" | "com.docker.network.driver.mtu" => value
            .parse()
            .map(NetworkOption::Mtu)
            .map_err(|_| format!("expected an MTU in bytes, at most {}, such as mtu=1400", u16::MAX)),
        IFNAME_PREFIX_OPTION => match check_ifname_prefix(value) {
            Ok(()) => Ok(NetworkOption::IfnamePrefix(value.to_owned())),
            Err(error) => Err(with_hint(error.to_string(), &format!("write it as in {key}=eth"))),
        },
        _ => Err(with_hint(
            format!("unknown network option {key:?}"),
            &format!("the options are encrypted, {IFNAME_PREFIX_OPTION} and mtu, for example mtu=1400"),
        )),
    }
}

/// Parses the name or id of a container. A complete id becomes as short as `docker ps` shows it, so that it can be a name.
pub(crate) fn container(text: &str) -> Result<Name, String> {
    let is_id = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    text[..if is_id { 12 } else { text.len() }].parse().map_err(|error: Invalid| error.to_string())
}

/// Parses the name, path or process id of a network namespace. A relative path becomes absolute, because the agent has
/// another working directory.
pub(crate) fn netns(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("expected a name as in `ip netns`, a path, or a process id".to_owned());
    }
    if !text.contains('/') {
        return Ok(text.to_owned());
    }
    let path = std::path::absolute(text).map_err(|error| error.to_string())?;
    path.into_os_string().into_string().map_err(|_| "the path is not valid UTF-8".to_owned())
}

/// Parses the path of the agent's configuration file. Other processes read it, so it cannot be the standard input.
pub(crate) fn settings_file() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|file| match files::is_stdin(&file) {
        true => Err(with_hint("the settings cannot come from the standard input", "name the agent's file")),
        false => Ok(file),
    })
}

/// Parses a time to wait, with units or in seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    parse_duration(text).ok_or_else(|| "expected a time such as 30, 30s or 1m30s".to_owned())
}

/// Parses one of a fixed set of words. The help text and the shell completion show these words.
pub(crate) fn words<T>(words: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: std::str::FromStr<Err = Invalid> + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(words).try_map(|word| word.parse::<T>())
}
