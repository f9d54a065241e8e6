//! Streams the packets of an endpoint of this node. No other node can ask for them: the cluster's API has no such request.

use std::time::{Duration, SystemTime};

use futures_util::StreamExt as _;
use futures_util::stream::{BoxStream, poll_fn};
use overlay_api::{ApiError, Capture, ErrorCode};
use overlay_core::cluster::model::Attachment;
use overlayd_kernel::capture::{PacketSocket, Received};
use pcap_file::DataLink;
use pcap_file::pcapng::PcapNgWriter;
use pcap_file::pcapng::blocks::enhanced_packet::EnhancedPacketBlock;
use pcap_file::pcapng::blocks::interface_description::InterfaceDescriptionBlock;
use pcap_file::pcapng::blocks::interface_statistics::{InterfaceStatisticsBlock, InterfaceStatisticsOption};
use rustix::process::setpriority_process;
use tokio::sync::{Semaphore, mpsc};
use tracing::{info, warn};

use crate::error::internal;
use crate::localapi::Context;
use crate::localapi::containers::endpoints;

/// How many captures a node runs at once. Each has a thread, and a queue in the kernel.
const MAX_CAPTURES: usize = 8;
/// The size in bytes at which packets are sent on, although more are queued.
const CHUNK_BYTES: usize = 64 << 10;
/// The longest time without a chunk. So the client notices an agent that hangs.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// The nice value of a capture's thread. Under a flood, it must leave the CPU to the agent and the containers.
const NICE: i32 = 5;

static CAPTURES: Semaphore = Semaphore::const_new(MAX_CAPTURES);

pub(crate) async fn stream(
    context: Context,
    reference: String,
    Capture { snapshot_length }: Capture,
) -> Result<BoxStream<'static, Vec<u8>>, ApiError> {
    let length = snapshot_length.filter(|length| *length > 0).unwrap_or(Capture::MAX_SNAPSHOT_LENGTH);
    if length > Capture::MAX_SNAPSHOT_LENGTH {
        let error = ApiError::new(ErrorCode::Invalid, format!("the snapshot length {length} is too large"));
        return Err(error.hint(format!("use at most {}", Capture::MAX_SNAPSHOT_LENGTH)));
    }
    let (attachment, socket) = open(&context, &reference).await?;
    let permit = CAPTURES.try_acquire().map_err(|_| {
        ApiError::new(ErrorCode::Unavailable, format!("this node runs {MAX_CAPTURES} captures already"))
            .hint("end one of them; the agent's log says who has started them")
    })?;
    let (chunks, mut queue) = mpsc::channel(1);
    let copy = move || {
        let (_permit, endpoint) = (permit, &attachment.endpoint.name);
        // Linux takes process 0 as the calling thread. With the agent's priority, the capture works as well.
        setpriority_process(None, NICE).ok();
        match copy(&context, &attachment, socket, length, &chunks) {
            Ok(lost) => info!(%endpoint, lost, "a capture has ended"),
            Err(error) => warn!(%endpoint, error = format!("{error:#}"), "a capture has failed"),
        }
    };
    std::thread::Builder::new().name("capture".into()).spawn(copy).map_err(internal)?;
    Ok(poll_fn(move |task| queue.poll_recv(task)).boxed())
}

async fn open(context: &Context, reference: &str) -> Result<(Attachment, PacketSocket), ApiError> {
    let (state, member) = (context.state(), context.member()?);
    let (node, endpoint) = endpoints::resolve(&state, &member, reference)?;
    let row = endpoints::row(context, &member, node, endpoint)?;
    let (name, host) = (format!("{}/{}", row.network_name, row.endpoint.name), &row.hostname);
    let Some(local) = &row.local else {
        return Err(ApiError::new(ErrorCode::Conflict, format!("endpoint {name} is on node {host}")).hint(
            format!(
                "a node reads no packets of other nodes: run `overlayctl capture {name} -w FILE` on {host}"
            ),
        ));
    };
    let no_interface = || {
        ApiError::new(ErrorCode::Conflict, format!("endpoint {name} has no interface at the moment"))
            .hint("start its container; `overlayctl endpoint ls` shows its status")
    };
    let attachment = state.attachments.get(&row.endpoint.id);
    let attachment = attachment.filter(|it| !it.awaits_handover && !it.netns.is_reservation());
    let attachment = attachment.ok_or_else(no_interface)?;
    let socket = PacketSocket::open(&local.host_ifname, &attachment.netns).await.map_err(internal)?;
    Ok((attachment.clone(), socket.ok_or_else(no_interface)?))
}

/// Sends the packets on until the client, the endpoint or the agent goes. Returns the number of those that were lost.
fn copy(
    context: &Context,
    attachment: &Attachment,
    mut socket: PacketSocket,
    snapshot_length: u32,
    chunks: &mpsc::Sender<Vec<u8>>,
) -> anyhow::Result<u64> {
    let mut buffer = vec![0; snapshot_length as usize];
    let mut pcapng = PcapNgWriter::new(Vec::new())?;
    pcapng.write_pcapng_block(InterfaceDescriptionBlock::new(DataLink::ETHERNET, snapshot_length))?;
    loop {
        // The socket keeps the namespace alive, so the interface may outlast its container.
        let is_attached = context
            .state()
            .attachments
            .get(&attachment.endpoint.id)
            .is_some_and(|it| it.netns.id == attachment.netns.id);
        let is_gone = !is_attached || !socket.has_interface();
        while pcapng.get_ref().len() < CHUNK_BYTES
            && let Some(Received { time, length }) = socket.receive(&mut buffer)?
        {
            let (data, original_len) = (buffer[..length.min(buffer.len())].into(), length.try_into()?);
            pcapng.write_pcapng_block(EnhancedPacketBlock {
                timestamp: time,
                original_len,
                data,
                ..Default::default()
            })?;
        }
        let is_last = is_gone && pcapng.get_ref().len() < CHUNK_BYTES;
        let (lost, timestamp) = (socket.dropped()?, SystemTime::UNIX_EPOCH.elapsed()?);
        let mut options = vec![InterfaceStatisticsOption::IsbOsDrop(lost)];
        options.extend(is_last.then_some(InterfaceStatisticsOption::IsbEndTime(timestamp)));
        pcapng.write_pcapng_block(InterfaceStatisticsBlock { interface_id: 0, timestamp, options })?;
        // While this waits for a slow client, the kernel's queue fills up.
        if chunks.blocking_send(std::mem::take(pcapng.get_mut())).is_err()
            || is_last
            || *context.stopping.borrow()
        {
            return Ok(socket.dropped()?);
        }
        socket.wait(HEARTBEAT)?;
    }
}
