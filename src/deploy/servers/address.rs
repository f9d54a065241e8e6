//! Chooses the address that a server has in the cluster.

use std::net::IpAddr;

use overlay_api::model::HostAddress;
use overlay_api::text::Hinted;
use overlay_core::cluster::underlay::{is_private, lasting_address};

use super::survey::{Server, route_source};

/// The addresses with which a node creates or joins a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeAddress {
    /// The address for the other nodes.
    pub advertise: IpAddr,
    /// The address of an interface, if a cloud translates the other one to it.
    pub listen: Option<IpAddr>,
}

impl NodeAddress {
    const fn own(advertise: IpAddr) -> Self {
        Self { advertise, listen: None }
    }

    /// The address of the first node: the one at which the login arrives, unless the user names another. A host name may lead
    /// to IPv6 by chance, so IPv4 wins then.
    pub(super) fn of_founder(server: &Server, wishes: &[HostAddress]) -> Result<Self, Hinted> {
        let survey = &server.survey;
        survey.require("addresses", "ip address")?;
        let by_default = route_source(&survey.text("default_route"));
        let is_named_by_address = server.login.as_ref().is_some_and(|it| it.host.parse::<IpAddr>().is_ok());
        let of_login = survey.login_address().filter(|address| has(server, *address));
        let usual = of_login.filter(|it| it.is_ipv4() || is_named_by_address).or(by_default).or(of_login);
        let hint = "name one of its addresses or interfaces with --advertise-addr";
        match (Self::wished(server, wishes, None, usual)?, usual) {
            (Some(wished), _) => Ok(wished),
            _ if !wishes.is_empty() => Err(Hinted::new("it has nothing that --advertise-addr names", hint)),
            (None, Some(usual)) => lasting_address(usual, &survey.held_addresses()).map(Self::own),
            (None, None) => Err(Hinted::new("its address is not known", hint)),
        }
    }

    /// The address of a further node: the source of its route to `contact`, unless the user names another.
    pub(super) fn of_joiner(
        server: &Server,
        wishes: &[HostAddress],
        contact: IpAddr,
    ) -> Result<Self, Hinted> {
        server.survey.require("addresses", "ip address")?;
        let source = server.source.ok_or_else(|| {
            let hint =
                "connect the servers, or give the cluster an address that all reach, with --advertise-addr";
            Hinted::new(format!("it has no route to {contact}"), hint)
        })?;
        if let Some(wished) = Self::wished(server, wishes, Some(contact), Some(source))? {
            return Ok(wished);
        }
        let source = lasting_address(source, &server.survey.held_addresses())?;
        let is_translated =
            |it: &&IpAddr| !is_private(**it) && it.is_ipv4() == source.is_ipv4() && !has(server, **it);
        match (!is_private(source), !is_private(contact), server.reached_at.iter().find(is_translated)) {
            (false, true, Some(public)) => Ok(Self { advertise: *public, listen: Some(source) }),
            (false, true, None) => Err(Hinted::new(
                format!("it has the private address {source}, and the cluster the public one {contact}"),
                format!(
                    "add `--advertise-addr {source}` if the nodes reach that address; behind NAT, use `overlayctl cluster join` there"
                ),
            )),
            (true, false, _) => Err(Hinted::new(
                format!("it has the public address {source}, and the cluster the private one {contact}"),
                format!(
                    "name the first server's public address with --advertise-addr, or add `--advertise-addr {source}` if the \
                     servers reach each other so"
                ),
            )),
            _ => Ok(Self::own(source)),
        }
    }

    /// The first wish that fits this server. The agent's setting is the last wish.
    fn wished(
        server: &Server,
        wishes: &[HostAddress],
        peer: Option<IpAddr>,
        behind_nat: Option<IpAddr>,
    ) -> Result<Option<Self>, Hinted> {
        let settings = server.survey.settings()?;
        for wish in wishes.iter().chain(&settings.advertise_addr) {
            let mut is_interface = false;
            let resolved = wish.resolve(settings.api_port, peer, |name| {
                let mut held = server.survey.held_addresses();
                held.retain(|it| it.device == name);
                is_interface = !held.is_empty();
                is_interface
                    .then(|| held.iter().filter(|it| !it.is_transient).map(|it| it.net.addr()).collect())
            });
            match resolved {
                Ok(address) if has(server, address) => return Ok(Some(Self::own(address))),
                Ok(advertise) if server.reached_at.contains(&advertise) => {
                    return Ok(Some(Self { advertise, listen: behind_nat }));
                }
                Err(error) if is_interface => {
                    return Err(Hinted::new(error.to_string(), "name an IP address with --advertise-addr"));
                }
                _ => {}
            }
        }
        Ok(None)
    }
}

fn has(server: &Server, address: IpAddr) -> bool {
    server.survey.addresses().any(|(_, own)| own == address)
}
