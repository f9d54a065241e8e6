//! The messages between the agent and the standby, which may be of different versions. Fields may be added, and none removed.
//!
//! The standby connects. It sends its descriptor of the device, if it has one, and [`Hello`]. The agent sends its own descriptor
//! and [`ToStandby::Welcome`], or none and [`ToStandby::Dismissed`]. Each message is MessagePack, after its length.

use std::os::unix::fs::MetadataExt as _;

use anyhow::{Result, ensure};
use futures_util::Stream;
use overlay_core::cluster::codec;
use overlay_core::containers::names::Update;
use overlayd_cluster::version;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::containers::gateway::resolver::Settings;

/// The length of the longest message.
const MAX_MESSAGE: u32 = 256 << 20;

/// Who the standby is.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) version: String,
    /// The inode of its network namespace.
    pub(super) netns: u64,
    /// Whether an agent has started it, and no supervisor.
    pub(super) is_spawned: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) enum ToAgent {
    /// Frames wait at the device. Does the agent read them?
    Ping,
    /// A frame that is not for the standby.
    Frame(Vec<u8>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum ToStandby {
    Welcome(Settings),
    /// The agent has no use for this standby, and says why.
    Dismissed(String),
    /// The first one of a link has all names.
    Names(Box<Update>),
    /// The agent reads the device.
    Serving,
}

impl Hello {
    pub(super) fn of_this_process(is_spawned: bool) -> Self {
        let netns = std::fs::metadata("/proc/self/ns/net").map_or(0, |file| file.ino());
        Self { version: version::current().to_owned(), netns, is_spawned }
    }
}

pub(super) async fn send(socket: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> Result<()> {
    let bytes = codec::encode(message)?;
    Ok(socket.write_all(&[&u32::try_from(bytes.len())?.to_be_bytes()[..], &bytes].concat()).await?)
}

pub(super) async fn receive<T: DeserializeOwned>(socket: &mut (impl AsyncRead + Unpin)) -> Result<T> {
    let length = socket.read_u32().await?;
    ensure!(length <= MAX_MESSAGE, "a message has {length} bytes");
    let mut bytes = vec![0; length as usize];
    socket.read_exact(&mut bytes).await?;
    Ok(codec::decode(&bytes)?)
}

/// All further messages. Unlike [`receive`], a wait for the next one may be cancelled.
pub(super) fn messages<T: DeserializeOwned>(socket: impl AsyncRead + Unpin) -> impl Stream<Item = Result<T>> {
    futures_util::stream::unfold(
        socket,
        |mut socket| async move { Some((receive(&mut socket).await, socket)) },
    )
}
