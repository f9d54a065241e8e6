//! Finds the TCP flows of connections that have ended without a packet that says so. Only the container's kernel knows, so a *sweep*
//! compares idle flows with its sockets. Where these may not be all of the container's connections, its flows stay.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::Vni;

/// Linux keeps the socket of a client that never closes for a minute. With this interval, the flow still goes within two.
pub const INTERVAL: Duration = Duration::from_secs(40);
/// How long before a sweep a flow must have had its last packet. A handshake may have no socket yet.
pub const MIN_IDLE: Duration = Duration::from_secs(3);
/// A listing may miss a socket while others come and go. So one counts as gone only if so many have missed it.
pub const LISTINGS: u8 = 2;

/// Sweeps take one part in so many of a core's time.
const CPU_SHARE: u32 = 100;

/// Returns the pause after a sweep that has taken this CPU time. Each listing walks the sockets of all containers, so the time grows
/// with the product of both numbers.
pub fn pause_after(cpu_time: Duration) -> Duration {
    INTERVAL.max(cpu_time * CPU_SHARE)
}

/// A container, by one of its addresses.
pub type Holder = (Vni, IpAddr);

/// A connection, by its client's end. A container may lead the server's end elsewhere, by means that nobody else can see.
#[derive(Debug, Clone, Copy, Hash)]
pub enum Client {
    /// The container has accepted the connection of this client.
    Remote(SocketAddr),
    /// The container has opened it from this port.
    Local(u16),
}

/// The TCP connections of a network namespace. They are kept as hashes, because there may be a million.
#[derive(Debug, Default)]
pub struct Sockets(BTreeSet<u64>);

impl Sockets {
    /// Adds a connection. A socket does not tell which end has opened it.
    pub fn insert(&mut self, own: SocketAddr, other: SocketAddr) {
        self.0.extend([Client::Local(own.port()), Client::Remote(other)].map(hash));
    }

    /// Whether it has a connection.
    pub fn contains(&self, client: Client) -> bool {
        self.0.contains(&hash(client))
    }
}

fn hash(client: Client) -> u64 {
    let mut hasher = DefaultHasher::new();
    client.hash(&mut hasher);
    hasher.finish()
}

/// What is known of a flow's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// The container has its socket.
    Alive,
    /// The container does not have it any more.
    Gone,
    /// Nothing is known, or not yet.
    Unknown,
}

/// What one sweep has learned of the containers' sockets.
#[derive(Debug, Default)]
pub struct Sweep {
    /// The sockets of all listings, and their number. `None` if one has failed.
    listed: BTreeMap<Holder, Option<(Sockets, u8)>>,
    wanted: BTreeSet<Holder>,
}

impl Sweep {
    /// Judges a container's connection. If another listing can tell more, [`Sweep::list`] will ask for it.
    pub fn judge(&mut self, holder: Holder, client: Client) -> Liveness {
        match self.listed.get(&holder) {
            Some(Some((sockets, _))) if sockets.contains(client) => return Liveness::Alive,
            Some(Some((_, LISTINGS..))) => return Liveness::Gone,
            Some(None) => {}
            _ => _ = self.wanted.insert(holder),
        }
        Liveness::Unknown
    }

    /// Takes the listings that are wanted, and returns whether there is a new one. `read` gives `None` if it cannot know all
    /// connections of a container.
    pub fn list(&mut self, mut read: impl FnMut(Holder) -> Option<Sockets>) -> bool {
        let mut has_news = false;
        for holder in std::mem::take(&mut self.wanted) {
            let (mut all, count) = self.listed.remove(&holder).flatten().unwrap_or_default();
            let listed = read(holder).map(|mut sockets| {
                all.0.append(&mut sockets.0);
                (all, count + 1)
            });
            has_news |= listed.is_some();
            self.listed.insert(holder, listed);
        }
        has_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each listing has the socket, lacks it, or fails.
    fn verdict(listings: &[Option<bool>]) -> Liveness {
        let client = Client::Local(40_000);
        let (mut sweep, mut listings) = (Sweep::default(), listings.iter());
        loop {
            let verdict = sweep.judge((Vni::new(100).unwrap(), [10, 0, 0, 2].into()), client);
            let read = |_| {
                listings.next().unwrap().map(|has| Sockets(has.then(|| hash(client)).into_iter().collect()))
            };
            if !sweep.list(read) {
                assert_eq!(listings.len(), 0);
                return verdict;
            }
            assert_eq!(verdict, Liveness::Unknown);
        }
    }

    #[test]
    fn costly_sweeps_take_a_hundredth_of_a_core() {
        assert_eq!(pause_after(Duration::from_millis(50)), INTERVAL);
        assert_eq!(pause_after(Duration::from_secs(2)), Duration::from_secs(200));
    }

    #[test]
    fn a_socket_is_gone_only_if_two_listings_lack_it() {
        assert_eq!(verdict(&[Some(true)]), Liveness::Alive);
        assert_eq!(verdict(&[Some(false), Some(true)]), Liveness::Alive);
        assert_eq!(verdict(&[Some(false), Some(false)]), Liveness::Gone);
        assert_eq!(verdict(&[Some(false), None]), Liveness::Unknown);
        assert_eq!(verdict(&[None]), Liveness::Unknown);
    }
}
