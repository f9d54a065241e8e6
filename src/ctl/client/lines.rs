//! Reads a response that has one JSON value on each line, for as long as the agent sends it.

use std::io::{BufRead as _, Read as _};

use overlay_api::http::{Call, JsonLines};
use serde::de::DeserializeOwned;

use super::Client;
use crate::error::Error;
use crate::system;

/// The maximum length of a line in bytes.
const MAX_LINE: u64 = 1 << 20;

impl Client {
    /// Sends a request, and calls `visit` for each value of the response. Only its head has a timeout.
    ///
    /// # Errors
    /// As for [`Client::call`], or `visit` fails.
    pub(crate) fn lines<T: DeserializeOwned>(
        &self,
        call: &Call<JsonLines<T>>,
        mut visit: impl FnMut(T) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut reader = self.stream(call)?;
        let mut bytes = Vec::new();
        let failed = |source| self.connection_error(source);
        system::set_read_timeout(reader.get_ref(), None).map_err(failed)?;
        loop {
            bytes.clear();
            (&mut reader).take(MAX_LINE).read_until(b'\n', &mut bytes).map_err(failed)?;
            match bytes.last() {
                None => return Ok(()),
                Some(b'\n') => visit(call.read_line(&bytes)?)?,
                Some(_) => return Err(self.locate(Error::Truncated { received: bytes.len() })),
            }
        }
    }
}
