//! Where `ssh` logs in.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use overlay_api::text::Hinted;

/// `ssh://[USER@]HOST[:PORT]`. What it leaves out comes from the user's settings of SSH.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Destination {
    /// The user on the host.
    pub user: Option<String>,
    /// A name, an alias of `~/.ssh/config`, or an address without brackets.
    pub host: String,
    /// The port of the host's sshd.
    pub port: Option<u16>,
}

impl Destination {
    /// The arguments of `ssh` that name the destination. No option can follow them.
    pub fn arguments(&self) -> Vec<String> {
        let user = self.user.iter().flat_map(|user| ["-l".to_owned(), user.clone()]);
        let port = self.port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]);
        user.chain(port).chain(["--".to_owned(), self.host.clone()]).collect()
    }

    /// The command with which a user logs in there.
    pub fn login_command(&self) -> String {
        let port = self.port.map(|port| format!("-p {port} ")).unwrap_or_default();
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        format!("ssh {port}{user}{}", self.host)
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, host, port } = self;
        f.write_str("ssh://")?;
        user.iter().try_for_each(|user| write!(f, "{user}@"))?;
        if host.contains(':') { write!(f, "[{host}]") } else { f.write_str(host) }?;
        port.iter().try_for_each(|port| write!(f, ":{port}"))
    }
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refuse = |cause: &str| {
            let hint = "write ssh://[USER@]HOST[:PORT], such as ssh://root@node1 or ssh://[fd00::1]:2222";
            format!("{:#}", Hinted::new(cause, hint))
        };
        let rest = text.strip_prefix("ssh://").ok_or_else(|| refuse("it does not start with ssh://"))?;
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        if user.is_some_and(|user| user.contains(':')) {
            return Err(refuse("it has a password, which only ssh itself may ask for"));
        }
        if user.is_some_and(|user| !is_name(user, "@+")) {
            return Err(refuse("the user's name is not valid"));
        }
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !rest.ends_with(']') => (host, Some(port)),
            _ => (rest, None),
        };
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) if is_ipv6(address) => address,
            None if is_name(host, "+") => host,
            _ => return Err(refuse("the host is neither a name nor an address")),
        };
        let number = |port: &str| port.parse().ok().filter(|port| *port != 0);
        let port = port.map(|port| number(port).ok_or_else(|| refuse("the port is not from 1 to 65535")));
        Ok(Self { user: user.map(str::to_owned), host: host.to_owned(), port: port.transpose()? })
    }
}

/// `ssh` puts names into the shell commands of its settings, such as `ProxyCommand`, without quotes.
fn is_name(text: &str, further: &str) -> bool {
    let is_allowed = |it: char| it.is_alphanumeric() || "._-".contains(it) || further.contains(it);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}

fn is_ipv6(text: &str) -> bool {
    let (address, zone) = text.split_once('%').map_or((text, None), |(address, zone)| (address, Some(zone)));
    address.parse::<Ipv6Addr>().is_ok() && zone.is_none_or(|zone| is_name(zone, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_becomes_arguments_and_its_own_text_again() {
        for (text, arguments) in [
            ("ssh://n1", "-- n1"),
            ("ssh://root@10.0.0.1:2222", "-l root -p 2222 -- 10.0.0.1"),
            ("ssh://ann@example.org@[fd00::1]", "-l ann@example.org -- fd00::1"),
            ("ssh://[fe80::1%eth0]:22", "-p 22 -- fe80::1%eth0"),
        ] {
            let destination: Destination = text.parse().unwrap();
            assert_eq!(destination.arguments().join(" "), arguments);
            assert_eq!(destination.to_string(), text);
        }
    }

    #[test]
    fn what_is_no_name_never_reaches_ssh() {
        for rest in
            ["", "-V", "-l@n1", "@n1", "a b", "n1;id", "$(id)@n1", "a:b@n1", "n1:0", "n1:", "fd00::1", "[n1]"]
        {
            let error = format!("ssh://{rest}").parse::<Destination>().unwrap_err();
            assert!(error.contains("hint: write ssh://"), "{error}");
        }
    }
}
