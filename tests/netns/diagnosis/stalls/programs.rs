//! A server that can misbehave, and its clients. A request is one byte, which says what the client wants.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use anyhow::Result;
use overlay_harness::Netns;
use socket2::SockRef;

/// The requests: for one byte, for [`DOWNLOAD_SIZE`] bytes, for data without end, and for nothing. The server reads all that
/// follows the last one, which makes it a long poll or a one-way stream.
pub(super) const SMALL: u8 = b's';
pub(super) const DOWNLOAD: u8 = b'd';
pub(super) const ENDLESS: u8 = b'e';
pub(super) const NOTHING: u8 = b'n';

const DOWNLOAD_SIZE: usize = 100_000;
const PATIENCE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);

/// What a server does with new connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "long"), expect(dead_code, reason = "only the long tests have all faults"))]
pub(super) enum Manner {
    Answers,
    Frozen,
    NeverReads,
    ReadsAndHangs,
    WaitsForClose,
    Resets,
    ResetsEachTenth,
    Closes,
    Late,
    LateEachSecond,
}

/// Threads that end when this is dropped.
#[derive(Default)]
pub(super) struct Threads {
    is_over: Arc<AtomicBool>,
    handles: Vec<JoinHandle<Result<()>>>,
}

impl Threads {
    pub(super) fn repeat(&mut self, netns: &Netns, mut step: impl FnMut() + Send + 'static) {
        let is_over = Arc::clone(&self.is_over);
        self.handles.push(netns.spawn(move || {
            while !is_over.load(Relaxed) {
                step();
            }
            Ok(())
        }));
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.is_over.store(true, Relaxed);
        self.handles.drain(..).for_each(|handle| drop(handle.join()));
    }
}

pub(super) struct Server {
    manner: Arc<Mutex<Manner>>,
    _threads: Threads,
}

impl Server {
    pub(super) fn start(netns: &Netns, port: u16) -> Result<Self> {
        let listener = netns.run(|| Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))?))?;
        SockRef::from(&listener).listen(4096)?;
        listener.set_nonblocking(true)?;
        let (manner, mut threads) = (Arc::new(Mutex::new(Manner::Answers)), Threads::default());
        // The sockets of a program that has hung stay open after the cure, too.
        let (shared, leaked) = (Arc::clone(&manner), Arc::new(Mutex::new(Vec::new())));
        let mut accepted = 0_u32;
        threads.repeat(netns, move || {
            let manner = *shared.lock().expect("no thread panics");
            let Some(Ok((stream, _))) = (manner != Manner::Frozen).then(|| listener.accept()) else {
                return sleep(Duration::from_millis(5));
            };
            accepted += 1;
            let manner = match manner {
                Manner::ResetsEachTenth if accepted.is_multiple_of(10) => Manner::Resets,
                Manner::LateEachSecond if accepted.is_multiple_of(2) => Manner::Late,
                _ => manner,
            };
            let leaked = Arc::clone(&leaked);
            thread::spawn(move || {
                let kept = serve(stream, manner).ok().flatten();
                leaked.lock().expect("no thread panics").extend(kept);
            });
        });
        Ok(Self { manner, _threads: threads })
    }

    pub(super) fn behave(&self, manner: Manner) {
        *self.manner.lock().expect("no thread panics") = manner;
    }
}

/// Returns the connection if it is to stay open.
fn serve(mut stream: TcpStream, manner: Manner) -> io::Result<Option<TcpStream>> {
    let mut request = [0];
    match manner {
        Manner::NeverReads => return Ok(Some(stream)),
        Manner::Resets => return SockRef::from(&stream).set_linger(Some(Duration::ZERO)).map(|()| None),
        _ => stream.read_exact(&mut request)?,
    }
    match (manner, request[0]) {
        (Manner::ReadsAndHangs, _) => return Ok(Some(stream)),
        (Manner::Closes, _) => {}
        (Manner::Late, _) => {
            sleep(PATIENCE * 3 / 2);
            stream.write_all(&request)?;
        }
        (Manner::WaitsForClose, _) | (_, NOTHING) => drop(io::copy(&mut stream, &mut io::sink())?),
        (_, DOWNLOAD) => stream.write_all(&vec![0; DOWNLOAD_SIZE])?,
        (_, ENDLESS) => drop(io::copy(&mut io::repeat(0), &mut stream)?),
        _ => stream.write_all(&request)?,
    }
    Ok(None)
}

/// Opens a connection, and sends these bytes.
pub(super) fn open(from: &Netns, to: SocketAddr, bytes: &[u8]) -> Result<TcpStream> {
    let mut stream = from.run(|| Ok(TcpStream::connect(to)?))?;
    stream.write_all(bytes)?;
    Ok(stream)
}

/// Three clients that each send one request after the other, and give up after a second.
pub(super) struct Clients {
    /// The requests that have succeeded, and those that have failed.
    counts: Arc<[AtomicUsize; 2]>,
    _threads: Threads,
}

impl Clients {
    pub(super) fn start(from: &Netns, to: SocketAddr, request: u8) -> Self {
        let (counts, mut threads) = (Arc::<[AtomicUsize; 2]>::default(), Threads::default());
        let ask = move || {
            let mut stream = TcpStream::connect_timeout(&to, PATIENCE)?;
            stream.set_read_timeout(Some(PATIENCE))?;
            stream.write_all(&[request])?;
            stream.read_exact(&mut vec![0; if request == DOWNLOAD { DOWNLOAD_SIZE } else { 1 }])
        };
        for _ in 0..3 {
            let counts = Arc::clone(&counts);
            threads.repeat(from, move || {
                counts[usize::from(ask().is_err())].fetch_add(1, Relaxed);
                sleep(PAUSE);
            });
        }
        Self { counts, _threads: threads }
    }

    /// How many requests have succeeded, and how many have failed.
    pub(super) fn counts(&self) -> [usize; 2] {
        self.counts.each_ref().map(|count| count.load(Relaxed))
    }
}
