//! Runs golden packets through the loaded programs (`BPF_PROG_TEST_RUN`). A test checks the verdict, the drop counters,
//! the packet's bytes and its mark. Each packet that is sent on is also [repeated](crate::cache) as a hit and as a miss of the cache.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use aya::TestRun as _;
use aya::maps::{HashMap, Map, MapData};
use aya::programs::{SchedClassifier, TestRunOptions};
use nix::time::{ClockId, clock_gettime};
use overlay_abi::DropReason;
use overlay_abi::services::Flow;
use overlay_api::model::{MacAddr, Vni};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::{
    Destination, NetworkEntry, NodeEntry, Program, Source, TableAction, VtepEntry,
};
use overlay_harness::pinned_maps;
use overlayd_kernel::bpf::DataPath;

use crate::frames::Mac;
use crate::lab::{self, DATA_PORT, ip};
use crate::netns::{Borrowed, Bpffs, Netns};
use crate::truncation;

pub(crate) const MARK: u32 = 0x6f76;
/// The devices that lead to endpoints; see [`TestNode::new`].
pub(crate) const DEVICES: [&str; 5] = ["ep0", "ep1", "ep2", "ep3", "ep4"];

/// Ordinary veth devices that take the place of the VXLAN device and of the gateway device.
const VXLAN_DEVICE: &str = "vx0";
const GATEWAY_DEVICE: &str = "gw0";

/// A packet for a program, and the result that the test expects.
#[derive(Clone)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) packet: Vec<u8>,
    pub(crate) device: &'static str,
    pub(crate) mark: u32,
    pub(crate) gso_size: u32,
    pub(crate) gso_segs: u32,
    pub(crate) expect: Expect,
}

/// The result that a test expects of one program run.
#[derive(Clone)]
pub(crate) enum Expect {
    /// The packet passes unchanged to the next program, or to the kernel's stack.
    Pass,
    /// The packet is dropped and counted once under this reason.
    Drop(DropReason),
    /// The packet is redirected with these bytes and this mark.
    Redirect(Vec<u8>, u32),
    /// The packet counts as dropped, and a reply with these bytes, such as an ICMP error, goes to its sender.
    DropAndReply(DropReason, Vec<u8>),
}

impl Case {
    pub(crate) fn new(name: &'static str, device: &'static str, packet: Vec<u8>, expect: Expect) -> Self {
        Self { name, packet, device, mark: 0, gso_size: 0, gso_segs: 0, expect }
    }

    pub(crate) fn mark(mut self, mark: u32) -> Self {
        self.mark = mark;
        self
    }

    pub(crate) fn gso_size(mut self, size: u32) -> Self {
        self.gso_size = size;
        self
    }

    pub(crate) fn gso_segs(mut self, segments: u32) -> Self {
        self.gso_segs = segments;
        self
    }
}

/// The result of one program run.
#[derive(PartialEq, Eq)]
pub(crate) struct RunOutput {
    pub(crate) verdict: i32,
    pub(crate) packet: Vec<u8>,
    pub(crate) mark: u32,
    pub(crate) dropped: BTreeMap<DropReason, u64>,
}

/// A node whose programs run one packet at a time.
pub(crate) struct TestNode {
    pub(crate) netns: Netns,
    pub(crate) data_path: DataPath,
    pub(crate) bpffs: Bpffs,
    _programs: Option<Borrowed>,
}

pub(crate) fn mac(index: usize) -> Mac {
    lab::mac(index).bytes()
}

pub(crate) fn vtep(index: u8, v6: bool) -> IpAddr {
    if v6 { ip(&format!("2001:db8::{index}")) } else { ip(&format!("192.0.2.{index}")) }
}

impl TestNode {
    /// Creates a node with its devices, but with empty tables.
    pub(crate) fn empty() -> Self {
        Self::with_data_path(|bpffs| {
            let (data_path, programs) = bpffs.loaded_data_path();
            (data_path, Some(programs))
        })
    }

    fn with_data_path(open: impl FnOnce(&Bpffs) -> (DataPath, Option<Borrowed>)) -> Self {
        let netns = Netns::new();
        for device in DEVICES.iter().chain(&["under0", VXLAN_DEVICE, GATEWAY_DEVICE]) {
            netns.ip(&format!("link add {device} type veth peer name {device}-peer"));
        }
        for command in
            ["link set under0 up", "route add default dev under0", "-6 route add default dev under0"]
        {
            netns.ip(command);
        }
        netns.allow_route_lookups(VXLAN_DEVICE);
        let bpffs = Bpffs::new();
        let (data_path, programs) = netns.enter(|| open(&bpffs));
        Self { netns, data_path, bpffs, _programs: programs }
    }

    /// Creates a node with VTEP 1 and fills its tables. Network 100 has these endpoints:
    ///
    /// - 0 is local, behind ep0.
    /// - 1 is local, behind ep1, and has only an IPv4 address.
    /// - 2 is on VTEP 2.
    /// - 3 is on VTEP 3, to which inner packets of at most 1280 bytes fit.
    /// - 4 is on VTEP 9, which is no peer.
    /// - 5 is on VTEP 2 and is a forwarder: it may send from any IP address.
    ///
    /// Three more devices lead to special endpoints: the one behind ep2 is in an unknown network. The one behind ep3 is
    /// in a network without a gateway, which has another endpoint on VTEP 3. The one behind ep4 is a forwarder.
    pub(crate) fn new(v6: bool) -> Self {
        Self::fill(Self::empty(), v6)
    }

    /// The same for a test that makes maps grow, which loads all loaded programs again. This node loads only those that run.
    pub(crate) fn growing(v6: bool) -> Self {
        Self::fill(Self::with_data_path(|bpffs| (bpffs.data_path(), None)), v6)
    }

    fn fill(mut node: Self, v6: bool) -> Self {
        let vni = lab::vni();
        let ifindex = |device: &str| node.netns.ifindex(device);
        let mut actions = vec![
            TableAction::PutNode(NodeEntry {
                underlay_ifindex: ifindex("under0"),
                vxlan_ifindex: NonZeroU32::new(ifindex(VXLAN_DEVICE)),
                gateway_ifindex: NonZeroU32::new(ifindex(GATEWAY_DEVICE)),
                vtep: vtep(1, v6),
                data_port: DATA_PORT,
                mark: MARK,
                xdp_tx: false,
                xdp_vlan: None,
                ipsec: false,
                direct_routing: false,
                uplinks: [0; 4],
                idle: FlowTimeouts::default(),
                tunnel: None,
            }),
            TableAction::PutNetwork(
                vni,
                NetworkEntry {
                    mtu: 1450,
                    gateway4: "10.1.0.1".parse().ok(),
                    gateway6: "fd00:1::1".parse().ok(),
                    internal: true,
                    metadata: false,
                },
            ),
            TableAction::PutNetwork(
                vni_without_gateway(),
                NetworkEntry { mtu: 1450, gateway4: None, gateway6: None, internal: true, metadata: false },
            ),
            TableAction::PutNeighbour(vni, ip("10.1.0.1"), MacAddr::gateway(vni)),
            TableAction::PutNeighbour(vni, ip("fd00:1::1"), MacAddr::gateway(vni)),
            TableAction::PutVtep(vtep(2, v6), VtepEntry { mtu: 1450, vpn: None, may_route_directly: false }),
            TableAction::PutVtep(vtep(3, v6), VtepEntry { mtu: 1280, vpn: None, may_route_directly: false }),
        ];
        for index in 0..6 {
            let place = match index {
                0 | 1 => Destination::Local { ifindex: ifindex(&format!("ep{index}")) },
                2 => Destination::Remote { vtep: vtep(2, v6), forward: false },
                3 => Destination::Remote { vtep: vtep(3, v6), forward: false },
                5 => Destination::Remote { vtep: vtep(2, v6), forward: true },
                _ => Destination::Remote { vtep: vtep(9, v6), forward: false },
            };
            actions.push(TableAction::PutFdb(vni, lab::mac(index), place));
            for v6 in [false, true] {
                actions.push(TableAction::PutNeighbour(vni, lab::address(index, v6), lab::mac(index)));
            }
        }
        actions.push(TableAction::PutFdb(
            vni_without_gateway(),
            lab::mac(3),
            Destination::Remote { vtep: vtep(3, v6), forward: false },
        ));
        for (index, vni) in
            [(0, vni), (1, vni), (2, Vni::new(999).unwrap()), (3, vni_without_gateway()), (4, vni)]
        {
            let (IpAddr::V4(ip4), IpAddr::V6(ip6)) = (lab::address(0, false), lab::address(0, true)) else {
                unreachable!("one of each family");
            };
            let source = match index {
                1 => Source {
                    vni,
                    mac: lab::mac(1),
                    ip4: "10.1.0.3".parse().ok(),
                    ip6: None,
                    forward: false,
                    serves: true,
                    is_host: false,
                },
                _ => Source {
                    vni,
                    mac: lab::mac(0),
                    ip4: Some(ip4),
                    ip6: Some(ip6),
                    forward: index == 4,
                    serves: true,
                    is_host: false,
                },
            };
            actions.push(TableAction::PutSource(ifindex(DEVICES[index]), source));
        }
        for action in actions {
            node.data_path.apply(&action).unwrap();
        }
        node
    }

    /// Opens a map that the programs write, by its pin.
    pub(crate) fn open_map<K: aya::Pod, V: aya::Pod>(&self, name: &str) -> HashMap<MapData, K, V> {
        let path = pinned_maps(&self.bpffs.dir()).join(name);
        HashMap::try_from(Map::HashMap(MapData::from_pin(path).unwrap())).unwrap()
    }

    /// Changes the flow table so that each flow's latest packet seems to have come `seconds` ago.
    pub(crate) fn age_flows(&self, seconds: i64) {
        // The programs use the same clock.
        let now = Duration::from(clock_gettime(ClockId::CLOCK_MONOTONIC_COARSE).unwrap());
        self.set_times_of_flows(|_| (now.as_nanos() as u64).wrapping_add_signed(-seconds * 1_000_000_000));
    }

    /// Changes the time of each flow's latest packet.
    pub(crate) fn set_times_of_flows(&self, change: impl Fn(u64) -> u64) {
        for (key, flow) in self.data_path.flows().unwrap() {
            assert!(self.data_path.store_flow(key, Flow { seen: change(flow.seen), ..flow }).unwrap());
        }
    }

    /// Checks every case, and then the same packets truncated to every length.
    ///
    /// A truncated packet must not be redirected while its headers still state the old length. If its headers state the
    /// new length, it may be redirected, and the result must be a valid packet.
    pub(crate) fn check(&mut self, program: Program, cases: &[Case]) {
        for case in cases {
            self.check_case(program, case);
            self.check_truncated(program, case);
        }
        for case in cases.iter().filter(|case| case.gso_size == 0) {
            self.check_shortened(program, case);
        }
    }

    /// Checks a case that changes the tables, so that a second run would have another result. The truncated packets run
    /// first.
    pub(crate) fn check_once(&mut self, program: Program, case: &Case) {
        self.check_truncated(program, case);
        self.check_case(program, case);
    }

    fn check_truncated(&mut self, program: Program, case: &Case) {
        let (before, mut dropped) = (self.drop_count(), 0);
        for length in truncation::lengths(min_length(&case.packet), case.packet.len()) {
            let verdict = self.run_without_counters(program, case, &case.packet[..length]).verdict;
            assert!(matches!(verdict, PASS | DROP), "{}, truncated to {length} bytes: {verdict}", case.name);
            dropped += u64::from(verdict == DROP);
        }
        assert_eq!(
            self.drop_count() - before,
            dropped,
            "{}, truncated: the drop counters differ from the verdicts",
            case.name
        );
    }

    /// The number of packets that were dropped so far, for all reasons together.
    fn drop_count(&self) -> u64 {
        self.data_path.drops().unwrap().values().sum()
    }

    fn check_shortened(&mut self, program: Program, case: &Case) {
        for packet in truncation::shortened_frames(&case.packet) {
            let output = self.run_without_counters(program, case, &packet);
            let message = format!("{}, shortened to {} bytes", case.name, packet.len());
            assert!(matches!(output.verdict, PASS | DROP | REDIRECT), "{message}: {}", output.verdict);
            if output.verdict == REDIRECT {
                let fault = truncation::find_fault(&packet, &output.packet);
                assert!(
                    fault.is_none(),
                    "{message}: {fault:?}\n in {}\nout {}",
                    hex(&packet),
                    hex(&output.packet)
                );
            }
        }
    }

    pub(crate) fn check_case(&mut self, program: Program, case: &Case) {
        let output = self.run(program, case, &case.packet);
        let message = format!("{program:?}, {}; dropped: {:?}", case.name, output.dropped);
        match &case.expect {
            Expect::Pass => {
                assert_eq!((output.verdict, output.dropped), (PASS, BTreeMap::new()), "{message}");
                assert_eq!(output.packet, case.packet, "{message}");
            }
            Expect::Drop(reason) => {
                assert_eq!(
                    (output.verdict, output.dropped),
                    (DROP, BTreeMap::from([(*reason, 1)])),
                    "{message}"
                );
            }
            Expect::DropAndReply(reason, packet) => {
                assert_eq!(
                    (output.verdict, output.dropped),
                    (REDIRECT, BTreeMap::from([(*reason, 1)])),
                    "{message}"
                );
                assert!(
                    output.packet == *packet,
                    "{message}\n got {}\nwant {}",
                    hex(&output.packet),
                    hex(packet)
                );
            }
            Expect::Redirect(packet, mark) => {
                assert_eq!((output.verdict, output.dropped), (REDIRECT, BTreeMap::new()), "{message}");
                assert_eq!(output.mark, *mark, "{message}");
                let got = with_fixed_source_port(&output.packet, program);
                assert!(
                    got == with_fixed_source_port(packet, program),
                    "{message}\n got {}\nwant {}",
                    hex(&got),
                    hex(packet)
                );
                self.repeat_from_cache(program, case);
            }
        }
    }

    /// Runs a program on `packet`, with the case's device, mark and GSO fields.
    pub(crate) fn run(&mut self, program: Program, case: &Case, packet: &[u8]) -> RunOutput {
        let before = self.data_path.drops().unwrap();
        let output = self.run_without_counters(program, case, packet);
        let mut dropped = self.data_path.drops().unwrap();
        for (reason, count) in before {
            *dropped.get_mut(&reason).unwrap() -= count;
        }
        dropped.retain(|_, count| *count > 0);
        RunOutput { dropped, ..output }
    }

    /// The same as [`TestNode::run`], but [`RunOutput::dropped`] stays empty. Reading the counters takes much longer
    /// than running a program.
    pub(crate) fn run_without_counters(&mut self, program: Program, case: &Case, packet: &[u8]) -> RunOutput {
        self.data_path.load_program(program).unwrap();
        let mut skb = SkbContext::new();
        skb.set(SkbContext::IFINDEX, self.netns.ifindex(case.device));
        skb.set(SkbContext::MARK, case.mark);
        skb.set(SkbContext::GSO_SIZE, case.gso_size);
        skb.set(SkbContext::GSO_SEGS, case.gso_segs);
        let (mut out, mut skb_out) = (vec![0; 16_384], SkbContext::new());
        let options =
            TestRunOptions { data_in: Some(packet), data_out: Some(&mut out), ..TestRunOptions::default() };
        let result = self.netns.enter(|| match program {
            Program::XdpUnderlay => self.data_path.xdp(program).unwrap().test_run(options),
            _ => self.data_path.classifier(program).unwrap().test_run(TestRunOptions {
                ctx_in: Some(&skb.0),
                ctx_out: Some(&mut skb_out.0),
                ..options
            }),
        });
        let result =
            result.unwrap_or_else(|error| panic!("{}, {} bytes: {error:?}", case.name, packet.len()));
        out.truncate(result.data_size_out as usize);
        RunOutput {
            verdict: verdict(program, result.return_value),
            packet: out,
            mark: skb_out.get(SkbContext::MARK),
            dropped: BTreeMap::new(),
        }
    }

    /// Returns a function that runs a tc program on a packet from this device, for several threads in the node's namespace.
    pub(crate) fn runner(
        &mut self,
        program: Program,
        device: &str,
    ) -> impl Fn(&[u8]) -> (i32, Vec<u8>) + Sync + use<> {
        self.data_path.load_program(program).unwrap();
        let info = self.data_path.classifier(program).unwrap().info().unwrap();
        let classifier = SchedClassifier::from_program_info(info, "runner".into()).unwrap();
        let mut skb = SkbContext::new();
        skb.set(SkbContext::IFINDEX, self.netns.ifindex(device));
        move |packet| {
            let mut out = vec![0; 256];
            let (data_in, data_out, ctx_in) = (Some(packet), Some(&mut out[..]), Some(&skb.0[..]));
            let result = classifier
                .test_run(TestRunOptions { data_in, data_out, ctx_in, ..TestRunOptions::default() })
                .unwrap();
            out.truncate(result.data_size_out as usize);
            (verdict(program, result.return_value), out)
        }
    }

    /// Runs the XDP program on a packet that has no room in front of it, and returns the verdict and the packet. Metadata
    /// takes that room, of which Linux allows enough since 6.8.
    pub(crate) fn run_without_headroom(&mut self, packet: &[u8]) -> (i32, Vec<u8>) {
        const METADATA: usize = 200;
        let (data, mut out) = ([&[0; METADATA], packet].concat(), vec![0; 4096]);
        // The fields of `struct xdp_md` begin with `data` and `data_end`.
        let context = [METADATA, data.len(), 0, 0, 0, 0].map(|field| (field as u32).to_ne_bytes());
        let options = TestRunOptions {
            data_in: Some(&data),
            data_out: Some(&mut out),
            ctx_in: Some(context.as_flattened()),
            ..TestRunOptions::default()
        };
        let result = self.data_path.xdp(Program::XdpUnderlay).unwrap().test_run(options).unwrap();
        let verdict = verdict(Program::XdpUnderlay, result.return_value);
        (verdict, out[METADATA..result.data_size_out as usize].to_vec())
    }
}

/// Converts an XDP verdict to the matching tc verdict, which the cases use.
fn verdict(program: Program, number: u32) -> i32 {
    match (program, number) {
        (Program::XdpUnderlay, XDP_DROP) => DROP,
        (Program::XdpUnderlay, XDP_PASS) => PASS,
        (Program::XdpUnderlay, XDP_TX) => SENT_BACK,
        (Program::XdpUnderlay, XDP_REDIRECT) => REDIRECT,
        (Program::XdpUnderlay, other) => panic!("unexpected XDP verdict {other}"),
        (_, number) => number.cast_signed(),
    }
}

/// The network that has no gateway.
pub(crate) fn vni_without_gateway() -> Vni {
    Vni::new(300).unwrap()
}

/// `TC_ACT_UNSPEC`, which tcx reads as "next program".
pub(crate) const PASS: i32 = -1;
/// `TC_ACT_SHOT`.
pub(crate) const DROP: i32 = 2;
/// `TC_ACT_REDIRECT`.
pub(crate) const REDIRECT: i32 = 7;

/// The packet leaves by the device that it came from, which only XDP programs can demand.
pub(crate) const SENT_BACK: i32 = 100;

const XDP_DROP: u32 = 1;
const XDP_PASS: u32 = 2;
const XDP_TX: u32 = 3;
const XDP_REDIRECT: u32 = 4;

/// The length of the shortest frame that the kernel accepts for a test run. An IP frame needs a complete fixed IP
/// header.
fn min_length(packet: &[u8]) -> usize {
    match packet[12..14] {
        [0x08, 0x00] => 34,
        [0x86, 0xdd] => 54,
        _ => 15,
    }
}

/// Replaces the outer UDP source port by a fixed one. The port depends on a hash that differs from boot to boot, so the
/// test checks only that it is in the dynamic range.
fn with_fixed_source_port(packet: &[u8], program: Program) -> Vec<u8> {
    let mut packet = packet.to_vec();
    // These two programs never encapsulate.
    if matches!(program, Program::TcOverlay | Program::TcGuard) {
        return packet;
    }
    let port = match packet.get(12..14) {
        Some([0x08, 0x00]) if packet[23] == 17 && packet[36..38] == DATA_PORT.to_be_bytes() => 34,
        Some([0x86, 0xdd]) if packet[20] == 17 && packet[56..58] == DATA_PORT.to_be_bytes() => 54,
        _ => return packet,
    };
    assert!(packet[port] >= 0xc0, "source port {:?}", &packet[port..port + 2]);
    packet[port..port + 2].copy_from_slice(&[0xc0, 0]);
    packet
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// `struct __sk_buff`, as the program's context.
struct SkbContext([u8; 192]);

impl SkbContext {
    const MARK: usize = 8;
    const IFINDEX: usize = 40;
    const GSO_SEGS: usize = 164;
    const GSO_SIZE: usize = 176;

    const fn new() -> Self {
        Self([0; 192])
    }

    fn set(&mut self, at: usize, value: u32) {
        self.0[at..at + 4].copy_from_slice(&value.to_ne_bytes());
    }

    fn get(&self, at: usize) -> u32 {
        u32::from_ne_bytes(self.0[at..at + 4].try_into().unwrap())
    }
}
