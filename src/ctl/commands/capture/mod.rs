//! `overlayctl capture`. One thread reads from the agent, and another one writes. So the count of lost packets is current
//! also while the reader of a pipe takes none.

mod queue;
mod receive;

use std::fs::OpenOptions;
use std::io::{self, IsTerminal as _, Write};
use std::net::Shutdown;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use overlay_api::Capture;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use self::queue::Queue;
use self::receive::End;
use crate::args::CaptureArgs;
use crate::client::Client;
use crate::error::Error;

/// For this time after a signal, the packets that are on their way still get into the file.
const DRAIN_TIME: Duration = Duration::from_millis(250);
/// After this further time, the program ends although the reader of its pipe has not taken them.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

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

    let queue = Arc::new(Queue::default());
    let interrupted = end_at_signal(stream.get_ref().try_clone()?, Arc::clone(&queue))?;
    writeln!(progress, "Capturing the packets of {}. Ctrl-C ends it.", args.endpoint)?;
    let (limit, filled) = (args.count, Arc::clone(&queue));
    let receiver = thread::Builder::new().spawn(move || {
        let end = receive::receive(stream, &filled, limit);
        filled.close();
        end
    })?;
    let written = queue.write_to(out);
    writeln!(progress, "{}", queue.summary())?;
    written.map_err(|source| {
        let is_output = is_stdout || source.kind() == io::ErrorKind::BrokenPipe;
        if is_output { Error::Output(source) } else { file_error(source) }
    })?;
    match receiver.join().unwrap_or(Ok(End::Disconnected))? {
        End::EndpointGone => Ok(writeln!(progress, "The interface of {} is gone.", args.endpoint)?),
        End::Disconnected if !interrupted.load(Ordering::SeqCst) => Err(Error::CaptureEnded),
        End::Disconnected | End::Count => Ok(()),
    }
}

/// Ends the stream at SIGINT or SIGTERM, so that the file ends with a whole packet. Returns whether that has happened.
fn end_at_signal(stream: UnixStream, queue: Arc<Queue>) -> io::Result<Arc<AtomicBool>> {
    let (mut signals, interrupted) = (Signals::new([SIGINT, SIGTERM])?, Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&interrupted);
    thread::Builder::new().spawn(move || {
        signals.forever().next();
        flag.store(true, Ordering::SeqCst);
        thread::sleep(DRAIN_TIME);
        stream.shutdown(Shutdown::Read).ok();
        thread::sleep(EXIT_TIMEOUT);
        eprintln!("{}", queue.summary());
        eprintln!("error: the last packets are lost, because nobody reads them\nhint: write to a file");
        std::process::exit(1);
    })?;
    Ok(interrupted)
}
