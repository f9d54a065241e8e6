//! The names under which other containers find a container. Runtimes allow more of them than an endpoint can have.

use overlay_api::EndpointAttach;
use overlay_api::model::{ContainerInfo, Name};

/// The number of characters of a container's id that tell it from others, also in the lists of container runtimes.
const SHORT_ID: usize = 12;

/// The longest name in DNS, in characters (RFC 1035, section 2.3.4).
const MAX_DNS_NAME: usize = 253;

/// The names of a container in one network.
#[derive(Debug)]
pub(super) struct Names {
    id: String,
    name: Name,
    aliases: Vec<Name>,
    /// Those that are no valid [`Name`].
    dns_names: Vec<String>,
}

impl Names {
    /// If the container has no `name`, or one that an endpoint cannot have, the endpoint is named after its `id`.
    ///
    /// # Errors
    /// No program could look one of the names up.
    pub(super) fn new<'a>(
        id: &str,
        name: Option<&'a str>,
        aliases: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, String> {
        let own = name.and_then(|name| name.parse().ok()).map_or_else(|| shortened(id).parse::<Name>(), Ok);
        let own = own.map_err(|invalid| format!("the container's id: {invalid}"))?;
        let mut names = Self { id: id.to_owned(), name: own, aliases: Vec::new(), dns_names: Vec::new() };
        name.into_iter().chain(aliases).try_for_each(|name| names.add(name))?;
        Ok(names)
    }

    fn add(&mut self, text: &str) -> Result<(), String> {
        let known = std::iter::once(&self.name).chain(&self.aliases).map(Name::as_str);
        if known.chain(self.dns_names.iter().map(String::as_str)).any(|it| it.eq_ignore_ascii_case(text)) {
            return Ok(());
        }
        match text.parse() {
            Ok(alias) => self.aliases.push(alias),
            Err(_) if is_dns_name(text) => self.dns_names.push(text.to_owned()),
            Err(_) => {
                return Err(format!(
                    "{text:?} is not a valid name: it must have 1 to {MAX_DNS_NAME} letters, digits, '_', '.' or '-', and may start with '*.'"
                ));
            }
        }
        Ok(())
    }

    /// The request that attaches the container under these names.
    pub(super) fn into_request(self, netns: &str, network: &str) -> EndpointAttach {
        let Self { id, name, aliases, dns_names } = self;
        let container_info = Some(ContainerInfo { id, dns_names, ..ContainerInfo::default() });
        EndpointAttach { aliases, container_info, ..EndpointAttach::new(netns, network, name) }
    }
}

/// An id that is too long for a name is shortened. Some runtimes put a namespace and a `-` in front of it.
fn shortened(id: &str) -> &str {
    match id.rsplit('-').next() {
        Some(digits) if id.len() > Name::MAX => digits.get(..SHORT_ID).unwrap_or(digits),
        _ => id,
    }
}

fn is_dns_name(text: &str) -> bool {
    (1..=MAX_DNS_NAME).contains(&text.len())
        && text != "*."
        && text
            .strip_prefix("*.")
            .unwrap_or(text)
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_an_endpoint_cannot_have_cost_no_others() {
        let (id, long) = ("0123456789abcdef".repeat(4), format!("{}.shop", "w".repeat(60)));
        let aliases = ["_ldap", "www", "WWW", "_LDAP", "0123456789ab"];
        let names = Names::new(&id, Some(&long), aliases).unwrap();
        assert_eq!(names.name.as_str(), "0123456789ab");
        assert_eq!(names.aliases, ["www".parse().unwrap()]);
        assert_eq!(names.dns_names, [&long, "_ldap"]);
    }

    #[test]
    fn text_that_is_no_name_is_refused() {
        for text in ["", "*", "*.", "a.*.b", "two words", "ä", &"x".repeat(254)] {
            assert!(Names::new("c1", Some("web"), [text]).is_err(), "{text}");
        }
    }
}
