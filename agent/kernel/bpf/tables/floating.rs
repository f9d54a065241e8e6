//! The maps of floating addresses and of their egress IPs.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use aya::maps::lpm_trie::{Key, LpmTrie};
use overlay_abi::floating::map::{CANDIDATES, EXITS, FLOATING};
use overlay_abi::floating::{Candidate, CandidateKey, EgressIp, Floating, egress_mac};
use overlay_abi::{Address, VtepKey};
use overlay_core::addresses::EgressIpId;
use overlay_core::datapath::reconcile::floating::{CandidateEntry, Candidates, EgressIpEntry, FloatingEntry};

use super::policies::trie;
use super::{entries, map};
use crate::bpf::DataPath;
use crate::bpf::encode::Encode;

const _: () = assert!(matches!(egress_mac(0).first_chunk(), Some(&EgressIpId::MAC_PREFIX)));

impl DataPath {
    /// Reads the floating addresses. The programs change them too.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn observe_floating(&self) -> Result<BTreeMap<IpAddr, FloatingEntry>> {
        entries(&self.ebpf, FLOATING, |key: &VtepKey| IpAddr::decode(&key.address), FloatingEntry::decode)
    }

    /// Writes the entry of a floating address, or removes it.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn set_floating(&mut self, address: IpAddr, entry: Option<FloatingEntry>) -> Result<()> {
        let key = VtepKey { address: address.encode() };
        match entry {
            Some(entry) => self.insert(FLOATING, key, entry.encode()),
            None => self.remove::<_, Floating>(FLOATING, key),
        }
    }

    /// Makes these the egress IPs, and no others.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn set_egress_ips(&mut self, desired: &BTreeMap<EgressIpId, EgressIpEntry>) -> Result<()> {
        let mut observed = entries(&self.ebpf, EXITS, |id: &u32| Ok(*id), |raw: &EgressIp| Ok(*raw))?;
        for (EgressIpId(id), EgressIpEntry { holder, families: [v4, v6], .. }) in desired {
            let wanted = EgressIp { holder: holder.encode(), has_v4: (*v4).into(), has_v6: (*v6).into() };
            if observed.remove(&id.get()) != Some(wanted) {
                self.insert(EXITS, id.get(), wanted)?;
            }
        }
        observed.into_keys().try_for_each(|id| self.remove::<_, EgressIp>(EXITS, id))
    }

    /// Reads the nodes whose notices the programs follow. The programs raise their terms.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn observe_candidates(&self) -> Result<Candidates> {
        let mut all = Candidates::new();
        for entry in LpmTrie::<_, CandidateKey, Candidate>::try_from(map(&self.ebpf, CANDIDATES)?)?.iter() {
            let (key, Candidate { ip4, ip6, term }) = entry.context("reading the BPF map CANDIDATES")?;
            let CandidateKey { egress_ip, vtep } = key.data();
            let ips =
                [ip4, ip6].iter().filter(|ip| !ip.is_none()).map(IpAddr::decode).collect::<Result<_>>()?;
            all.insert(
                (EgressIpId(egress_ip.try_into()?), IpAddr::decode(&vtep)?),
                CandidateEntry { ips, term },
            );
        }
        Ok(all)
    }

    /// Makes these the candidates, and no others.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn set_candidates(&mut self, desired: &Candidates) -> Result<()> {
        let observed = self.observe_candidates()?;
        let mut ebpf = self.ebpf.change();
        let mut trie = trie::<CandidateKey, Candidate>(&mut ebpf, CANDIDATES)?;
        let raw = |(EgressIpId(id), vtep): &(EgressIpId, IpAddr)| {
            Key::new(CandidateKey::BITS, CandidateKey { egress_ip: id.get(), vtep: vtep.encode() })
        };
        for (key, entry) in desired.iter().filter(|(key, entry)| observed.get(key) != Some(entry)) {
            let of_family =
                |v4| entry.ips.iter().find(|ip| ip.is_ipv4() == v4).map_or(Address::NONE, |ip| ip.encode());
            let wanted = Candidate { ip4: of_family(true), ip6: of_family(false), term: entry.term };
            trie.insert(&raw(key), wanted, 0).context("writing to the BPF map CANDIDATES")?;
        }
        for key in observed.keys().filter(|key| !desired.contains_key(key)) {
            trie.remove(&raw(key)).context("removing from the BPF map CANDIDATES")?;
        }
        Ok(())
    }
}

impl Encode for FloatingEntry {
    type Raw = Floating;

    fn encode(&self) -> Floating {
        let (device, mac) = self.answers_on.unwrap_or_default();
        Floating {
            holder: self.holder.map_or(Address::NONE, |it| it.encode()),
            device,
            mac,
            rival: self.rival.unwrap_or_default(),
        }
    }

    fn decode(raw: &Floating) -> Result<Self> {
        Ok(Self {
            holder: (!raw.holder.is_none()).then(|| IpAddr::decode(&raw.holder)).transpose()?,
            answers_on: (raw.device != 0).then_some((raw.device, raw.mac)),
            rival: Some(raw.rival).filter(|mac| *mac != [0; 6]),
        })
    }
}
