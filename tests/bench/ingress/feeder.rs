//! Feeds raw frames to a node, and counts and drops those that it forwards. `floor/ingress.rs` has the programs.
//!
//! One system call sends a burst of frames as datagrams over a veth pair, at whose end XDP unpacks them. The kernel does
//! all the work of the node before that call returns.

use std::net::UdpSocket;
use std::time::Instant;

use anyhow::{Context as _, Result};
use aya::maps::Array;
use aya::{Ebpf, EbpfLoader};
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{setsockopt, sockopt};
use overlay_harness::{Lab, Node};

use super::traffic::{Frames, SIGNATURE};
use crate::floor_programs::{self, attach_xdp};
use crate::paths::{self, UNDERLAY, ethtool};
use crate::report::median;

const BURST: usize = 32;
const BURSTS: usize = 100;
/// The frames in one turn.
pub(super) const TURN: usize = BURST * BURSTS;

pub(super) struct Feeder {
    socket: UdpSocket,
    programs: Ebpf,
}

impl Feeder {
    /// The sink runs in the hook that suits what the node sends. Otherwise the kernel would convert each packet for it.
    pub(super) fn attach(lab: &Lab, node: &Node, sends_from_xdp: bool) -> Result<Self> {
        let (switch, port) = (lab.switch()?, node.name());
        let source = format!("source-{port}");
        let sender = lab.namespace(&source)?;
        switch.ip(&format!("link add {source} up type veth peer name eth0 netns {sender}"))?;
        paths::configure(&sender, "eth0", 0)?;
        ethtool(&sender, "eth0", "tx-udp-segmentation off")?;
        ethtool(switch, port, "tx off")?;
        // A veth takes raw frames only if it has GRO or XDP.
        ethtool(node.netns(), UNDERLAY, "gro on")?;
        let programs = switch.run(|| {
            let mut programs = EbpfLoader::new()
                .override_global("SWITCH_PORT", &if_nametoindex(port)?, true)
                .override_global("SIGNATURE", &SIGNATURE, true)
                .load(floor_programs::PROGRAMS)?;
            attach_xdp(&mut programs, "source", &[source.as_str()])?;
            if sends_from_xdp {
                attach_xdp(&mut programs, "xdp_sink", &[port])?;
            } else {
                floor_programs::attach(&mut programs, &[("tc_sink", port)])?;
            }
            Ok(programs)
        })?;
        let socket = sender.run(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
        socket.connect((paths::endpoint_address(1), 9))?;
        Ok(Self { socket, programs })
    }

    /// Returns the nanoseconds for one frame. The median leaves out the bursts that another process has interrupted.
    pub(super) fn turn(&self, frames: &mut Frames) -> Result<f64> {
        let length = frames.frame_len();
        setsockopt(&self.socket, sockopt::UdpGsoSegment, &i32::try_from(length)?)?;
        let (mut burst, mut times) = (vec![0; BURST * length], [0.0; BURSTS]);
        for time in &mut times {
            burst.chunks_exact_mut(length).for_each(|frame| frames.write_next(frame));
            let started = Instant::now();
            self.socket.send(&burst)?;
            *time = started.elapsed().as_secs_f64();
        }
        Ok(median(&times) * 1e9 / BURST as f64)
    }

    /// The number of frames that the node has sent on in VXLAN so far.
    pub(super) fn forwarded(&self) -> Result<u64> {
        let map = self.programs.map("FORWARDED").context("the sink has no counter")?;
        Ok(Array::<_, u64>::try_from(map)?.get(&0, 0)?)
    }
}
