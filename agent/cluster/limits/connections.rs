//! Limits how many connections are open at a time. When the limit is reached, a new connection is still accepted, and
//! the holder of the most connections loses its oldest one. A flood therefore evicts its own connections, and a client
//! that opens only one is served.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use overlay_api::model::NodeId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The part of a source address that identifies one host: a whole IPv4 address, or the /64 prefix of an IPv6 address,
/// since a host may use every address of its /64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SourcePrefix(IpAddr);

impl From<IpAddr> for SourcePrefix {
    fn from(addr: IpAddr) -> Self {
        Self(match addr.to_canonical() {
            IpAddr::V6(addr) => Ipv6Addr::from_bits(addr.to_bits() & (u128::MAX << 64)).into(),
            v4 @ IpAddr::V4(_) => v4,
        })
    }
}

/// The peer that a connection is counted for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PermitHolder {
    /// A peer that has not shown a valid certificate.
    Unauthenticated(SourcePrefix),
    /// A node of the cluster.
    Member(NodeId),
    /// A user of this host.
    User(u32),
}

/// Hands out a limited number of permits, one for each open connection. Clones share the limit.
#[derive(Debug, Clone)]
pub struct ConnectionLimit {
    max: usize,
    permits: Arc<Mutex<Permits>>,
}

/// The permits in use, from the oldest to the newest. Their numbers ascend.
#[derive(Debug, Default)]
struct Permits {
    last_number: u64,
    in_use: VecDeque<(u64, PermitHolder, oneshot::Sender<()>)>,
}

/// Permission to keep one connection open. Dropping it frees the permit.
#[derive(Debug)]
pub struct ConnectionPermit {
    number: u64,
    permits: Arc<Mutex<Permits>>,
    evicted: oneshot::Receiver<()>,
}

impl ConnectionLimit {
    /// Allows `max` connections at a time, and at least one.
    pub fn new(max: usize) -> Self {
        Self { max: max.max(1), permits: Arc::default() }
    }

    /// Returns a permit at once. If all permits are in use, the holder of the most permits loses its oldest one.
    pub fn acquire(&self, holder: PermitHolder) -> ConnectionPermit {
        let mut permits = self.permits.lock();
        if permits.in_use.len() >= self.max {
            permits.evict_one();
        }
        permits.last_number += 1;
        let (number, (held, evicted)) = (permits.last_number, oneshot::channel());
        permits.in_use.push_back((number, holder, held));
        ConnectionPermit { number, permits: Arc::clone(&self.permits), evicted }
    }
}

impl Permits {
    fn evict_one(&mut self) {
        let mut counts: HashMap<PermitHolder, usize> = HashMap::new();
        for (_, holder, _) in &self.in_use {
            *counts.entry(*holder).or_default() += 1;
        }
        let most = counts.values().max().copied();
        let oldest = self.in_use.iter().position(|(_, holder, _)| counts.get(holder).copied() == most);
        if let Some(oldest) = oldest {
            self.in_use.remove(oldest);
        }
    }
}

impl ConnectionPermit {
    /// Waits until the permit is taken away in favour of a newer connection. The caller must then close its connection.
    pub async fn evicted(&mut self) {
        // Nothing is ever sent: eviction drops the sender, and that ends this wait.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let in_use = &mut self.permits.lock().in_use;
        if let Ok(index) = in_use.binary_search_by_key(&self.number, |(number, ..)| *number) {
            in_use.remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn client(last: u8) -> PermitHolder {
        PermitHolder::Unauthenticated(IpAddr::from([192, 0, 2, last]).into())
    }

    fn is_evicted(permit: &mut ConnectionPermit) -> bool {
        permit.evicted().now_or_never().is_some()
    }

    #[test]
    fn the_holder_of_the_most_permits_loses_its_oldest() {
        let limit = ConnectionLimit::new(4);
        let mut quiet = limit.acquire(client(1));
        let mut flood: Vec<ConnectionPermit> = (0..100).map(|_| limit.acquire(client(2))).collect();
        let mut late = limit.acquire(client(3));
        assert!(!is_evicted(&mut quiet) && !is_evicted(&mut late));
        let evicted: Vec<bool> = flood.iter_mut().map(is_evicted).collect();
        assert_eq!(evicted.iter().filter(|evicted| !**evicted).count(), 2);
        assert!(evicted.is_sorted_by(|a, b| a >= b), "the newest stay: {evicted:?}");
    }

    #[test]
    fn a_dropped_permit_is_free_again() {
        let limit = ConnectionLimit::new(2);
        let mut first = limit.acquire(client(1));
        for _ in 0..10 {
            drop(limit.acquire(client(1)));
        }
        assert!(!is_evicted(&mut first));
        let mut second = limit.acquire(client(1));
        let _third = limit.acquire(client(1));
        assert!(is_evicted(&mut first) && !is_evicted(&mut second));
        // The first permit was evicted already, so dropping it frees nobody else's.
        drop(first);
        assert!(!is_evicted(&mut second));
    }

    #[test]
    fn an_ipv6_source_is_its_64_bit_prefix() {
        let source = |text: &str| SourcePrefix::from(text.parse::<IpAddr>().unwrap());
        assert_eq!(source("2001:db8::1"), source("2001:db8::ffff"));
        assert_ne!(source("2001:db8::1"), source("2001:db8:0:1::1"));
        assert_eq!(source("::ffff:192.0.2.1"), source("192.0.2.1"));
    }
}
