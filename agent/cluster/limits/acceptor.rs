//! Accepts the clients of a port or socket that asks for no credentials, and limits how many there are and how long they stay.

use std::io;
use std::time::Duration;

use overlayd_kernel::process::tasks;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::timeout;
use tracing::debug;

use super::connections::{ConnectionLimit, PermitHolder};
use crate::listen;

/// How many connections may be open. Beyond that, the client with the most loses its oldest one.
const MAX_CONNECTIONS: usize = 256;

/// A socket that waits for clients.
pub trait ClientListener {
    /// A connection.
    type Stream;

    /// The next connection, and whom it is counted for.
    fn next_client(&self) -> impl Future<Output = io::Result<(Self::Stream, PermitHolder)>> + Send;
}

impl ClientListener for TcpListener {
    type Stream = TcpStream;

    async fn next_client(&self) -> io::Result<(TcpStream, PermitHolder)> {
        let (stream, from) = self.accept().await?;
        Ok((stream, PermitHolder::Unauthenticated(from.ip().into())))
    }
}

impl ClientListener for UnixListener {
    type Stream = UnixStream;

    async fn next_client(&self) -> io::Result<(UnixStream, PermitHolder)> {
        let (stream, _) = self.accept().await?;
        let user = stream.peer_cred()?.uid();
        Ok((stream, PermitHolder::User(user)))
    }
}

/// The limits of one server. Clones share them.
#[derive(Debug, Clone)]
pub struct Acceptor {
    name: &'static str,
    limit: ConnectionLimit,
    lifetime: Duration,
}

impl Acceptor {
    /// `name` names the server in the log. A connection is closed after `lifetime`, if there is one.
    pub fn new(name: &'static str, lifetime: Option<Duration>) -> Self {
        Self {
            name,
            limit: ConnectionLimit::new(MAX_CONNECTIONS),
            lifetime: lifetime.unwrap_or(Duration::MAX),
        }
    }

    /// Accepts clients for ever, and has `serve` answer each.
    pub async fn run<L: ClientListener, F>(self, listener: L, serve: impl Fn(L::Stream) -> F)
    where
        F: Future<Output = hyper::Result<()>> + Send + 'static,
    {
        loop {
            let (stream, holder) = listen::retry_accept(self.name, || listener.next_client()).await;
            self.admit(holder, serve(stream));
        }
    }

    /// Runs a connection in a task of its own, until it ends or exceeds a limit.
    pub fn admit(
        &self,
        holder: PermitHolder,
        connection: impl Future<Output = hyper::Result<()>> + Send + 'static,
    ) {
        let (listener, lifetime, mut permit) = (self.name, self.lifetime, self.limit.acquire(holder));
        tasks::detach(async move {
            tokio::select! {
                result = timeout(lifetime, connection) => debug!(listener, ?holder, ?result, "a connection has ended"),
                () = permit.evicted() => debug!(listener, ?holder, "too many connections are open"),
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::Instant;

    use super::*;

    /// Admits a client that never says anything. The result completes when its connection is closed.
    fn silent_client(acceptor: &Acceptor) -> oneshot::Receiver<()> {
        let (open, closed) = oneshot::channel();
        acceptor.admit(PermitHolder::User(0), async move {
            let _open = open;
            std::future::pending().await
        });
        closed
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_closed_at_the_end_of_its_lifetime_or_for_a_newer_one() {
        let (start, lifetime) = (Instant::now(), Duration::from_secs(5));
        let acceptor = Acceptor::new("test", Some(lifetime));
        let [oldest, next] = [silent_client(&acceptor), silent_client(&acceptor)];
        (1..MAX_CONNECTIONS).for_each(|_| drop(silent_client(&acceptor)));
        assert!(oldest.await.is_err() && start.elapsed() < lifetime);
        assert!(next.await.is_err() && start.elapsed() >= lifetime);

        let unlimited = Acceptor::new("test", None);
        assert!(timeout(lifetime * 1000, silent_client(&unlimited)).await.is_err());
    }
}
