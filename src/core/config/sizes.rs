//! How large the files and requests may be that people and other programs hand to Overlay. docs/reference/limits.md
//! states the same figures.

use std::fmt;
use std::io::{self, Read};

/// The most bytes of one kind of input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeLimit {
    what: &'static str,
    /// The limit itself.
    pub bytes: usize,
}

impl SizeLimit {
    /// The agent's configuration file.
    pub const SETTINGS: Self = Self { what: "a file of settings", bytes: 256 << 10 };
    /// The clusters that `overlayctl` remembers. One of 1,000 nodes takes about 150 KiB.
    pub const CONTEXTS: Self = Self { what: "the file of contexts", bytes: 16 << 20 };
    /// A backup. No client takes a longer response from an agent, so none is larger.
    pub const BACKUP: Self = Self { what: "a backup", bytes: 64 << 20 };
    /// A list of banned prefixes, with its comments.
    pub const BAN_LIST: Self = Self { what: "a list of bans", bytes: 32 << 20 };
    /// A token has about 100 bytes.
    pub const TOKEN: Self = Self { what: "a file with a join token", bytes: 4 << 10 };
    /// A request that carries a file. It has room for its other fields.
    pub const FILE_REQUEST: Self =
        Self { what: "a request with a backup, a manifest or a list of bans", bytes: 65 << 20 };
    /// Any other request to the local API.
    pub const REQUEST: Self = Self { what: "a request to the agent", bytes: 1 << 20 };
    /// What a runtime writes to the standard input of the plugin for CNI or Podman.
    pub const PLUGIN_INPUT: Self = Self { what: "a runtime's request to a plugin", bytes: 1 << 20 };
    /// Another program's file that the agent looks into.
    pub const HOST_FILE: Self =
        Self { what: "a `resolv.conf` or a runtime's file of a network", bytes: 1 << 20 };

    /// Checks a size that is known in advance.
    ///
    /// # Errors
    /// The size is beyond the limit. The error's kind is `FileTooLarge`.
    pub fn check(self, bytes: u64) -> io::Result<()> {
        if bytes <= self.bytes as u64 {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it has more than {self}, the limit for {}", self.what),
        ))
    }

    /// Passes the bytes of `source` on, and fails as [`SizeLimit::check`] does once they are too many.
    pub fn guard(self, source: impl Read) -> impl Read {
        Guarded { source, limit: self, passed: 0 }
    }

    /// Reads all of `source`.
    ///
    /// # Errors
    /// It fails, or has too many bytes.
    pub fn read(self, source: impl Read) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        self.guard(source).read_to_end(&mut content).map(|_| content)
    }
}

impl fmt::Display for SizeLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes >> 20 {
            0 => write!(f, "{} KiB", self.bytes >> 10),
            mebibytes => write!(f, "{mebibytes} MiB"),
        }
    }
}

struct Guarded<R> {
    source: R,
    limit: SizeLimit,
    passed: u64,
}

impl<R: Read> Read for Guarded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.passed += length as u64;
        self.limit.check(self.passed).map(|()| length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_may_reach_its_limit_and_endless_input_is_refused() {
        assert_eq!(SizeLimit::TOKEN.read(io::repeat(0).take(4096)).unwrap().len(), 4096);
        for length in [4097, u64::MAX] {
            let error = SizeLimit::TOKEN.read(io::repeat(0).take(length)).unwrap_err();
            assert_eq!(error.to_string(), "it has more than 4 KiB, the limit for a file with a join token");
        }
    }

    #[test]
    fn the_manual_states_each_limit() {
        use SizeLimit as It;
        let manual = include_str!("../../../docs/reference/limits.md");
        for limit in [
            It::SETTINGS,
            It::CONTEXTS,
            It::BACKUP,
            It::BAN_LIST,
            It::TOKEN,
            It::FILE_REQUEST,
            It::REQUEST,
            It::PLUGIN_INPUT,
            It::HOST_FILE,
        ] {
            assert!(manual.contains(&format!("| {} | {limit}", limit.what)), "{limit:?}");
        }
    }
}
