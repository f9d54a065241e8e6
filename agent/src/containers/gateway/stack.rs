//! TCP connections and datagrams between an endpoint and the gateway of its network.
//!
//! The host has none of these addresses, and the subnets of networks may overlap. So the agent has small TCP/IP stacks behind the
//! gateway device. A stack visits all its sockets for each packet, so each endpoint has one of its own.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use overlay_abi::{gateway_mac, gateway_port};
use overlay_api::model::Protocol;
use overlay_core::services::health::Knock;
use overlayd_kernel::tap::Tap;
use parking_lot::Mutex;
use smoltcp::iface::{Config, Interface, SocketHandle, SocketSet};
use smoltcp::phy::{self, DeviceCapabilities, Medium};
use smoltcp::socket::tcp::{Socket, SocketBuffer, State};
use smoltcp::socket::udp;
use smoltcp::time::Instant;
use smoltcp::wire::{HardwareAddress, IpCidr};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, oneshot};

use super::frame;
use super::knock::{self, Asked};

/// The size of a connection's buffers in each direction.
const BUFFER: usize = 8192;
/// The largest packet that endpoints send to the gateway. They announce the largest one that they accept.
const MTU: usize = 1500;
/// A connection ends if the endpoint does not answer for this time.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which the SYN of a knock is sent again. A busy listener has room now and then.
const SYN_INTERVAL: Duration = Duration::from_millis(250);

/// The connections with one endpoint.
pub(super) struct Stack {
    vni: u32,
    mac: [u8; 6],
    tap: Arc<Tap>,
    state: Mutex<StackState>,
    /// Set when there may be packets to send.
    changed: Notify,
}

struct StackState {
    interface: Interface,
    sockets: SocketSet<'static>,
    packets: Packets,
    /// Sockets that nobody uses any more. They are removed when the other end has confirmed their end.
    closing: Vec<SocketHandle>,
    /// The port that the last client socket got.
    last_port: u16,
    /// The knocks that wait for their answers.
    knocks: HashMap<Asked, oneshot::Sender<Knock>>,
    /// The number of frames that the gateway device has not taken.
    failed_sends: u64,
}

/// A TCP connection with an endpoint.
pub(super) struct TcpConnection {
    stack: Arc<Stack>,
    socket: SocketHandle,
}

/// A socket that takes one connection.
pub(super) struct Listener(TcpConnection);

impl Stack {
    /// Makes the stack for the endpoint with this MAC address, in a network with these gateways. [`Stack::run`] sends its packets.
    pub(super) fn new(vni: u32, mac: [u8; 6], gateways: impl Iterator<Item = IpAddr>, tap: Arc<Tap>) -> Self {
        let mut packets = Packets::default();
        // An endpoint may remember the connections of an earlier stack.
        let mut config = Config::new(HardwareAddress::Ip);
        config.random_seed = rand::random();
        let mut interface = Interface::new(config, &mut packets, Instant::now());
        interface.update_ip_addrs(|addresses| {
            // With the prefix length 0, each address is reached directly.
            addresses.extend(gateways.map(|gateway| IpCidr::new(gateway.into(), 0)));
        });
        let state = StackState {
            interface,
            sockets: SocketSet::new(Vec::new()),
            packets,
            closing: Vec::new(),
            last_port: rand::random_range(gateway_port::FIRST_CLIENT..=u16::MAX),
            knocks: HashMap::new(),
            failed_sends: 0,
        };
        Self { vni, mac, tap, state: Mutex::new(state), changed: Notify::new() }
    }

    /// Whether nobody needs it: it has no work left, and no other owners than its server and [`Stack::run`].
    pub(super) fn is_unused(self: &Arc<Self>) -> bool {
        let is_idle = |state: &StackState| state.closing.is_empty() && state.packets.received.is_empty();
        Arc::strong_count(self) <= 2 && is_idle(&self.state.lock())
    }

    /// Takes an IP packet from the endpoint.
    pub(super) fn receive(&self, packet: Vec<u8>) {
        let mut state = self.state.lock();
        if !state.knocks.is_empty()
            && let Some((asked, answer)) = knock::read_answer(&packet)
            && let Some(waiting) = state.knocks.remove(&asked)
        {
            waiting.send(answer).ok();
        }
        // No socket has the port of a knock, so its SYN-ACK gets a reset.
        state.packets.received.push_back(packet);
        drop(state);
        self.changed.notify_one();
    }

    /// Sends the packets of all connections. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            match self.send() {
                Some(delay) => drop(tokio::time::timeout(delay, self.changed.notified()).await),
                None => self.changed.notified().await,
            }
        }
    }

    /// Handles what was received, sends what is due, and returns the time after which more will be due.
    fn send(&self) -> Option<Duration> {
        let mut state = self.state.lock();
        let StackState { interface, sockets, packets, closing, failed_sends, .. } = &mut *state;
        let now = Instant::now();
        interface.poll(now, packets, sockets);
        for packet in packets.sent.drain(..) {
            let frame = frame::to_endpoint(&packet, gateway_mac(self.vni), self.mac);
            *failed_sends += u64::from(!self.tap.send(&frame));
        }
        closing.retain(|socket| {
            // Each connection has a port of its own, so late packets of an earlier one do no harm.
            let state = sockets.get::<Socket>(*socket).state();
            let is_open = !matches!(state, State::Closed | State::TimeWait);
            if !is_open {
                sockets.remove(*socket);
            }
            is_open
        });
        interface.poll_delay(now, sockets).map(Duration::from)
    }

    /// Listens for one connection to this port.
    pub(super) fn listen(self: &Arc<Self>, port: u16) -> Listener {
        let mut socket = new_socket();
        socket.listen(port).expect("a new socket can listen on any port but 0");
        let socket = self.state.lock().sockets.add(socket);
        // From here on, dropping the connection removes the socket.
        Listener(TcpConnection { stack: Arc::clone(self), socket })
    }

    /// Connects to the endpoint.
    ///
    /// # Errors
    /// The endpoint refuses the connection. If it does not answer, this waits.
    pub(super) async fn connect(self: &Arc<Self>, to: SocketAddr) -> io::Result<TcpConnection> {
        let mut socket = new_socket();
        // The caller decides how long the endpoint may take.
        socket.set_timeout(None);
        let socket = {
            let mut state = self.state.lock();
            let port = state.next_port();
            socket.connect(state.interface.context(), to, port).map_err(io::Error::other)?;
            state.sockets.add(socket)
        };
        self.changed.notify_one();
        let connection = TcpConnection { stack: Arc::clone(self), socket };
        connection.established().await?;
        Ok(connection)
    }

    /// Sends a datagram to the endpoint, and returns its first reply.
    ///
    /// # Errors
    /// The message is too long. If the endpoint does not reply, this waits.
    pub(super) async fn ask(self: &Arc<Self>, to: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
        let buffer = || udp::PacketBuffer::new(vec![udp::PacketMetadata::EMPTY], vec![0; MTU]);
        let mut socket = udp::Socket::new(buffer(), buffer());
        let socket = {
            let mut state = self.state.lock();
            socket.bind(state.next_port()).map_err(io::Error::other)?;
            socket.send_slice(message, to).map_err(io::Error::other)?;
            Datagrams { stack: self, socket: state.sockets.add(socket) }
        };
        self.changed.notify_one();
        std::future::poll_fn(|context| {
            let mut state = self.state.lock();
            let socket = state.sockets.get_mut::<udp::Socket<'_>>(socket.socket);
            while let Ok((reply, from)) = socket.recv() {
                if from.endpoint == to.into() {
                    return Poll::Ready(Ok(reply.to_vec()));
                }
            }
            socket.register_recv_waker(context.waker());
            Poll::Pending
        })
        .await
    }

    /// Finds out whether a port of the endpoint is open: by a SYN, after which the connection is reset, or by an empty datagram.
    /// Returns `None` if the gateway cannot ask. If the endpoint does not answer, this waits.
    pub(super) async fn knock(&self, protocol: Protocol, to: SocketAddr) -> Option<Knock> {
        let (sender, mut answer) = oneshot::channel();
        let packet = {
            let mut state = self.state.lock();
            let asked = Asked { protocol, from: state.next_port(), to };
            state.knocks.retain(|_, waiting| !waiting.is_closed());
            state.knocks.insert(asked, sender);
            let mut gateways = state.interface.ip_addrs().iter().map(|it| IpAddr::from(it.address()));
            gateways.find_map(|gateway| knock::packet(gateway, asked))?
        };
        loop {
            self.state.lock().packets.sent.push(packet.clone());
            self.changed.notify_one();
            if protocol == Protocol::Udp {
                return answer.await.ok();
            }
            if let Ok(answer) = tokio::time::timeout(SYN_INTERVAL, &mut answer).await {
                return answer.ok();
            }
        }
    }

    /// The number of frames that the gateway device has not taken, as when it is down.
    pub(super) fn failed_sends(&self) -> u64 {
        self.state.lock().failed_sends
    }
}

impl StackState {
    /// Returns the port for the next client socket. The ports of earlier ones come again last.
    fn next_port(&mut self) -> u16 {
        self.last_port = self.last_port.checked_add(1).unwrap_or(gateway_port::FIRST_CLIENT);
        self.last_port
    }
}

/// A UDP socket, which is removed on drop.
struct Datagrams<'a> {
    stack: &'a Stack,
    socket: SocketHandle,
}

impl Drop for Datagrams<'_> {
    fn drop(&mut self) {
        self.stack.state.lock().sockets.remove(self.socket);
    }
}

fn new_socket() -> Socket<'static> {
    let buffer = || SocketBuffer::new(vec![0; BUFFER]);
    let mut socket = Socket::new(buffer(), buffer());
    socket.set_timeout(Some(TIMEOUT.into()));
    socket.set_ack_delay(None);
    socket.set_nagle_enabled(false);
    socket
}

impl Listener {
    /// Waits for the connection.
    ///
    /// # Errors
    /// The endpoint gave up before the connection was complete.
    pub(super) async fn accept(self) -> io::Result<TcpConnection> {
        self.0.established().await?;
        Ok(self.0)
    }
}

impl TcpConnection {
    /// Waits until the three-way handshake is complete.
    async fn established(&self) -> io::Result<()> {
        std::future::poll_fn(|context| {
            self.with_socket(context.waker(), |socket| match socket.state() {
                State::Listen | State::SynSent | State::SynReceived => None,
                State::Closed => Some(Err(io::ErrorKind::ConnectionRefused.into())),
                _ => Some(Ok(())),
            })
        })
        .await
    }

    /// Runs `attempt`, and again when something has changed if it returns nothing.
    fn with_socket<T>(&self, waker: &Waker, attempt: impl FnOnce(&mut Socket<'_>) -> Option<T>) -> Poll<T> {
        let mut state = self.stack.state.lock();
        let socket = state.sockets.get_mut::<Socket>(self.socket);
        if let Some(result) = attempt(socket) {
            drop(state);
            self.stack.changed.notify_one();
            return Poll::Ready(result);
        }
        socket.register_recv_waker(waker);
        socket.register_send_waker(waker);
        Poll::Pending
    }
}

impl AsyncRead for TcpConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self.with_socket(context.waker(), |socket| {
            if socket.can_recv() {
                Some(socket.recv_slice(into.initialize_unfilled()).map_err(io::Error::other))
            } else {
                (!socket.may_recv()).then_some(Ok(0))
            }
        });
        into.advance(ready!(read)?);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TcpConnection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.with_socket(context.waker(), |socket| {
            if socket.can_send() {
                Some(socket.send_slice(data).map_err(io::Error::other))
            } else {
                (!socket.may_send()).then(|| Err(io::ErrorKind::BrokenPipe.into()))
            }
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stack.state.lock().sockets.get_mut::<Socket>(self.socket).close();
        self.stack.changed.notify_one();
        Poll::Ready(Ok(()))
    }
}

impl Drop for TcpConnection {
    fn drop(&mut self) {
        let mut state = self.stack.state.lock();
        let socket = state.sockets.get_mut::<Socket>(self.socket);
        socket.set_timeout(Some(TIMEOUT.into()));
        socket.close();
        state.closing.push(self.socket);
        drop(state);
        self.stack.changed.notify_one();
    }
}

/// The IP packets between the stack and the gateway device.
#[derive(Default)]
struct Packets {
    received: VecDeque<Vec<u8>>,
    sent: Vec<Vec<u8>>,
}

struct Received(Vec<u8>);

struct Sent<'a>(&'a mut Vec<Vec<u8>>);

impl phy::Device for Packets {
    type RxToken<'a> = Received;
    type TxToken<'a> = Sent<'a>;

    fn receive(&mut self, _: Instant) -> Option<(Received, Sent<'_>)> {
        let packet = self.received.pop_front()?;
        Some((Received(packet), Sent(&mut self.sent)))
    }

    fn transmit(&mut self, _: Instant) -> Option<Sent<'_>> {
        Some(Sent(&mut self.sent))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.medium = Medium::Ip;
        capabilities.max_transmission_unit = MTU;
        capabilities
    }
}

impl phy::RxToken for Received {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, read: F) -> R {
        read(&self.0)
    }
}

impl phy::TxToken for Sent<'_> {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, write: F) -> R {
        let mut packet = vec![0; length];
        let result = write(&mut packet);
        self.0.push(packet);
        result
    }
}
