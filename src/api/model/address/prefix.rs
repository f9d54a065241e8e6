//! The reader of the addresses and subnets that users write in flags, labels and files.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

use crate::model::Invalid;
use crate::text::{Hinted, items, shorten};

/// An address or a subnet as a user has written it, such as `203.0.113.7` or `2001:db8::/32`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prefix(IpNet);

impl Prefix {
    /// Reads a list with commas or white space between its items. The list may be empty.
    ///
    /// # Errors
    /// Fails at the first item that is neither an address nor a subnet.
    pub fn list(text: &str) -> Result<Vec<Self>, Invalid> {
        items(text).map(str::parse).collect()
    }

    /// Returns the [warning](Self::warning) for each subnet with host bits among the words of a list or a rule.
    pub fn warnings(text: &str) -> Vec<String> {
        items(text).filter_map(|word| word.parse::<Self>().ok()?.warning()).collect()
    }

    /// Refuses a subnet with host bits among the words of a new list or rule that admits somebody.
    ///
    /// # Errors
    /// The first such subnet. Its author may have meant one address, or the whole subnet.
    pub fn check_host_bits(text: &str) -> Result<(), Hinted> {
        let mut prefixes = items(text).filter_map(|word| word.parse::<Self>().ok());
        let Some(Self(written)) = prefixes.find(|prefix| prefix.has_host_bits()) else { return Ok(()) };
        Err(Hinted::new(
            format!("{written} may mean one address or its whole subnet"),
            format!("write {} for the address, or {} for the subnet", written.addr(), written.trunc()),
        ))
    }

    /// Returns the subnet without host bits. An address is a /32 or a /128.
    pub fn net(self) -> IpNet {
        self.0.trunc()
    }

    /// Returns the subnet as [`Self::net`] does, but an IPv4-mapped one such as `::ffff:192.0.2.1` as IPv4.
    pub fn canonical(self) -> IpNet {
        let net = self.net();
        let address = net.addr().to_canonical();
        if address == net.addr() { net } else { IpNet::new_assert(address, net.prefix_len() - 96) }
    }

    /// Returns whether the text had host bits set, as in `10.0.0.5/8`.
    pub fn has_host_bits(self) -> bool {
        self.0 != self.net()
    }

    /// Returns the warning for host bits, because their author may have meant one address.
    pub fn warning(self) -> Option<String> {
        let (written, net, address) = (self.0, self.net(), self.0.addr());
        self.has_host_bits().then(|| {
            format!("{written} is read as the subnet {net}; write that, or {address} for the address alone")
        })
    }
}

impl FromStr for Prefix {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let text = text.trim();
        let net = text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse());
        net.map(Self).map_err(|_| {
            let text = shorten(text, 60);
            Invalid::new(format!("{text:?} is neither an address nor a subnet such as 10.0.0.0/8"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_tells_its_subnet_and_whether_it_had_host_bits() {
        for (text, net, canonical, has_host_bits) in [
            ("203.0.113.7", "203.0.113.7/32", "203.0.113.7/32", false),
            (" 10.0.0.0/8\r", "10.0.0.0/8", "10.0.0.0/8", false),
            ("10.0.0.5/8", "10.0.0.0/8", "10.0.0.0/8", true),
            ("2001:DB8::1/32", "2001:db8::/32", "2001:db8::/32", true),
            ("::ffff:192.0.2.1", "::ffff:192.0.2.1/128", "192.0.2.1/32", false),
            ("::ffff:192.0.2.1/96", "::ffff:0.0.0.0/96", "0.0.0.0/0", true),
            ("::ffff:192.0.2.1/95", "::fffe:0:0/95", "::fffe:0:0/95", true),
        ] {
            let prefix: Prefix = text.parse().unwrap();
            assert_eq!([prefix.net(), prefix.canonical()].map(|net| net.to_string()), [net, canonical]);
            assert_eq!([prefix.has_host_bits(), prefix.warning().is_some()], [has_host_bits; 2], "{text}");
        }
        for bad in ["", "any", "10", "10.0.0/8", "10.0.0.0/", "10.0.0.0/33", "::/129", "10.0.0.1:80"] {
            assert!(bad.parse::<Prefix>().is_err(), "{bad}");
        }
        assert!("x".repeat(100_000).parse::<Prefix>().unwrap_err().to_string().len() < 150);
    }

    #[test]
    fn a_list_has_commas_or_white_space() {
        let text = "10.0.0.5/8, 192.0.2.1\r\n\tfd00::/8,";
        let nets: Vec<_> = Prefix::list(text).unwrap().iter().map(|it| it.net().to_string()).collect();
        assert_eq!(nets, ["10.0.0.0/8", "192.0.2.1/32", "fd00::/8"]);
        assert_eq!(
            Prefix::warnings(text),
            ["10.0.0.5/8 is read as the subnet 10.0.0.0/8; write that, or 10.0.0.5 for the address alone"]
        );
        assert_eq!(Prefix::list(" ,"), Ok(Vec::new()));
        assert!(Prefix::list("10.0.0.1,web").is_err());
    }
}
