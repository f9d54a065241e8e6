//! The maps of policies and of limits on bandwidth.

use std::net::IpAddr;
use std::num::NonZeroU32;

use anyhow::{Context as _, Error, Result, bail};
use aya::maps::MapData;
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::{Ebpf, Pod};
use ipnet::IpNet;
use overlay_abi::policies::map::{CLASSES, GENERATION, GUARDS, LIMITS, RULES};
use overlay_abi::policies::{
    self as abi, RULE_BITS, RuleKey, SECURITY_IDENTITY_BITS, SecurityIdentityKey, direction, mode,
};
use overlay_api::model::{Direction, PolicyMode, Vni};
use overlay_core::addresses::EgressIpId;
use overlay_core::datapath::reconcile::tables::{
    Entries, GuardEntry, Guards, Limits, Rules, SecurityIdentities, Set, Store, Table,
};
use overlay_core::policies::{FORWARDED_VNI, Id, PortPrefix, RuleEntry, SecurityIdentity};

use super::{InHashMap, get, map, set, unless_missing};
use crate::bpf::DataPath;
use crate::bpf::encode::Encode;

const _: () = assert!(Id::ANYBODY.0[1] == abi::ANYBODY[1] && Id::of_name(1).0[0] == abi::id_of_name(1)[0]);
const _: () = assert!(FORWARDED_VNI == abi::FORWARDED_VNI);

/// The bits of an IPv6 address before the IPv4 address that it stands for.
pub(super) const MAPPED_BITS: u32 = 96;

pub(in crate::bpf) fn guards_are_on(ebpf: &Ebpf) -> Result<bool> {
    Ok(get::<u32>(ebpf, GENERATION, 0)? != 0)
}

/// A random number differs also from those of flows that were carried over from other maps.
impl Set<bool> for DataPath {
    type Error = Error;

    fn set(&mut self, is_on: bool) -> Result<()> {
        let generation = if is_on { rand::random_range(1..=u32::MAX) } else { 0 };
        set(&mut self.ebpf.change(), GENERATION, 0, generation)
    }
}

impl InHashMap for Guards {
    const MAP: &str = GUARDS;
}

impl InHashMap for Limits {
    const MAP: &str = LIMITS;
}

impl DataPath {
    fn read_trie<T: Table<Key: Encode<Raw = Key<K>>, Value: Encode<Raw: Pod>>, K: Pod>(
        &self,
        name: &str,
    ) -> Result<Entries<T>> {
        let trie: LpmTrie<_, K, <T::Value as Encode>::Raw> = LpmTrie::try_from(map(&self.ebpf, name)?)?;
        let entry = |entry: Result<_, _>| {
            entry
                .map_err(Error::new)
                .and_then(|(key, value)| Ok((Encode::decode(&key)?, Encode::decode(&value)?)))
        };
        trie.iter().map(entry).collect::<Result<_>>().with_context(|| format!("reading the BPF map {name}"))
    }
}

pub(super) fn trie<'a, K: Pod, V: Pod>(
    ebpf: &'a mut Ebpf,
    name: &str,
) -> Result<LpmTrie<&'a mut MapData, K, V>> {
    Ok(LpmTrie::try_from(ebpf.map_mut(name).with_context(|| format!("the BPF object has no map {name}"))?)?)
}

macro_rules! in_trie {
    ($table:ty, $name:expr) => {
        impl Store<$table> for DataPath {
            type Error = Error;

            fn read(&self) -> Result<Entries<$table>> {
                self.read_trie::<$table, _>($name)
            }

            fn put(&mut self, key: <$table as Table>::Key, value: <$table as Table>::Value) -> Result<()> {
                let written = trie(&mut self.ebpf.change(), $name)?.insert(&key.encode(), value.encode(), 0);
                written.with_context(|| format!("writing to the BPF map {}", $name))
            }

            fn delete(&mut self, key: <$table as Table>::Key) -> Result<()> {
                type Raw = <<$table as Table>::Value as Encode>::Raw;
                let removed = trie::<_, Raw>(&mut self.ebpf.change(), $name)?.remove(&key.encode());
                unless_missing(removed).with_context(|| format!("removing from the BPF map {}", $name))
            }
        }
    };
}

in_trie!(Rules, RULES);
in_trie!(SecurityIdentities, CLASSES);

impl Encode for () {
    type Raw = u32;

    fn encode(&self) -> u32 {
        1
    }

    fn decode(_: &u32) -> Result<Self> {
        Ok(())
    }
}

impl Encode for Direction {
    type Raw = u8;

    fn encode(&self) -> u8 {
        if *self == Self::In { direction::IN } else { direction::OUT }
    }

    fn decode(raw: &u8) -> Result<Self> {
        Ok(if *raw == direction::IN { Self::In } else { Self::Out })
    }
}

impl Encode for RuleEntry {
    type Raw = Key<RuleKey>;

    fn encode(&self) -> Self::Raw {
        let Self { policy_set, peer, direction, ports: PortPrefix { protocol, port, bits } } = *self;
        let key = RuleKey {
            policy_set: policy_set.0,
            peer: peer.0,
            direction: direction.encode(),
            protocol,
            port: port.to_be_bytes(),
        };
        Key::new(RULE_BITS + u32::from(bits), key)
    }

    fn decode(raw: &Self::Raw) -> Result<Self> {
        let RuleKey { policy_set, peer, direction, protocol, port } = raw.data();
        let bits =
            raw.prefix_len().checked_sub(RULE_BITS).context("a rule's prefix is too short")?.try_into()?;
        let ports = PortPrefix { protocol, port: u16::from_be_bytes(port), bits };
        Ok(Self {
            policy_set: Id(policy_set),
            peer: Id(peer),
            direction: Direction::decode(&direction)?,
            ports,
        })
    }
}

impl Encode for (u32, Option<Vni>, IpNet) {
    type Raw = Key<SecurityIdentityKey>;

    fn encode(&self) -> Self::Raw {
        let (epoch, vni, prefix) = *self;
        let bits = u32::from(prefix.prefix_len()) + if prefix.addr().is_ipv4() { MAPPED_BITS } else { 0 };
        Key::new(
            SECURITY_IDENTITY_BITS + bits,
            SecurityIdentityKey { epoch, vni: vni.map_or(0, Vni::get), address: prefix.addr().encode() },
        )
    }

    fn decode(raw: &Self::Raw) -> Result<Self> {
        let SecurityIdentityKey { epoch, vni, address } = raw.data();
        let bits = raw.prefix_len();
        let bits = bits
            .checked_sub(SECURITY_IDENTITY_BITS + if address.is_v4() { MAPPED_BITS } else { 0 })
            .context("a security identity's prefix is too short")?;
        Ok((epoch, Vni::new(vni).ok(), IpNet::new(IpAddr::decode(&address)?, bits.try_into()?)?))
    }
}

impl Encode for SecurityIdentity {
    type Raw = abi::SecurityIdentity;

    fn encode(&self) -> abi::SecurityIdentity {
        abi::SecurityIdentity { id: self.id.0, is_host: self.is_host.into(), is_near: self.is_near.into() }
    }

    fn decode(raw: &abi::SecurityIdentity) -> Result<Self> {
        Ok(Self { id: Id(raw.id), is_host: raw.is_host != 0, is_near: raw.is_near != 0 })
    }
}

/// The rates of a container.
impl Encode for [u64; 2] {
    type Raw = abi::Limit;

    fn encode(&self) -> abi::Limit {
        abi::Limit { rates: *self, paid_until: [0; 2] }
    }

    fn decode(raw: &abi::Limit) -> Result<Self> {
        Ok(raw.rates)
    }
}

impl Encode for GuardEntry {
    type Raw = abi::Guard;

    fn encode(&self) -> abi::Guard {
        abi::Guard {
            policy_set: self.policy_set.0,
            epoch: self.epoch,
            container: self.container,
            vni: self.vni.map_or(0, Vni::get),
            endpoint: self.endpoint,
            modes: self.modes.map(|mode| match mode {
                Some(PolicyMode::Enforce) => mode::ENFORCE,
                Some(PolicyMode::Audit) => mode::AUDIT,
                Some(PolicyMode::Learn) | None => mode::OPEN,
            }),
            is_watched: self.is_watched.into(),
            is_limited: self.is_limited.into(),
            egress_ip: self.egress_ip.map_or(0, |egress_ip| egress_ip.0.get()),
            is_recorded: self.is_recorded.into(),
        }
    }

    fn decode(raw: &abi::Guard) -> Result<Self> {
        let [out, into] = raw.modes.map(|mode| match mode {
            mode::ENFORCE => Ok(Some(PolicyMode::Enforce)),
            mode::AUDIT => Ok(Some(PolicyMode::Audit)),
            mode::OPEN => Ok(None),
            _ => bail!("a map holds a guard with the unknown mode {mode}"),
        });
        Ok(Self {
            policy_set: Id(raw.policy_set),
            epoch: raw.epoch,
            container: raw.container,
            vni: Vni::new(raw.vni).ok(),
            endpoint: raw.endpoint,
            modes: [out?, into?],
            is_watched: raw.is_watched != 0,
            is_limited: raw.is_limited != 0,
            egress_ip: NonZeroU32::new(raw.egress_ip).map(EgressIpId),
            is_recorded: raw.is_recorded != 0,
        })
    }
}
