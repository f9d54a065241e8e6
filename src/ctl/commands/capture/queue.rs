//! The packets that wait to be written as pcap, and the counts of a capture. Adding a packet never waits.

use std::collections::VecDeque;
use std::io::{self, BufWriter, Write};

use overlay_api::Capture;
use parking_lot::{Condvar, Mutex, MutexGuard};
use pcap_file::Endianness;
use pcap_file::pcap::{PcapHeader, PcapPacket, PcapWriteError, PcapWriter};

/// How many bytes may wait. Further packets are lost.
const MAX_BYTES: usize = 8 << 20;
/// How many packets are written at once, at most.
const BATCH: usize = 64;

#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Default)]
struct Backlog {
    packets: VecDeque<PcapPacket<'static>>,
    /// The memory of these packets and of those that are being written.
    bytes: usize,
    is_closed: bool,
    received: u64,
    written: u64,
    /// The packets that the agent has not been able to send.
    lost_before: u64,
}

impl Queue {
    /// Adds a packet, unless the queue is full. Returns whether it was added.
    pub(super) fn push(&self, packet: PcapPacket<'static>) -> bool {
        let mut state = self.state();
        state.received += 1;
        let has_room = state.bytes + memory(&packet) <= MAX_BYTES;
        if has_room {
            state.bytes += memory(&packet);
            state.packets.push_back(packet);
            self.changed.notify_one();
        }
        has_room
    }

    pub(super) fn set_lost_before(&self, packets: u64) {
        self.state().lost_before = packets;
    }

    pub(super) fn close(&self) {
        self.state().is_closed = true;
        self.changed.notify_one();
    }

    /// Writes the file, until the queue is closed and empty. No packet waits in a buffer for the next one.
    pub(super) fn write_to(&self, out: impl Write) -> io::Result<()> {
        let (snaplen, endianness) = (Capture::MAX_SNAPSHOT_LENGTH, Endianness::native());
        let header = PcapHeader { snaplen, endianness, ..PcapHeader::default() };
        let mut pcap = PcapWriter::with_header(BufWriter::new(out), header).map_err(io_error)?;
        pcap.flush().map_err(io_error)?;
        while let batch @ [_, ..] = &*self.pop() {
            for packet in batch {
                pcap.write_packet(packet).map_err(io_error)?;
            }
            pcap.flush().map_err(io_error)?;
            let mut state = self.state();
            state.written += batch.len() as u64;
            state.bytes -= batch.iter().map(memory).sum::<usize>();
        }
        Ok(())
    }

    /// The line for the end of a capture. What has not been written by now is lost.
    pub(super) fn summary(&self) -> String {
        let Backlog { received, written, lost_before, .. } = *self.state();
        format!("{written} packets captured, {} lost", lost_before.saturating_add(received - written))
    }

    fn pop(&self) -> Vec<PcapPacket<'static>> {
        let mut state = self.state();
        self.changed.wait_while(&mut state, |state| state.packets.is_empty() && !state.is_closed);
        let packets = &mut state.packets;
        packets.drain(..packets.len().min(BATCH)).collect()
    }

    fn state(&self) -> MutexGuard<'_, Backlog> {
        self.state.lock()
    }
}

fn memory(packet: &PcapPacket<'_>) -> usize {
    size_of_val(packet) + packet.data().len()
}

fn io_error(error: PcapWriteError) -> io::Error {
    match error {
        PcapWriteError::Io(source) | PcapWriteError::FieldWriteFailed(_, source) => source,
        PcapWriteError::Validation(cause) => io::Error::other(cause),
    }
}
