//! Reads the agent's pcapng.

use std::io::{self, Read};
use std::num::NonZeroU64;
use std::sync::Once;

use pcap_file::pcap::PcapPacket;
use pcap_file::pcapng::blocks::interface_statistics::InterfaceStatisticsOption;
use pcap_file::pcapng::{Block, PcapNgReadError, PcapNgReader};

use super::queue::Queue;
use crate::error::Error;

/// Why no further packets come.
pub(super) enum End {
    Count,
    EndpointGone,
    Disconnected,
}

/// Fills the queue, with up to `limit` packets.
pub(super) fn receive(stream: impl Read, queue: &Queue, limit: Option<NonZeroU64>) -> Result<End, Error> {
    let mut pcapng = match PcapNgReader::new(Uninterrupted(stream)) {
        Ok(pcapng) => pcapng,
        Err(error) => return end_after(error),
    };
    let (mut queued, mut end) = (0, End::Disconnected);
    while let Some(block) = pcapng.next_block() {
        match block {
            Ok((Block::EnhancedPacket(packet), _)) => {
                let packet = PcapPacket::new(packet.timestamp, packet.original_len, packet.data);
                if queue.push(packet.map_err(invalid)?.into_owned()) {
                    queued += 1;
                } else {
                    warn_of_loss();
                }
                if limit.is_some_and(|limit| queued == limit.get()) {
                    return Ok(End::Count);
                }
            }
            Ok((Block::InterfaceStatistics(statistics), _)) => {
                for option in statistics.options {
                    match option {
                        InterfaceStatisticsOption::IsbOsDrop(lost @ 1..) => {
                            queue.set_lost_before(lost);
                            warn_of_loss();
                        }
                        InterfaceStatisticsOption::IsbEndTime(_) => end = End::EndpointGone,
                        _ => {}
                    }
                }
            }
            Ok(_) => {}
            Err(error) => return end_after(error),
        }
    }
    Ok(end)
}

fn warn_of_loss() {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        eprintln!("warning: packets come faster than they are written, so the capture loses some; the endpoint loses none");
    });
}

fn end_after(error: PcapNgReadError) -> Result<End, Error> {
    match error {
        PcapNgReadError::Io(_) => Ok(End::Disconnected),
        other => Err(invalid(other)),
    }
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::InvalidResponse { cause: cause.to_string() }
}

/// Reads again after a signal. The kernel does not, for a socket with a timeout (signal(7)).
struct Uninterrupted<R>(R);

impl<R: Read> Read for Uninterrupted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }
}
