//! The HTTP that `overlayctl` speaks with agents and with Docker: one request on each connection. Requests are HTTP/1.0,
//! so no response has chunks.
//!
//! hyper would need an asynchronous runtime, which is too much for a few sequential requests.

use std::io::{self, ErrorKind, Read};

use crate::error::Error;

/// The maximum lengths of a response and of its head, in bytes. They protect from other servers on the socket.
const MAX_RESPONSE: usize = 64 << 20;
const MAX_HEAD: usize = 64 << 10;

pub(crate) fn request(method: &str, target: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "{method} {target} HTTP/1.0\r\nHost: overlayd\r\nUser-Agent: overlayctl\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

/// A request to change to another protocol (RFC 9110, section 7.8), which needs HTTP/1.1.
pub(crate) fn upgrade_request(method: &str, target: &str, protocol: &str) -> Vec<u8> {
    format!(
        "{method} {target} HTTP/1.1\r\nHost: overlayd\r\nConnection: upgrade\r\nUpgrade: {protocol}\r\n\r\n"
    )
    .into()
}

pub(crate) struct Response {
    pub(crate) status: u16,
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Response {
    /// Reads a response. If it has the status `streaming`, all that follows its head stays in the stream.
    ///
    /// `failed` gets each error of the stream. If it returns `Ok`, the reading goes on.
    pub(crate) fn read(
        mut stream: impl Read,
        streaming: Option<u16>,
        mut failed: impl FnMut(io::Error) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let mut received = Vec::new();
        let mut read_up_to = |received: &mut Vec<u8>, length: usize| loop {
            match stream.by_ref().take((length - received.len()) as u64).read_to_end(received) {
                Err(error) if !is_closed(&error) || received.is_empty() => failed(error)?,
                _ => return Ok::<_, Error>(received.len() == length),
            }
        };
        let mut response = loop {
            // A larger read could take bytes that follow the head.
            let length = received.len() + 1;
            let has_more = read_up_to(&mut received, length)? && length < MAX_HEAD;
            if has_more && !received.ends_with(b"\n") {
                continue;
            }
            match Self::parse_head(&received)? {
                Some(response) => break response,
                None if has_more => {}
                None => return Err(Error::Truncated { received: received.len() }),
            }
        };
        if Some(response.status) == streaming {
            return Ok(response);
        }
        let head = received.len();
        let end = response
            .header("content-length")
            .and_then(|it| it.parse().ok())
            .map(|it| head.saturating_add(it));
        let is_whole = read_up_to(&mut received, end.unwrap_or(usize::MAX).min(MAX_RESPONSE + 1))?;
        if received.len() > MAX_RESPONSE {
            return Err(Error::TooLong { limit: MAX_RESPONSE as u64 });
        }
        if end.is_some() && !is_whole {
            return Err(Error::Truncated { received: received.len() });
        }
        received.drain(..head);
        response.body = received;
        Ok(response)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(it, _)| it.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    /// Returns `None` while the head is incomplete.
    fn parse_head(bytes: &[u8]) -> Result<Option<Self>, Error> {
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut head = httparse::Response::new(&mut headers);
        let parsed = head
            .parse(bytes)
            .map_err(|error| Error::InvalidResponse { cause: format!("not HTTP: {error}") })?;
        let headers =
            head.headers.iter().map(|it| (it.name.to_owned(), String::from_utf8_lossy(it.value).into()));
        let status = head.code.filter(|_| parsed.is_complete());
        Ok(status.map(|status| Self { status, headers: headers.collect(), body: Vec::new() }))
    }
}

/// Whether the server has closed the connection. It may do so before it has read the whole request, and still respond.
pub(crate) fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(stream: impl Read, streaming: Option<u16>) -> Result<Response, Error> {
        Response::read(stream, streaming, |error| panic!("{error}"))
    }

    #[test]
    fn nothing_is_read_beyond_the_response() {
        let mut stream = &b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\nhello"[..];
        assert_eq!(read(&mut stream, Some(101)).unwrap().header("upgrade"), Some("x"));
        assert_eq!(stream, b"hello");
        let mut stream = &b"HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\nnomore"[..];
        assert_eq!(read(&mut stream, Some(101)).unwrap().body, b"no");
        assert_eq!(stream, b"more");
    }

    #[test]
    fn an_endless_response_is_refused() {
        let endless =
            |start: &'static str| read(start.as_bytes().chain(io::repeat(b'a')), None).err().unwrap();
        assert!(matches!(endless(""), Error::InvalidResponse { .. }));
        assert!(matches!(endless("HTTP/1.0 200 OK\r\nName: "), Error::Truncated { .. }));
        assert!(matches!(endless("HTTP/1.0 200 OK\r\n\r\n"), Error::TooLong { .. }));
    }
}
