//! What the commands share by which a node enters a cluster: its addresses, and the token.

use std::net::IpAddr;
use std::path::Path;

use overlay_api::model::HostAddress;
use overlay_api::{AddressQuery, ApiError, ErrorCode, Status};

use super::input;
use crate::args::JoinArgs;
use crate::client::Client;
use crate::error::Error;

/// A token has about 100 bytes.
const MAX_TOKEN_FILE: usize = 4096;

/// The addresses to advertise and to listen on. The agent looks interfaces up, since it may be in another namespace.
pub(super) fn addresses(
    client: &Client,
    [advertise, listen]: [&Option<HostAddress>; 2],
    peer: Option<IpAddr>,
) -> Result<(Option<IpAddr>, Option<IpAddr>), Error> {
    let resolve = |address: &Option<HostAddress>, peer| {
        let ask = |address: &HostAddress| {
            client.post(&["local", "address"], &AddressQuery { address: address.clone(), peer })
        };
        address.as_ref().map(|address| address.as_ip().map_or_else(|| ask(address), Ok)).transpose()
    };
    let advertise = resolve(advertise, peer)?;
    // Docker's default is 0.0.0.0:2377.
    Ok((advertise, resolve(listen, advertise.or(peer))?.filter(|listen: &IpAddr| !listen.is_unspecified())))
}

pub(super) fn token(args: &JoinArgs) -> Result<String, Error> {
    let file = match (&args.token, &args.token_file) {
        (Some(token), _) if token != "-" => return Ok(token.clone()),
        (_, file) => file.as_deref().unwrap_or(Path::new("-")),
    };
    let content = input::read(file, MAX_TOKEN_FILE)?;
    match String::from_utf8_lossy(&content)
        .trim_start_matches('\u{feff}')
        .split_whitespace()
        .collect::<Vec<_>>()[..]
    {
        [token] if content.len() <= MAX_TOKEN_FILE => Ok(token.to_owned()),
        _ => Err(ApiError::new(
            ErrorCode::Invalid,
            format!("{}: expected a join token and nothing else", input::name(file)),
        )
        .hint("`overlayctl cluster join-token -q worker` prints one, on a manager")
        .into()),
    }
}

pub(super) fn is_member(client: &Client) -> Result<bool, Error> {
    Ok(client.get::<Status>(&["status"])?.node.is_some())
}
