//! `overlayctl capture`. One thread reads from the agent, and another one writes. So the count of lost packets is current
//! also while the reader of a pipe takes none.

mod queue;
mod receive;

use std::io::{self, Write};
use std::net::Shutdown;
use std::num::NonZeroU64;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, value_parser};
use overlay_api::text::Hinted;
use overlay_api::{Capture, routes};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use self::queue::Queue;
use self::receive::End;
use crate::client::Client;
use crate::error::Error;
use crate::files;
use crate::output::Console;

/// For this time after a signal, the packets that are on their way still get into the file.
const DRAIN_TIME: Duration = Duration::from_millis(250);

/// After this further time, the program ends although the reader of its pipe has not taken them.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CaptureArgs {
    /// Endpoint on this node: a name, NETWORK/NAME, an id, or an id prefix
    #[arg(value_name = "ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    endpoint: String,
    /// File or named pipe to write to, or "-" for the standard output
    #[arg(short, long, value_name = "FILE")]
    write: PathBuf,
    /// Stop after this number of packets
    #[arg(short, long, value_name = "NUMBER")]
    count: Option<NonZeroU64>,
    /// Capture only the first bytes of each packet [default: the whole packet]
    #[arg(short, long, value_name = "BYTES", value_parser = value_parser!(u32).range(..=i64::from(Capture::MAX_SNAPSHOT_LENGTH)))]
    snapshot_length: Option<u32>,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl capture web1 -w web1.pcap
  overlayctl capture web1 -w - | tcpdump -nr - port 5432
  overlayctl -H ssh://root@node2 capture mynet/web1 -w - | wireshark -k -i -";

pub(crate) fn run(client: &Client, args: &CaptureArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let is_stdout = files::is_stdout(&args.write);
    files::refuse_terminal(&args.write, files::BINARY)?;
    let request = Capture { snapshot_length: args.snapshot_length };
    let stream = client.stream(&routes::CAPTURE.request(&args.endpoint, &request))?;
    // Only now: a command that the agent refuses leaves the file as it is.
    let out: Box<dyn Write> =
        if is_stdout { Box::new(&mut *console.out) } else { Box::new(files::overwrite(&args.write)?) };

    let queue = Arc::new(Queue::default());
    let interrupted = end_at_signal(stream.get_ref().try_clone()?, Arc::clone(&queue))?;
    writeln!(console.progress, "Capturing the packets of {}. Ctrl-C ends it.", args.endpoint)?;
    let (limit, filled) = (args.count, Arc::clone(&queue));
    let receiver = thread::Builder::new().spawn(move || {
        let end = receive::receive(stream, &filled, limit);
        filled.close();
        end
    })?;
    let written = queue.write_to(out);
    writeln!(console.progress, "{}", queue.summary())?;
    written.map_err(|source| {
        let is_output = is_stdout || source.kind() == io::ErrorKind::BrokenPipe;
        if is_output { Error::Output(source) } else { files::write_error(&args.write, source) }
    })?;
    match receiver.join().unwrap_or(Ok(End::Disconnected))? {
        End::EndpointGone => Ok(writeln!(console.progress, "The interface of {} is gone.", args.endpoint)?),
        End::Disconnected if !interrupted.load(Ordering::SeqCst) => Err(client.locate(Error::CaptureEnded)),
        End::Disconnected | End::Count => Ok(()),
    }
}

/// Ends the stream at SIGINT or SIGTERM, so that the file ends with a whole packet. Returns whether that has happened.
fn end_at_signal(stream: UnixStream, queue: Arc<Queue>) -> io::Result<Arc<AtomicBool>> {
    let (mut signals, interrupted) = (Signals::new([SIGINT, SIGTERM])?, Arc::new(AtomicBool::new(false)));
    // Ctrl-C also ends ssh, and so the stream, which may be before the thread below wakes up.
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
    }
    thread::Builder::new().spawn(move || {
        signals.forever().next();
        thread::sleep(DRAIN_TIME);
        stream.shutdown(Shutdown::Read).ok();
        thread::sleep(EXIT_TIMEOUT);
        eprintln!("{}", queue.summary());
        eprintln!(
            "error: {:#}",
            Hinted::new("the last packets are lost, because nobody reads them", "write to a file")
        );
        std::process::exit(1);
    })?;
    Ok(interrupted)
}
