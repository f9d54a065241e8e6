//! Asks a manager how it sees this host, before the host joins. Routers and clouds translate addresses on both sides, and neither
//! side can tell that by itself.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hyper::StatusCode;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::JoinError;
use crate::identity::{Token, joining_client_config};
use crate::peers::client::{ClientError, post};
use crate::peers::table::SIGHT;
use crate::peers::wire::{Sight, SightRequest};

/// How long after the manager's answer its call may still arrive.
const LATE_CALL: Duration = Duration::from_millis(200);

/// Returns how the manager that answers at `dialled` sees this host at its advertised address, which the nodes use. `None` if
/// it does not tell.
///
/// # Errors
/// The manager cannot be reached at one of the two addresses, or refuses the token.
pub async fn look(token: &Token, dialled: SocketAddr) -> Result<Option<Sight>, JoinError> {
    match ask(token, dialled, None).await? {
        Some(Sight { advertised, listen, .. }) if advertised != dialled => {
            ask(token, advertised, None).await.map_err(|error| match error {
                // A private address may also be a stranger's here.
                JoinError::Unreachable { .. }
                | JoinError::WrongCluster { .. }
                | JoinError::NoManager { .. } => JoinError::Elsewhere { dialled, advertised, listen },
                error => error,
            })
        }
        sight => Ok(sight),
    }
}

/// Whether the manager reaches this host's address `own` and this port, by connecting to where the host's requests come from.
pub async fn is_called_back(token: &Token, manager: SocketAddr, own: IpAddr, port: u16) -> bool {
    let Ok(listener) = TcpListener::bind((own, port)).await else { return false };
    let expected: [u8; 16] = rand::random();
    let hear = async {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut bytes = [0; 16];
            if stream.read_exact(&mut bytes).await.is_ok() && bytes == expected {
                return true;
            }
        }
        false
    };
    ask(token, manager, Some((port, expected))).await.is_ok() && timeout(LATE_CALL, hear).await == Ok(true)
}

/// Lets the manager connect to this port, at the address from which the host's requests come. Returns whether it has tried.
pub async fn request_call(token: &Token, manager: SocketAddr, port: u16) -> bool {
    matches!(ask(token, manager, Some((port, [0; 16]))).await, Ok(Some(_)))
}

async fn ask(
    token: &Token,
    manager: SocketAddr,
    call_back: Option<(u16, [u8; 16])>,
) -> Result<Option<Sight>, JoinError> {
    let query = SightRequest { secret: token.secret.to_string(), call_back };
    match post(manager, &joining_client_config(token.ca)?, SIGHT, &query).await {
        Ok(sight) => sight.map(Some).ok_or(JoinError::WrongSecret { addr: manager }),
        // The request to join finds out whether anything is wrong.
        Err(ClientError::Status { status, .. }) if status != StatusCode::TOO_MANY_REQUESTS => Ok(None),
        Err(ClientError::NoResponse(_)) => Ok(None),
        Err(error) => Err(JoinError::from_client(manager, error)),
    }
}
