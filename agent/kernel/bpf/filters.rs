//! Attaches tc programs as filters, for kernels without [`tcx`].
//!
//! The filters belong to the device's clsact qdisc. The kernel keeps them without the agent, as it keeps pinned links. Each has
//! the name of its program.

use std::mem::ManuallyDrop;

use anyhow::{Context as _, Result};
use aya::programs::tc::{
    NlOptions, SchedClassifierLink, TcAttachOptions, TcHandle, qdisc_add_clsact, qdisc_detach_program,
};
use aya::programs::{SchedClassifier, TcAttachType};
use aya::util::KernelVersion;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcAttribute, TcFilterBpfOption, TcMessage, TcOption};
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::net::if_::if_nametoindex;
use overlay_core::datapath::reconcile::tables::Program;

use super::{ALL_PROGRAMS, program_name, tcx};
use crate::netlink::exchange::{self, Exchange};

/// The priorities of the filters. A filter with a lower one runs first.
const FIRST: u16 = 1;
const SECOND: u16 = 2;

/// A program that is attached as a filter.
pub(super) struct Filter {
    /// The name of the filter.
    pub(super) name: String,
    /// The id of its program.
    pub(super) program: u32,
}

/// Returns whether Overlay may have filters on this kernel.
///
/// A kernel before 6.6 that has tcx keeps the filters of earlier agents, and gets links only [where they are needed](suffice).
pub(super) fn are_used() -> bool {
    tcx::is_missing() || KernelVersion::current().is_ok_and(|version| version < KernelVersion::new(6, 6, 0))
}

/// Returns whether a filter would get all packets of a device. A program in tcx, such as Cilium's, may keep them from it.
pub(super) fn suffice(ifname: &str, direction: TcAttachType) -> Result<bool> {
    Ok(are_used() && tcx::programs(ifname, direction)?.is_empty())
}

/// Lists the filters for a program at a device.
pub(super) fn running(program: Program, ifname: &str, direction: TcAttachType) -> Result<Vec<Filter>> {
    let all = list(ifname, direction).with_context(|| format!("listing the filters of {ifname}"))?;
    Ok(all.into_iter().filter(|filter| filter.name == program_name(program)).collect())
}

/// Attaches the program, or replaces an earlier one in one step.
pub(super) fn attach(
    classifier: &mut SchedClassifier,
    program: Program,
    ifname: &str,
    direction: TcAttachType,
) -> Result<()> {
    let (priority, handle) = place(program);
    let link = if running(program, ifname, direction)?.is_empty() {
        // This fails if the qdisc exists. If it fails otherwise, the next step reports that.
        let _ = qdisc_add_clsact(ifname);
        let options = TcAttachOptions::Netlink(NlOptions { priority, handle, classid: None });
        classifier.attach_with_options(ifname, direction, options)?
    } else {
        let earlier = SchedClassifierLink::attached(ifname, direction, priority, handle, None)?;
        classifier.attach_to_link(earlier)?
    };
    // The filter would be removed together with the link's value.
    let _ = ManuallyDrop::new(classifier.take_link(link)?);
    Ok(())
}

/// Detaches the program. One that is not attached is no error.
pub(super) fn detach(program: Program, ifname: &str, direction: TcAttachType) -> Result<()> {
    if if_nametoindex(ifname).is_err() || running(program, ifname, direction)?.is_empty() {
        return Ok(());
    }
    qdisc_detach_program(ifname, direction, program_name(program))
        .with_context(|| format!("detaching {} from {ifname}", program_name(program)))
}

/// Lists all programs of Overlay that are attached as filters, with their devices.
pub(super) fn attached(
    direction: impl Fn(Program) -> Option<TcAttachType>,
) -> Result<Vec<(Program, String)>> {
    let mut attached = Vec::new();
    if !are_used() {
        return Ok(attached);
    }
    for ifname in &exchange::device_names().context("listing the devices")? {
        for program in ALL_PROGRAMS {
            if let Some(direction) = direction(program)
                && !running(program, ifname, direction)?.is_empty()
            {
                attached.push((program, ifname.clone()));
            }
        }
    }
    Ok(attached)
}

/// The priority and handle of a program's filter.
fn place(program: Program) -> (u16, TcHandle) {
    let number =
        ALL_PROGRAMS.into_iter().zip(1..).find(|(of, _)| *of == program).map_or(0, |(_, number)| number);
    // tc_client sees the headers that tc_ethernet adds.
    let priority = if program == Program::TcEthernet { FIRST } else { SECOND };
    (priority, TcHandle::new(0, number))
}

/// Lists all filters with a program, in the order in which they run. Where Overlay has none, the others do not matter.
pub(super) fn list(ifname: &str, direction: TcAttachType) -> Result<Vec<Filter>> {
    /// The parents of the filters for incoming and for outgoing packets, see `tc-bpf(8)`.
    const INGRESS: u32 = 0xffff_fff2;
    const EGRESS: u32 = 0xffff_fff3;
    if !are_used() {
        return Ok(Vec::new());
    }
    let mut request = TcMessage::default();
    request.header.index = if_nametoindex(ifname)?.try_into()?;
    request.header.parent = if direction == TcAttachType::Ingress { INGRESS } else { EGRESS }.into();
    let messages = Exchange::open(NETLINK_ROUTE)?.list(RouteNetlinkMessage::GetTrafficFilter(request))?;
    let filters = messages.into_iter().filter_map(|message| match message {
        RouteNetlinkMessage::NewTrafficFilter(filter) => read(filter),
        _ => None,
    });
    Ok(filters.collect())
}

/// Reads the filter from a message; `None` if it is none with a program.
fn read(message: TcMessage) -> Option<Filter> {
    let (mut name, mut program) = (None, None);
    let options = message.attributes.into_iter().filter_map(|attribute| match attribute {
        TcAttribute::Options(options) => Some(options),
        _ => None,
    });
    for option in options.flatten() {
        match option {
            TcOption::Bpf(TcFilterBpfOption::ProgName(text)) => name = Some(text),
            TcOption::Bpf(TcFilterBpfOption::ProgId(id)) => program = Some(id),
            _ => {}
        }
    }
    Some(Filter { name: name?, program: program? })
}
