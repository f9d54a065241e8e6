//! The anti-entropy protocol, over any stream. One exchange brings both nodes up to date:
//!
//! 1. The initiator sends a [`StateDigest`]: hashes of its facts and members.
//! 2. The responder sends a [`Comparison`]: which hashes differ, and which changes it has of the owners behind them. If
//!    the hashes of the members differ, it also sends the state of all members.
//! 3. The initiator sends the same [`Comparison`] of its own state, and the facts that the responder lacks.
//! 4. The responder sends the facts that the initiator lacks.
//!
//! Each owner's facts travel with the owner's signature. A node merges the facts that it receives only when it has all
//! of them.
//!
//! Each message is a frame: the length of the body (4 bytes, big endian), and the body, encoded with postcard.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::cluster::facts::Delta;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::messages::{Comparison, ExchangeRequest, Offer, StateDigest};
use super::node::{Command, Input};
use super::signing::FactsSignature;

/// How long an exchange may take, including the time that it waits for other exchanges.
pub(super) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// The longest frame, in bytes. All facts of one owner must fit into it.
const MAX_FRAME: usize = 16 << 20;
/// The longest digest or comparison, in bytes. This is several times as much as 1,000 nodes need.
const MAX_COMPARISON_FRAME: usize = 1 << 20;
/// The most deltas in one exchange. One owner can have several, for its current and earlier generations; this is enough
/// for far more than 1,000 nodes.
const MAX_DELTAS: usize = 10_000;
/// The size of all deltas in one exchange, in bytes. This is several times as much as 100,000 endpoints need.
const MAX_EXCHANGE: usize = 64 << 20;
/// The size of all deltas that are buffered at a time, for all exchanges together, in bytes. Deltas are buffered until
/// their exchange has delivered all of them. An exchange that would exceed this limit fails.
const MAX_BUFFERED: usize = 2 * MAX_EXCHANGE;
/// The semaphore that enforces [`MAX_BUFFERED`] counts units of this many bytes.
const BUFFER_UNIT: usize = 1 << 10;

/// A message between the two nodes of an exchange.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Frame {
    Digest(StateDigest),
    Comparison(Comparison),
    Delta(Delta, FactsSignature),
    /// Ends the deltas.
    End,
    /// Ends the deltas of a node that is [settled](Offer::settled).
    EndSettled,
}

/// A handle to the task that owns the node's state. Clones share the limit for buffered deltas.
#[derive(Clone)]
pub(super) struct NodeHandle {
    commands: mpsc::WeakUnboundedSender<Command>,
    buffer: Arc<Semaphore>,
}

impl NodeHandle {
    pub(super) fn new(commands: mpsc::WeakUnboundedSender<Command>) -> Self {
        Self { commands, buffer: Arc::new(Semaphore::new(MAX_BUFFERED / BUFFER_UNIT)) }
    }

    async fn request<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> ExchangeRequest) -> io::Result<T> {
        let stopped = || io::Error::new(io::ErrorKind::BrokenPipe, "gossip is being stopped");
        let (reply, answer) = oneshot::channel();
        let commands = self.commands.upgrade().ok_or_else(stopped)?;
        commands.send(Command::Exchange(request(reply))).map_err(|_| stopped())?;
        drop(commands);
        answer.await.map_err(|_| stopped())
    }

    /// Counts an exchange that another node started and that has succeeded.
    pub(super) fn count_served(&self) {
        if let Some(commands) = self.commands.upgrade() {
            // This fails only while gossip is being stopped. Nobody reads the counters then.
            let _ = commands.send(Command::Input(Input::ExchangeServed));
        }
    }
}

/// Runs the initiator's side of an exchange.
pub(super) async fn initiate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    node: &NodeHandle,
) -> io::Result<()> {
    let digest = node.request(ExchangeRequest::Digest).await?;
    write(stream, &Frame::Digest(digest)).await?;
    stream.flush().await?;
    let Frame::Comparison(theirs) = read(stream).await? else {
        return Err(unexpected());
    };
    let (comparison, offer) = node.request(|reply| ExchangeRequest::Offer(theirs, reply)).await?;
    write(stream, &Frame::Comparison(comparison)).await?;
    write_offer(stream, offer).await?;
    merge_offer(stream, node).await
}

/// Runs the responder's side of an exchange.
pub(super) async fn respond(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    node: &NodeHandle,
) -> io::Result<()> {
    let Frame::Digest(theirs) = read(stream).await? else {
        return Err(unexpected());
    };
    let comparison = node.request(|reply| ExchangeRequest::Compare(theirs, reply)).await?;
    write(stream, &Frame::Comparison(comparison)).await?;
    stream.flush().await?;
    let Frame::Comparison(theirs) = read(stream).await? else {
        return Err(unexpected());
    };
    merge_offer(stream, node).await?;
    let (_, offer) = node.request(|reply| ExchangeRequest::Offer(theirs, reply)).await?;
    write_offer(stream, offer).await
}

async fn write_offer(stream: &mut (impl AsyncWrite + Unpin), offer: Offer) -> io::Result<()> {
    for (delta, signature) in offer.deltas {
        write(stream, &Frame::Delta(delta, signature)).await?;
    }
    write(stream, if offer.settled { &Frame::EndSettled } else { &Frame::End }).await?;
    stream.flush().await
}

/// Reads all facts that the peer offers, and then merges them.
async fn merge_offer(stream: &mut (impl AsyncRead + Unpin), node: &NodeHandle) -> io::Result<()> {
    let (offer, _buffered) = read_offer(stream, &node.buffer).await?;
    node.request(|done| ExchangeRequest::Merge(offer, done)).await
}

/// Reads the facts that the peer offers. The permit that is returned with them counts their size as buffered.
async fn read_offer(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &Arc<Semaphore>,
) -> io::Result<(Offer, OwnedSemaphorePermit)> {
    let (mut offer, mut left) = (Offer::default(), MAX_EXCHANGE);
    let mut buffered = reserve(buffer, 0)?;
    while offer.deltas.len() <= MAX_DELTAS {
        let length = read_length(stream).await?;
        left = left.checked_sub(length).ok_or_else(too_long)?;
        buffered.merge(reserve(buffer, length)?);
        match read_body(stream, length).await? {
            Frame::Delta(delta, signature) => offer.deltas.push((delta, signature)),
            Frame::End => return Ok((offer, buffered)),
            Frame::EndSettled => return Ok((Offer { settled: true, ..offer }, buffered)),
            _ => break,
        }
    }
    Err(unexpected())
}

/// Counts `length` bytes as buffered until the permit is dropped.
fn reserve(buffer: &Arc<Semaphore>, length: usize) -> io::Result<OwnedSemaphorePermit> {
    let units = u32::try_from(length.div_ceil(BUFFER_UNIT)).map_err(|_| too_long())?;
    let full = |_| io::Error::new(io::ErrorKind::OutOfMemory, "too much data of other exchanges is buffered");
    Arc::clone(buffer).try_acquire_many_owned(units).map_err(full)
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    let body = postcard::to_stdvec(frame).map_err(io::Error::other)?;
    let length = u32::try_from(body.len()).ok().filter(|_| body.len() <= MAX_FRAME).ok_or_else(too_long)?;
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(&body).await
}

/// Reads a digest or a comparison.
async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
    let length = read_length(stream).await?;
    if length > MAX_COMPARISON_FRAME { Err(too_long()) } else { read_body(stream, length).await }
}

async fn read_length(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
    let length = stream.read_u32().await? as usize;
    if length > MAX_FRAME { Err(too_long()) } else { Ok(length) }
}

async fn read_body(stream: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Frame> {
    // The buffer grows as bytes arrive, so that a false length does not make this node allocate memory.
    let mut body = Vec::new();
    stream.take(length as u64).read_to_end(&mut body).await?;
    if body.len() < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    postcard::from_bytes(&body).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn too_long() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("a frame is longer than {MAX_FRAME} bytes, or the exchange than {MAX_EXCHANGE}"),
    )
}

fn unexpected() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an unexpected frame")
}

#[cfg(test)]
mod tests;
