//! Delivers what the agent sends to an endpoint on this node in the name of a network's gateway, such as DNS responses. The
//! source MAC address is the gateway's, which contains the VNI, so the subnets of networks may overlap.

use aya_ebpf::programs::TcContext;
use overlay_abi::{DropReason, Mac, vni_of_gateway};

use crate::packet::skb::{self, Outcome};
use crate::{maps, policy};

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let [destination, source] = ctx.load::<[Mac; 2]>(0).map_err(|_| DropReason::Truncated)?;
    let vni = vni_of_gateway(source).ok_or(DropReason::NotGateway)?;
    match maps::destination(vni, destination) {
        Some(destination) if destination.ifindex != 0 => {
            let verdict = skb::redirect_to_endpoint(ctx, destination.ifindex);
            policy::redirect_if_of_host(destination.ifindex);
            Ok(verdict)
        }
        _ => Err(DropReason::UnknownDestination),
    }
}
