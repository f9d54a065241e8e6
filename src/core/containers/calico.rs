//! Decides whether Calico would take one of Overlay's addresses for the node's own.
//!
//! With its default method `first-found`, Calico looks once a minute for the newest interface with an address that is not link-local,
//! whatever the address's scope. The other nodes then send the pods' packets there.

use std::net::IpAddr;

use overlay_api::{ApiError, ErrorCode};

use crate::cluster::model::Network;

/// The start of the names of Calico's processes: `calico-node`, and later `calico`.
pub const PROCESS: &str = "calico";

/// How users make Calico keep the node's address.
pub const HINT: &str = "set IP_AUTODETECTION_METHOD=kubernetes-internal-ip in the DaemonSet calico-node, or `kubernetes: \
                        NodeInternalIP` in the operator's nodeAddressAutodetectionV4, and likewise for IPv6";

/// The families in which Calico takes the first address that it finds. The default is a host without Calico.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FirstFound {
    ipv4: bool,
    ipv6: bool,
}

impl FirstFound {
    /// Reads the environments of Calico's processes, in which a null byte ends each variable.
    pub fn from_environments(environments: &[String]) -> Self {
        let detects = |family: &str| {
            environments.iter().any(|environment| {
                let value = |name: &str| {
                    environment.split('\0').find_map(|it| it.strip_prefix(name)?.strip_prefix('='))
                };
                value(family) == Some("autodetect")
                    && matches!(
                        value(&format!("{family}_AUTODETECTION_METHOD")),
                        None | Some("" | "first-found")
                    )
                    && value("CALICO_NETWORKING_BACKEND") != Some("none")
            })
        };
        Self { ipv4: detects("IP"), ipv6: detects("IP6") }
    }

    /// Returns whether Calico would take this address from a new interface.
    pub const fn takes(self, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(address) => self.ipv4 && !address.is_link_local(),
            IpAddr::V6(address) => self.ipv6 && !address.is_unicast_link_local(),
        }
    }

    /// Checks that the host can get an interface in a network.
    ///
    /// # Errors
    /// Calico would take the interface's address.
    pub fn check_exposure(self, network: &Network) -> Result<(), ApiError> {
        if network.subnets.iter().any(|subnet| self.takes(subnet.gateway)) {
            let cause = format!(
                "Calico would take this host's address in {} for the node's own, and the pods here would lose their network",
                network.name
            );
            return Err(ApiError::new(ErrorCode::Conflict, cause).hint(HINT));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calico(variables: &str) -> FirstFound {
        FirstFound::from_environments(&["PATH=/bin\0".to_owned(), variables.replace(' ', "\0")])
    }

    #[test]
    fn only_the_default_method_takes_an_address_and_only_of_its_family() {
        for (variables, expected) in [
            ("IP=autodetect", [true, false]),
            ("IP6=autodetect IP=autodetect IP_AUTODETECTION_METHOD=first-found", [true, true]),
            ("IP6=autodetect IP=autodetect IP_AUTODETECTION_METHOD=can-reach=192.0.2.1", [false, true]),
            ("IP=autodetect CALICO_NETWORKING_BACKEND=none", [false, false]),
            ("IP=192.0.2.1", [false, false]),
        ] {
            let taken = ["241.0.0.7", "fd07::9"].map(|it| calico(variables).takes(it.parse().unwrap()));
            assert_eq!(taken, expected, "{variables}");
        }
        assert!(!calico("IP=autodetect").takes([169, 254, 7, 7].into()));
    }
}
