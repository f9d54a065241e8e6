//! The connections of guarded devices: reads those that the programs have counted, and tells them of those that were open before.

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use aya::maps::{Array, Map, MapData};
use aya::programs::{SchedClassifier, TestRun as _, TestRunOptions};
use overlay_abi::policies::map::{OPENINGS, OPENINGS_LOST};
use overlay_abi::policies::{self as abi, OpenConnection, judged};
use overlay_abi::program::ADOPT_FLOW;
use overlay_abi::services::{FlowKey, scope};
use overlay_api::Verdict;
use overlay_api::model::{Direction, Ports};

use super::encode::Encode as _;
use super::object::load_apart;
use super::{DataPath, batch, pod, tables};
use crate::ports::Connected;

/// Connections of one device with one peer on one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Opening {
    /// The index of the guarded device.
    pub device: u32,
    /// Who has opened them.
    pub direction: Direction,
    /// The other end.
    pub peer: OpeningPeer,
    /// The server's port.
    pub ports: Ports,
    /// What has become of them.
    pub verdict: Verdict,
    /// Their number. Those that were open before the policies changed do not count.
    pub count: u64,
}

/// The other end of an [`Opening`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpeningPeer {
    /// The endpoint with this address in the device's network.
    Endpoint(IpAddr),
    /// The host. As for the outside, only a server's address is known.
    Host(Option<IpAddr>),
    /// Anything else.
    Outside(Option<IpAddr>),
}

/// Reads what the programs count. There may be only one.
pub struct Openings {
    counts: MapData,
    lost: Array<MapData, u64>,
}

impl Openings {
    /// Takes the connections since the last call, and the number of further ones for which the programs had no room.
    ///
    /// # Errors
    /// A map cannot be read.
    pub fn take(&mut self) -> Result<(Vec<Opening>, u64)> {
        let counted = batch::take::<abi::Opening, u64>(&self.counts)?;
        let lost = self.lost.get(&0, 0)?;
        if lost > 0 {
            self.lost.set(0, 0, 0)?;
        }
        Ok((
            counted
                .iter()
                .map(|(opening, counts)| decode(opening, counts.iter().sum()))
                .collect::<Result<_>>()?,
            lost,
        ))
    }
}

fn decode(raw: &abi::Opening, count: u64) -> Result<Opening> {
    let address = IpAddr::decode(&raw.peer)?;
    let known = (!raw.peer.is_none()).then_some(address);
    Ok(Opening {
        device: raw.device,
        direction: Direction::decode(&(raw.judged & judged::DIRECTION))?,
        peer: match raw.judged & (judged::ENDPOINT | judged::HOST) {
            judged::ENDPOINT => OpeningPeer::Endpoint(address),
            0 => OpeningPeer::Outside(known),
            _ => OpeningPeer::Host(known),
        },
        ports: Ports::one(raw.protocol, raw.port),
        verdict: match raw.judged & judged::VERDICT {
            judged::ALLOWED => Verdict::Allowed,
            judged::AUDITED => Verdict::Audited,
            _ => Verdict::Denied,
        },
        count,
    })
}

impl DataPath {
    /// Returns the reader of the connections that the programs count.
    ///
    /// # Errors
    /// A map cannot be opened.
    pub fn openings(&self) -> Result<Openings> {
        let lost = Map::Array(tables::duplicate(&self.ebpf, OPENINGS_LOST)?).try_into()?;
        Ok(Openings { counts: tables::duplicate(&self.ebpf, OPENINGS)?, lost })
    }

    /// Has a connection judged that was open before its device was guarded.
    ///
    /// # Errors
    /// The kernel refuses the program.
    pub fn adopt(
        &mut self,
        device: u32,
        Connected { protocol, own, other, direction }: &Connected,
    ) -> Result<()> {
        load_apart(&mut self.ebpf, &self.dir, &[ADOPT_FLOW])?;
        let [own, other] = [own, other].map(|end| (end.ip().encode(), end.port()));
        let key = FlowKey::new(scope::GUARDED, device, *protocol, own, other);
        let frame = OpenConnection { header: [0; _], direction: direction.encode().into(), key };
        let program = self.ebpf.program(ADOPT_FLOW).context("the BPF object has no program adopt_flow")?;
        let options = TestRunOptions { data_in: Some(pod::bytes(&frame)), ..TestRunOptions::default() };
        <&SchedClassifier>::try_from(program)?.test_run(options)?;
        Ok(())
    }
}
