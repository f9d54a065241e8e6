//! The connections of guarded devices: reads those that the programs have counted, and tells them of those that were open before.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use aya::maps::MapData;
use aya::programs::{SchedClassifier, TestRun as _, TestRunOptions};
use overlay_abi::notes::Count;
use overlay_abi::policies::map::{OPENINGS, OPENINGS_SIZE};
use overlay_abi::policies::{self as abi, OpenConnection, direction, judged, outcome};
use overlay_abi::program::ADOPT_FLOW;
use overlay_abi::services::{FlowKey, scope};
use overlay_api::model::{Direction, Ports};
use overlay_api::{FlowState, Verdict};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::flows::is_live;
use overlay_core::policies::Outcome;

use super::encode::{Encode as _, liveness};
use super::notes::Notes;
use super::object::load_apart;
use super::{DataPath, Observer, batch, pod, tables};
use crate::clock;
use crate::ports::Connected;

/// Connections of one device with one peer on one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Opening {
    /// The index of the guarded device.
    pub device: u32,
    /// Who has opened them.
    pub direction: Direction,
    /// The other end.
    pub peer: OpeningPeer,
    /// The server's port.
    pub ports: Ports,
    /// What the policies have said.
    pub verdict: Verdict,
    /// How far the best of them has come.
    pub outcome: Outcome,
    /// Their number. Those that were opened before the last reading do not count, unless their verdict has changed.
    pub count: u64,
}

/// The other end of an [`Opening`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpeningPeer {
    /// The endpoint with this address in the device's network.
    Endpoint(IpAddr),
    /// The host. As for the outside, the address is missing if there were too many clients.
    Host(Option<IpAddr>),
    /// Anything else.
    Outside(Option<IpAddr>),
}

/// Reads what the programs count. There may be only one.
pub struct Openings {
    counts: MapData,
    notes: Notes,
}

impl Openings {
    /// Takes the connections since the last call, and the number of further ones for which the programs had no room. Of two verdicts
    /// for the same ends, the better one comes last.
    ///
    /// # Errors
    /// A map cannot be read.
    pub fn take(&mut self) -> Result<(Vec<Opening>, u64)> {
        let mut sums = BTreeMap::new();
        let counted = batch::take::<abi::Opening, u64>(&self.counts)?;
        for (raw, counts) in counted.iter().filter(|(raw, _)| raw.device != 0) {
            let it = decode(raw)?;
            let sum =
                sums.entry((Reverse(it.verdict), it.device, it.direction, it.peer, it.ports)).or_insert(it);
            sum.outcome = sum.outcome.max(it.outcome);
            sum.count += counts.iter().sum::<u64>();
        }
        let lost = self.notes.read(Count::OpeningsLost)?;
        if lost > 0 {
            self.notes.write(Count::OpeningsLost, 0)?;
        }
        Ok((sums.into_values().collect(), lost))
    }
}

impl Observer {
    /// The kinds of connections that are open, each with the time since that was last certain. Clients outside are left out if they
    /// are too many. This reads the whole flow table, and blocks.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn still_open(&self, idle: &FlowTimeouts) -> Result<BTreeMap<Opening, Duration>> {
        let now = clock::since_boot();
        let mut open = BTreeMap::new();
        self.for_each_guarded_flow(|key, flow| {
            if flow.judged & judged::VERDICT == judged::DENIED || flow.origin == abi::origin::UNKNOWN {
                return Ok(());
            }
            let (state, idle_for) = liveness(key, flow, now)?;
            let is_out = flow.judged & judged::DIRECTION == direction::OUT;
            let is_client = !is_out && flow.judged & judged::ENDPOINT == 0;
            let age = match state {
                _ if !is_live(state, idle_for, idle) || is_client && open.len() >= OPENINGS_SIZE as usize => {
                    return Ok(());
                }
                FlowState::Established => Duration::ZERO,
                FlowState::Stream => idle_for,
                _ => return Ok(()),
            };
            let raw = abi::Opening {
                device: key.vni,
                peer: flow.address,
                port: if is_out { key.destination_port } else { key.source_port },
                protocol: key.protocol,
                judged: flow.judged & !outcome::BITS,
            };
            let least = open.entry(decode(&raw)?).or_insert(age);
            *least = age.min(*least);
            Ok(())
        })?;
        Ok(open)
    }
}

fn decode(raw: &abi::Opening) -> Result<Opening> {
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
        outcome: match raw.judged & outcome::BITS {
            outcome::OPENED => Outcome::Opened,
            outcome::REFUSED => Outcome::Refused,
            _ => Outcome::Answered,
        },
        count: 0,
    })
}

impl DataPath {
    /// Returns the reader of the connections that the programs count.
    ///
    /// # Errors
    /// A map cannot be opened.
    pub fn openings(&self) -> Result<Openings> {
        Ok(Openings { counts: tables::duplicate(&self.ebpf, OPENINGS)?, notes: Notes::of(&self.ebpf)? })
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
        load_apart(&mut self.ebpf.change(), &self.dir, &[ADOPT_FLOW])?;
        let [own, other] = [own, other].map(|end| (end.ip().encode(), end.port()));
        let key = FlowKey::new(scope::GUARDED, device, *protocol, own, other);
        let frame = OpenConnection { header: [0; _], direction: direction.encode().into(), key };
        let program = self.ebpf.program(ADOPT_FLOW).context("the BPF object has no program adopt_flow")?;
        let options = TestRunOptions { data_in: Some(pod::bytes(&frame)), ..TestRunOptions::default() };
        <&SchedClassifier>::try_from(program)?.test_run(options)?;
        Ok(())
    }
}
