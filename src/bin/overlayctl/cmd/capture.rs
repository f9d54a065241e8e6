//! `overlayctl capture`: turns the agent's pcapng into pcap, which more programs read, and reports what was lost.

use std::fs::OpenOptions;
use std::io::{self, BufWriter, IsTerminal as _, Read, Write};
use std::net::Shutdown;
use std::num::NonZeroU64;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use overlay::api::Capture;
use pcap_file::Endianness;
use pcap_file::pcap::{PcapHeader, PcapPacket, PcapWriteError, PcapWriter};
use pcap_file::pcapng::blocks::interface_statistics::InterfaceStatisticsOption;
use pcap_file::pcapng::{Block, PcapNgReadError, PcapNgReader};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::args::CaptureArgs;
use crate::client::Client;
use crate::error::Error;

/// For this time after a signal, the packets that are on their way still get into the file.
const DRAIN_TIME: Duration = Duration::from_millis(250);
/// After this further time, the program ends although the reader of its pipe has not taken them.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Counts {
    captured: u64,
    lost: u64,
}

/// Why the copying has ended.
enum End {
    Count,
    EndpointGone,
    Disconnected,
}

pub(super) fn capture(
    client: &Client,
    args: &CaptureArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let file_error = |source| Error::File { file: args.write.clone(), source };
    let is_stdout = args.write.as_os_str() == "-";
    if is_stdout && io::stdout().is_terminal() {
        return Err(Error::Terminal);
    }
    let request = Capture { snapshot_length: args.snapshot_length };
    let stream = client.stream(&["endpoints", &args.endpoint, "capture"], &request)?;
    // Only now: a command that the agent refuses leaves the file as it is. Packets are private, so a new file is, too.
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let out: Box<dyn Write> =
        if is_stdout { Box::new(out) } else { Box::new(options.open(&args.write).map_err(file_error)?) };
    let interrupted = end_at_signal(stream.get_ref().try_clone()?)?;
    writeln!(progress, "Capturing the packets of {}. Ctrl-C ends it.", args.endpoint)?;

    let mut counts = Counts::default();
    let end = copy(Uninterrupted(stream), BufWriter::new(out), args.count, &mut counts, progress);
    writeln!(progress, "{} packets captured, {} lost", counts.captured, counts.lost)?;
    match end {
        Ok(End::EndpointGone) => Ok(writeln!(progress, "The interface of {} is gone.", args.endpoint)?),
        Ok(End::Disconnected) if !interrupted.load(Ordering::SeqCst) => Err(Error::CaptureEnded),
        Ok(_) => Ok(()),
        Err(Error::Output(source)) if !is_stdout && source.kind() != io::ErrorKind::BrokenPipe => {
            Err(file_error(source))
        }
        Err(error) => Err(error),
    }
}

/// Ends the stream at SIGINT or SIGTERM, so that the file ends with a whole packet. Returns whether that has happened.
fn end_at_signal(stream: UnixStream) -> io::Result<Arc<AtomicBool>> {
    let (mut signals, interrupted) = (Signals::new([SIGINT, SIGTERM])?, Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&interrupted);
    std::thread::Builder::new().spawn(move || {
        signals.forever().next();
        flag.store(true, Ordering::SeqCst);
        std::thread::sleep(DRAIN_TIME);
        stream.shutdown(Shutdown::Read).ok();
        std::thread::sleep(EXIT_TIMEOUT);
        eprintln!("error: the last packets are lost, because nobody reads them\nhint: write to a file");
        std::process::exit(1);
    })?;
    Ok(interrupted)
}

fn copy(
    stream: impl Read,
    out: impl Write,
    limit: Option<NonZeroU64>,
    counts: &mut Counts,
    progress: &mut dyn Write,
) -> Result<End, Error> {
    let mut pcapng = match PcapNgReader::new(stream) {
        Ok(pcapng) => pcapng,
        Err(error) => return read_error(error),
    };
    let snaplen = Capture::MAX_SNAPSHOT_LENGTH;
    let header = PcapHeader { snaplen, endianness: Endianness::native(), ..PcapHeader::default() };
    let mut pcap = PcapWriter::with_header(out, header).map_err(write_error)?;
    let mut is_gone = false;
    let end = loop {
        match pcapng.next_block().map(|block| block.map(|(block, _)| block)) {
            Some(Ok(Block::EnhancedPacket(packet))) => {
                let packet = PcapPacket::new(packet.timestamp, packet.original_len, packet.data);
                pcap.write_packet(&packet.map_err(invalid)?).map_err(write_error)?;
                counts.captured += 1;
                if NonZeroU64::new(counts.captured) == limit {
                    break End::Count;
                }
            }
            // The agent sends one whenever it has no further packet, so a reader of a pipe gets each packet at once.
            Some(Ok(Block::InterfaceStatistics(statistics))) => {
                pcap.flush().map_err(write_error)?;
                for option in statistics.options {
                    match option {
                        InterfaceStatisticsOption::IsbOsDrop(lost) => count_lost(counts, lost, progress)?,
                        InterfaceStatisticsOption::IsbEndTime(_) => is_gone = true,
                        _ => {}
                    }
                }
            }
            Some(Ok(_)) => {}
            Some(Err(error)) => break read_error(error)?,
            None if is_gone => break End::EndpointGone,
            None => break End::Disconnected,
        }
    };
    pcap.flush().map_err(write_error)?;
    Ok(end)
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

fn count_lost(counts: &mut Counts, lost: u64, progress: &mut dyn Write) -> io::Result<()> {
    if std::mem::replace(&mut counts.lost, lost) == 0 && lost > 0 {
        writeln!(
            progress,
            "warning: the capture loses packets, because they come faster than they are written; the endpoint does not"
        )?;
    }
    Ok(())
}

fn read_error(error: PcapNgReadError) -> Result<End, Error> {
    match error {
        PcapNgReadError::Io(_) => Ok(End::Disconnected),
        other => Err(invalid(other)),
    }
}

fn write_error(error: PcapWriteError) -> Error {
    match error {
        PcapWriteError::Io(source) | PcapWriteError::FieldWriteFailed(_, source) => Error::Output(source),
        PcapWriteError::Validation(cause) => invalid(cause),
    }
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::InvalidResponse { cause: cause.to_string() }
}
