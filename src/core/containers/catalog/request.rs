//! The routes. Parameters that make no difference are ignored: with `all=1`, there are still only running containers.

use super::error::DockerApiError;
use super::events::Subscription;
use super::query::{Query, Subject};

/// What a client asks for.
#[derive(Debug)]
pub enum Request {
    /// `/_ping`, from which clients learn the version of the API.
    Ping,
    /// `/version`.
    Version,
    /// `/events`.
    Events(Subscription),
    /// All other routes.
    Query(Query),
}

impl Request {
    /// Reads a request from its method, its path, and the part of its URL after the `?`.
    ///
    /// # Errors
    /// There is no such route, or a parameter is invalid.
    pub fn parse(method: &str, path: &str, parameters: &str) -> Result<Self, DockerApiError> {
        if !matches!(method, "GET" | "HEAD") {
            return Err(DockerApiError::ReadOnly);
        }
        let parameter = |wanted: &str| {
            let found = form_urlencoded::parse(parameters.as_bytes()).find(|(key, _)| key == wanted);
            found.map(|(_, value)| value).unwrap_or_default()
        };
        let mut segments = path.split('/').filter(|segment| !segment.is_empty()).peekable();
        segments.next_if(|segment| is_version(segment));
        let subject = match segments.collect::<Vec<_>>()[..] {
            ["_ping"] => return Ok(Self::Ping),
            ["version"] => return Ok(Self::Version),
            ["events"] => {
                return Subscription::parse(&parameter("filters"), &parameter("until")).map(Self::Events);
            }
            ["info"] => Subject::Info,
            ["containers", "json"] => Subject::containers(&parameter("filters"), &parameter("limit"))?,
            ["containers", reference, "json"] => Subject::Container(reference.to_owned()),
            ["networks"] => Subject::networks(&parameter("filters"))?,
            ["networks", reference] => Subject::Network(reference.to_owned()),
            _ => return Err(DockerApiError::NoRoute { path: path.to_owned() }),
        };
        Ok(Self::Query(Query(subject)))
    }
}

/// Whether a part of a path is like `v1.44`.
fn is_version(segment: &str) -> bool {
    segment
        .strip_prefix('v')
        .is_some_and(|number| number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.'))
}
