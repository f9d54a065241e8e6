//! One HTTP connection. Unlike a library's client, it never opens another one by itself, which would hide a loss.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

/// A client gives up after this time without an answer.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(server: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&server, TIMEOUT).context("cannot connect")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Asks for the start page, which must be this line.
    pub(crate) fn expect_page(&mut self, page: &str) -> Result<()> {
        self.get("/")?;
        self.expect_line(page)
    }

    /// Sends a request, and reads the response up to its body.
    pub(super) fn get(&mut self, path: &str) -> Result<()> {
        self.0.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nHost: shop\r\n\r\n").as_bytes())?;
        self.expect_line("HTTP/1.1 200 OK\r\n")?;
        while self.line()? != "\r\n" {}
        Ok(())
    }

    pub(super) fn expect_line(&mut self, expected: &str) -> Result<()> {
        let line = self.line()?;
        ensure!(line == expected, "got {line:?} instead of {expected:?}");
        Ok(())
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(
            self.0.read_line(&mut line).context("no answer")? > 0,
            "the server has closed the connection"
        );
        Ok(line)
    }
}
