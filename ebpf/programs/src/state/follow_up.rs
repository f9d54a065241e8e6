//! Does the [tasks] that a packet has left for its flows. This step ends the way of each packet, and has the stack to itself.

use overlay_abi::notes::Count;
use overlay_abi::services::{scope, state};

use super::flow_table::{self, tasks};
use super::{choice, flow, notes, port_shortage};

/// A packet without tasks costs the reading of one number.
#[inline(always)]
pub fn run() {
    if tasks::are_left() {
        do_tasks(0);
    }
}

/// Does the tasks, and returns a program's result.
#[inline(always)]
pub fn after<T>(result: T) -> T {
    run();
    result
}

/// Does the tasks of a program that the agent runs, and returns its result. Its connections need no proof.
#[inline(always)]
pub fn after_agent<T>(result: T) -> T {
    do_tasks(tasks::PROVEN);
    result
}

#[inline(always)]
fn do_tasks(of_all: u32) {
    let _ = (0..tasks::MAX_TASKS).all(|n| do_task(n, of_all));
    tasks::clear();
}

/// False if there is no task with this number. A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn do_task(n: u32, of_all: u32) -> bool {
    let Some(task) = tasks::get(n) else { return false };
    // SAFETY: only this function rereads flows.
    let Some(own) = (unsafe { flow_table::reread(task.slot, task.version) }) else { return true };
    let bits = task.bits | of_all;
    let mut is_proven = bits & tasks::PROVEN != 0;
    if choice::only_names_backend(&own.key, own.port) {
        // Nothing shows here whether a client or its reset is real. So it counts what the loss of the flow would cost.
        is_proven = !choice::is_cheap_to_lose(&own.key, &own.flow);
        if is_proven && own.state == state::RST && flow::sees_no_replies(own) {
            own.set_state(state::DOUBTED, own.seen);
        }
    } else if task.bits & (tasks::PROVEN | tasks::SHARE_STATE) != 0 {
        flow_table::tell_partners(own, task.bits);
    }
    if task.bits & tasks::PROVEN != 0 && own.key.scope == scope::SNAT_REPLY {
        port_shortage::relieve(&own.key, own.seen);
    }
    if own.is_waiting() && !flow_table::admit_flow(own, is_proven) && bits & tasks::NEW != 0 {
        notes::raise(Count::FlowsRefused);
    }
    true
}
