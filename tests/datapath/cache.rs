//! The cache of finished headers must never change what becomes of a packet. So after each hit, the same packet takes the slow path,
//! and both results are compared.

mod direct_routing;
mod lasting;
mod mixed;
mod race;
pub(crate) mod traffic;
mod validity;
mod ways;

use overlay_abi::services::{Flow, state};
use overlay_core::datapath::reconcile::tables::Program;
use overlay_packet::ip::protocol;

use crate::node::{Case, MARK, RunOutput, TestNode, hex};

/// The fifth packet makes the entry, and the next one hits.
const REPETITIONS: usize = 8;

impl TestNode {
    /// Runs a packet, and returns whether it was a hit. If so, the slow path must have the same result.
    fn run_compared(&mut self, program: Program, case: &Case) -> (RunOutput, bool) {
        let hits = self.data_path.cache_hits().unwrap();
        let cached = self.run_without_counters(program, case, &case.packet);
        if self.data_path.cache_hits().unwrap() == hits {
            return (cached, false);
        }
        self.data_path.use_cache(false);
        let slow = self.run_without_counters(program, case, &case.packet);
        self.data_path.use_cache(true);
        let has_next_hop_expired = (cached.mark, slow.mark) == (!MARK, MARK);
        assert!(
            has_next_hop_expired || cached == slow,
            "{program:?}, {}\n  in {}\n hit {} {:#x} {}\nmiss {} {:#x} {}",
            case.name,
            hex(&case.packet),
            cached.verdict,
            cached.mark,
            hex(&cached.packet),
            slow.verdict,
            slow.mark,
            hex(&slow.packet),
        );
        (cached, true)
    }

    /// Repeats a packet until it is a hit, and returns whether it has become one. The flows are afterwards as they were.
    pub(crate) fn repeat_from_cache(&mut self, program: Program, case: &Case) -> bool {
        if !matches!(program, Program::TcEndpoint | Program::TcUnderlay | Program::TcEthernet) {
            return false;
        }
        let before = self.data_path.flows().unwrap();
        self.make_streams();
        let is_hit = (0..REPETITIONS).any(|_| self.run_compared(program, case).1);
        let after = self.data_path.flows().unwrap();
        for (key, flow) in before.into_iter().filter(|entry| !after.contains(entry)) {
            assert!(self.data_path.store_flow(key, flow).unwrap());
        }
        is_hit
    }

    /// Does to all flows of UDP what a second of packets would.
    fn make_streams(&self) {
        for (key, flow) in self.data_path.flows().unwrap() {
            if key.protocol == protocol::UDP && flow.state != state::ESTABLISHED {
                assert!(self.data_path.store_flow(key, Flow { state: state::ESTABLISHED, ..flow }).unwrap());
            }
        }
    }
}
