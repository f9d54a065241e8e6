//! Tells when the settings for forwarding have changed. The kernel reports that (`RTM_NEWNETCONF`), and to read them from /proc
//! five times a second would cost more than all else that the firewall's thread does.

use std::io::{self, ErrorKind};

use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;

/// A subscription, in the namespace of the thread that first asks.
#[derive(Default)]
pub(super) struct Netconf(Option<Socket>);

impl Netconf {
    /// Whether a setting may have changed since the last call. That is always so if the kernel does not tell.
    pub(super) fn has_news(&mut self) -> bool {
        let Some(socket) = &self.0 else {
            self.0 = subscribe().ok();
            return true;
        };
        let mut has_news = false;
        loop {
            match socket.recv(&mut &mut [0; 1][..], libc::MSG_DONTWAIT) {
                Ok(_) => has_news = true,
                Err(error) => return has_news || error.kind() != ErrorKind::WouldBlock,
            }
        }
    }
}

fn subscribe() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_ROUTE)?;
    socket.bind_auto()?;
    socket.add_membership(libc::RTNLGRP_IPV4_NETCONF)?;
    socket.add_membership(libc::RTNLGRP_IPV6_NETCONF)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::in_own_netns;

    #[test]
    #[ignore = "needs root"]
    fn each_change_of_forwarding_is_news_once() {
        in_own_netns(async || {
            let mut netconf = Netconf::default();
            assert_eq!([netconf.has_news(), netconf.has_news()], [true, false]);
            for setting in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
                let path = format!("/proc/sys/net/{setting}");
                std::fs::write(&path, "1").unwrap();
                netconf.has_news();
                std::fs::write(&path, "0").unwrap();
                assert_eq!([netconf.has_news(), netconf.has_news()], [true, false], "{setting}");
            }
        });
    }
}
