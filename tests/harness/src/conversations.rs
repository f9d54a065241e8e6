//! Clients that send requests while a test causes a failure. Some keep their conversations open, others open a new one
//! for each request. They record which server answered when, and which requests failed.

use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;

use crate::client::{Conversation, ExpectedSource, request};
use crate::netns::Netns;
use crate::traffic::TIMEOUT;
use crate::wait::eventually;

/// The time between a reply and the next request of a long conversation.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// The largest request of a long conversation in bytes. Over TCP, it takes several packets; over UDP, it fits one.
const MAX_TCP_REQUEST: usize = 6000;
const MAX_UDP_REQUEST: usize = 1200;

/// How long a short conversation waits for the connect. TCP sends a lost SYN again after one second (RFC 6298), so a
/// conversation whose SYN was lost counts as failed.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);

/// How long it waits for the reply. Unlike the connect, that needs a thread of the server, which a busy machine may delay.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// The number of threads that run short conversations, and how long each thread waits between two conversations.
const SHORT_THREADS: usize = 8;
const SHORT_INTERVAL: Duration = Duration::from_millis(25);

/// Conversations that stay open until they are stopped, and send a request every few milliseconds.
pub struct LongConversations {
    done: Arc<AtomicBool>,
    conversations: Vec<LongConversation>,
}

struct LongConversation {
    answered: Arc<AtomicU64>,
    report: Arc<Mutex<ConversationReport>>,
    thread: JoinHandle<()>,
}

/// What happened in one long conversation.
#[derive(Debug, Clone)]
pub struct ConversationReport {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The address and port that the client sent to.
    pub target: SocketAddr,
    /// The names of the servers that answered, in order.
    pub servers: Vec<String>,
    /// The errors of failed requests. A TCP conversation ends with its first error, or with the next one after a timeout.
    pub failures: Vec<String>,
}

impl ConversationReport {
    /// Whether this server answered any request.
    pub fn used(&self, server: &str) -> bool {
        self.servers.iter().any(|other| other == server)
    }

    /// Whether one server answered all requests.
    pub fn succeeded(&self) -> bool {
        self.servers.len() == 1 && self.failures.is_empty()
    }
}

impl LongConversations {
    /// Starts `each` conversations with every target, and waits for their first replies. Reserves the source ports in
    /// the client's namespace: if another conversation used the same port via another node, the backend could not tell
    /// the two flows apart.
    ///
    /// # Errors
    /// A conversation gets no reply.
    pub fn start(from: &Netns, targets: &[(Protocol, SocketAddr)], each: usize) -> Result<Self> {
        Self::start_expecting(from, ExpectedSource::Client, targets, each)
    }

    /// Does the same as [`Self::start`], but the servers must see `expected_source`.
    ///
    /// # Errors
    /// A conversation gets no reply.
    pub fn start_expecting(
        from: &Netns,
        expected_source: ExpectedSource,
        targets: &[(Protocol, SocketAddr)],
        each: usize,
    ) -> Result<Self> {
        let mut all = Self { done: Arc::default(), conversations: Vec::new() };
        for (number, (protocol, target)) in
            targets.iter().flat_map(|target| std::iter::repeat_n(*target, each)).enumerate()
        {
            let report = ConversationReport { protocol, target, servers: Vec::new(), failures: Vec::new() };
            let (answered, report) = (Arc::<AtomicU64>::default(), Arc::new(Mutex::new(report)));
            let (done, count, log) = (Arc::clone(&all.done), Arc::clone(&answered), Arc::clone(&report));
            let conversation = from.run(|| Conversation::open(protocol, target, TIMEOUT));
            let conversation =
                conversation.with_context(|| format!("{protocol} to {target}"))?.expecting(expected_source);
            reserve_port(from, conversation.local().port())?;
            let thread =
                std::thread::spawn(move || run_long_conversation(conversation, number, &done, &count, &log));
            all.conversations.push(LongConversation { answered, report, thread });
        }
        all.wait_for_answers(1)?;
        let reports = all.reports();
        let failed: Vec<_> = reports.iter().filter(|report| !report.succeeded()).collect();
        ensure!(failed.is_empty(), "{failed:#?}");
        Ok(all)
    }

    /// Waits until each conversation has got this number of further replies. Conversations that have ended are skipped.
    ///
    /// # Errors
    /// A conversation gets too few replies in time.
    pub fn wait_for_answers(&self, answers: u64) -> Result<()> {
        let goals: Vec<_> = self
            .conversations
            .iter()
            .map(|conversation| conversation.answered.load(Ordering::Relaxed) + answers)
            .collect();
        for (conversation, goal) in self.conversations.iter().zip(goals) {
            eventually("more answers", TIMEOUT * 2, || {
                let enough = conversation.answered.load(Ordering::Relaxed) >= goal;
                ensure!(enough || conversation.thread.is_finished(), "{:?}", conversation.report());
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The reports of all conversations up to now.
    pub fn reports(&self) -> Vec<ConversationReport> {
        self.conversations.iter().map(LongConversation::report).collect()
    }

    /// Ends all conversations, and returns their reports.
    pub fn stop(self) -> Vec<ConversationReport> {
        self.done.store(true, Ordering::Relaxed);
        self.conversations
            .into_iter()
            .map(|conversation| {
                let report = Arc::clone(&conversation.report);
                conversation.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                report.lock().expect("no thread panics while it holds the lock").clone()
            })
            .collect()
    }
}

/// Stops the kernel from choosing a port as the source port of other sockets.
fn reserve_port(netns: &Netns, port: u16) -> Result<()> {
    const RESERVED: &str = "net.ipv4.ip_local_reserved_ports";
    let ports = netns.output(Command::new("sysctl").args(["-n", RESERVED]))?;
    let ports = ports.split_whitespace().map(str::to_owned).chain([port.to_string()]);
    netns.sysctl(RESERVED, &ports.collect::<Vec<_>>().join(","))
}

impl LongConversation {
    fn report(&self) -> ConversationReport {
        self.report.lock().expect("no thread panics while it holds the lock").clone()
    }
}

fn run_long_conversation(
    mut conversation: Conversation,
    number: usize,
    done: &AtomicBool,
    answered: &AtomicU64,
    report: &Mutex<ConversationReport>,
) {
    let protocol = report.lock().expect("no thread panics while it holds the lock").protocol;
    let max_length = if protocol == Protocol::Tcp { MAX_TCP_REQUEST } else { MAX_UDP_REQUEST };
    for round in 0.. {
        if done.load(Ordering::Relaxed) {
            return;
        }
        let answer = conversation.ask(&request(number * 1_000_000 + round, max_length));
        let mut report = report.lock().expect("no thread panics while it holds the lock");
        match answer {
            Ok(server) => {
                if report.servers.last() != Some(&server) {
                    report.servers.push(server);
                }
                answered.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                report.failures.push(format!("request {round}: {error:#}"));
                // A server that went away after it had acknowledged the request shows only when the client sends again.
                if protocol == Protocol::Tcp && (report.failures.len() > 1 || !is_timeout(&error)) {
                    return;
                }
            }
        }
        drop(report);
        std::thread::sleep(REQUEST_INTERVAL);
    }
}

fn is_timeout(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// A stream of new conversations. Each one sends a single request and ends.
pub struct ShortConversations {
    done: Arc<AtomicBool>,
    start: Instant,
    threads: Vec<JoinHandle<Result<Vec<Attempt>>>>,
}

/// One short conversation.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// When the conversation started, as the time since [`ShortConversations::start`].
    pub started: Duration,
    /// When the conversation ended, on the same clock.
    pub ended: Duration,
    /// The address and port that the client sent to.
    pub target: SocketAddr,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The name of the server that answered, or the error.
    pub answer: Result<String, String>,
}

impl ShortConversations {
    /// Starts to open conversations with the targets in turn.
    pub fn start(from: &Netns, targets: &[(Protocol, SocketAddr)]) -> Self {
        Self::start_expecting(from, ExpectedSource::Client, targets)
    }

    /// Does the same as [`Self::start`], but the servers must see `expected_source`.
    pub fn start_expecting(
        from: &Netns,
        expected_source: ExpectedSource,
        targets: &[(Protocol, SocketAddr)],
    ) -> Self {
        Self::with(from, (expected_source, CONNECT_TIMEOUT), targets)
    }

    /// Does the same as [`Self::start`], but a client may repeat its SYN once.
    pub fn start_patient(from: &Netns, targets: &[(Protocol, SocketAddr)]) -> Self {
        Self::with(from, (ExpectedSource::Client, CONNECT_TIMEOUT + Duration::from_secs(1)), targets)
    }

    fn with(from: &Netns, terms: (ExpectedSource, Duration), targets: &[(Protocol, SocketAddr)]) -> Self {
        let (done, start) = (Arc::<AtomicBool>::default(), Instant::now());
        let threads = (0..SHORT_THREADS).map(|first| {
            let (done, targets) = (Arc::clone(&done), targets.to_vec());
            from.spawn(move || Ok(run_short_conversations(terms, &targets, first, start, &done)))
        });
        Self { threads: threads.collect(), done, start }
    }

    /// The time since the start, on the clock of [`Attempt::started`].
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Opens no more conversations, and returns all attempts, ordered by their start.
    ///
    /// # Errors
    /// The client's namespace does not exist any more.
    pub fn stop(self) -> Result<Vec<Attempt>> {
        self.done.store(true, Ordering::Relaxed);
        let mut attempts = Vec::new();
        for thread in self.threads {
            attempts.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        attempts.sort_by_key(|attempt| attempt.started);
        Ok(attempts)
    }
}

fn run_short_conversations(
    (expected_source, connect_timeout): (ExpectedSource, Duration),
    targets: &[(Protocol, SocketAddr)],
    first: usize,
    start: Instant,
    done: &AtomicBool,
) -> Vec<Attempt> {
    let mut attempts = Vec::new();
    for (number, (protocol, target)) in targets.iter().cycle().copied().enumerate().skip(first) {
        if done.load(Ordering::Relaxed) {
            break;
        }
        let started = start.elapsed();
        let answer = Conversation::open(protocol, target, connect_timeout)
            .and_then(|conversation| conversation.waiting(REPLY_TIMEOUT))
            .and_then(|conversation| {
                // Sooner or later a port is used again through another node, and the backend then sees it changed.
                let source = match expected_source {
                    ExpectedSource::Client => ExpectedSource::Address(conversation.local().ip()),
                    other => other,
                };
                conversation.expecting(source).ask(&request(number, MAX_UDP_REQUEST))
            })
            .map_err(|error| format!("{error:#}"));
        attempts.push(Attempt { started, ended: start.elapsed(), target, protocol, answer });
        std::thread::sleep(SHORT_INTERVAL);
    }
    attempts
}
