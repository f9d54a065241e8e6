//! A virtual cable between two devices. With TAP devices, one is the host end of a virtual machine's interface, and the other
//! one is the interface inside. With TUN devices, whose packets have no Ethernet headers, they are the ends of a VPN. The
//! cable checks that every packet has a valid length and complete checksums, as on a physical link.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use etherparse::{NetSlice, SlicedPacket, TransportSlice};
use tun_tap::{Iface, Mode};

use crate::netns::Netns;

/// The length of an Ethernet header.
const ETHERNET_HEADER: usize = 14;
const VXLAN_PORT: u16 = 4789;

/// A connected cable.
pub struct Cable {
    ends: [(Netns, String); 2],
    done: Arc<AtomicBool>,
    /// The number of packets that passed the cable.
    carried: Arc<AtomicU64>,
    /// One thread for each direction.
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Cable {
    /// Creates a device in each namespace and forwards packets between them. None may be larger than `mtu`.
    ///
    /// # Errors
    /// The kernel refuses a device.
    pub fn connect(mode: Mode, one: (&Netns, &str), other: (&Netns, &str), mtu: u16) -> Result<Self> {
        Self::with_delay(mode, one, other, mtu, Duration::ZERO)
    }

    /// As [`Cable::connect`], but each packet takes the time `delay`. Not every kernel has netem.
    ///
    /// # Errors
    /// The kernel refuses a device.
    pub fn with_delay(
        mode: Mode,
        one: (&Netns, &str),
        other: (&Netns, &str),
        mtu: u16,
        delay: Duration,
    ) -> Result<Self> {
        let ends = [one, other].map(|(netns, name)| (netns.clone(), name.to_owned()));
        let [one, other] = [device(mode, one)?, device(mode, other)?];
        let (done, carried) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let threads = [(&one, &other), (&other, &one)].map(|(from, to)| {
            let (from, to) = (Arc::clone(from), Arc::clone(to));
            let (done, carried) = (Arc::clone(&done), Arc::clone(&carried));
            std::thread::spawn(move || forward(&from, sender(to, delay), mtu, &done, &carried))
        });
        Ok(Self { ends, done, carried, threads: threads.into() })
    }

    /// Ends the cable, and checks that it was used.
    ///
    /// # Errors
    /// A packet was invalid, or there were only a few.
    pub fn stop(mut self) -> Result<()> {
        self.disconnect();
        for thread in std::mem::take(&mut self.threads) {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        ensure!(
            self.carried.load(Ordering::Relaxed) > 1000,
            "too few packets passed the cable for a transfer"
        );
        Ok(())
    }
}

impl Cable {
    /// Deletes the devices, which wakes the threads that read from them.
    fn disconnect(&self) {
        self.done.store(true, Ordering::Relaxed);
        for (netns, name) in &self.ends {
            // This fails if both threads have already ended and closed the devices. Joining them returns the cause.
            let _ = netns.ip(&format!("link delete {name}"));
        }
    }
}

impl Drop for Cable {
    fn drop(&mut self) {
        self.disconnect();
    }
}

fn device(mode: Mode, (netns, name): (&Netns, &str)) -> Result<Arc<Iface>> {
    netns
        .run(|| Ok(Arc::new(Iface::without_packet_info(name, mode)?)))
        .context("creating a TAP or TUN device")
}

type Sender = Box<dyn Fn(&[u8])>;

/// Returns a function that sends a frame after `delay`. Sending fails while the device is still down.
fn sender(to: Arc<Iface>, delay: Duration) -> Sender {
    if delay.is_zero() {
        return Box::new(move |frame| drop(to.send(frame)));
    }
    let (queue, frames) = mpsc::channel::<(Instant, Vec<u8>)>();
    std::thread::spawn(move || {
        for (due, frame) in frames {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            drop(to.send(&frame));
        }
    });
    Box::new(move |frame| drop(queue.send((Instant::now() + delay, frame.to_vec()))))
}

fn forward(
    from: &Iface,
    send: impl Fn(&[u8]),
    mtu: u16,
    done: &AtomicBool,
    carried: &AtomicU64,
) -> Result<()> {
    let mut frame = vec![0; 1 << 16];
    loop {
        let length = match from.recv(&mut frame) {
            Ok(length) => length,
            Err(_) if done.load(Ordering::Relaxed) => return Ok(()),
            Err(error) => return Err(error).context("reading from a device"),
        };
        let frame = &frame[..length];
        check(frame, from.mode(), mtu)
            .with_context(|| format!("a packet of {length} bytes: {frame:02x?}"))?;
        carried.fetch_add(1, Ordering::Relaxed);
        send(frame);
    }
}

/// Checks the length of a packet and all its checksums.
fn check(frame: &[u8], mode: Mode, mtu: u16) -> Result<()> {
    let (header, packet) = match mode {
        Mode::Tap => (ETHERNET_HEADER, SlicedPacket::from_ethernet(frame)?),
        Mode::Tun => (0, SlicedPacket::from_ip(frame)?),
    };
    ensure!(frame.len() <= usize::from(mtu) + header, "the packet is larger than the MTU of {mtu} bytes");
    let Some(net) = packet.net else { return Ok(()) };
    let header4 = match &net {
        NetSlice::Ipv4(ip) => {
            let header = ip.header().to_header();
            ensure!(
                header.header_checksum == header.calc_header_checksum(),
                "the IPv4 header checksum is wrong"
            );
            Some(header)
        }
        _ => None,
    };
    let header6 = match &net {
        NetSlice::Ipv6(ip) => Some(ip.header().to_header()),
        _ => None,
    };
    let (found, right) = match (packet.transport, header4, header6) {
        (Some(TransportSlice::Tcp(tcp)), Some(ip), _) => {
            (tcp.checksum(), tcp.to_header().calc_checksum_ipv4(&ip, tcp.payload())?)
        }
        (Some(TransportSlice::Tcp(tcp)), _, Some(ip)) => {
            (tcp.checksum(), tcp.to_header().calc_checksum_ipv6(&ip, tcp.payload())?)
        }
        // VXLAN has no checksum.
        (Some(TransportSlice::Udp(udp)), ..)
            if udp.destination_port() == VXLAN_PORT && udp.checksum() == 0 =>
        {
            return Ok(());
        }
        (Some(TransportSlice::Udp(udp)), Some(ip), _) => {
            (udp.checksum(), udp.to_header().calc_checksum_ipv4(&ip, udp.payload())?)
        }
        (Some(TransportSlice::Udp(udp)), _, Some(ip)) => {
            (udp.checksum(), udp.to_header().calc_checksum_ipv6(&ip, udp.payload())?)
        }
        (Some(TransportSlice::Icmpv4(icmp)), ..) => {
            (icmp.checksum(), icmp.icmp_type().calc_checksum(icmp.payload()))
        }
        (Some(TransportSlice::Icmpv6(icmp)), _, Some(ip)) => {
            (icmp.checksum(), icmp.icmp_type().calc_checksum(ip.source, ip.destination, icmp.payload())?)
        }
        // The checksum of a fragment covers the complete datagram, which only the receiver can check.
        (None, ..) => return Ok(()),
        // The bridge itself sends IGMP packets, which are not forwarded.
        (Some(TransportSlice::Igmp(_)), ..) => return Ok(()),
        (transport, ..) => bail!("an unexpected transport protocol: {transport:?}"),
    };
    // One's complement has two representations of zero. The kernel writes 0xffff where etherparse returns 0.
    let same = found == right || (found, right) == (0xffff, 0);
    ensure!(same, "the checksum is {found:#06x} instead of {right:#06x}");
    Ok(())
}
