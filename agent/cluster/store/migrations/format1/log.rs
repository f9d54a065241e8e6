//! The managers' log in format 1. Each entry keeps its index and term, and none is applied here: managers stop at
//! different entries, and only Raft can tell which of them count.

use anyhow::{Context as _, Result, ensure};
use overlay_core::cluster::codec;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::FORMAT;
use super::types::{Entry, LogId, Snapshot, Vote};
use crate::store::format::FORMAT_KEY;
use crate::store::migrations::contents::Contents;

const NEXT_FORMAT: u8 = FORMAT + 1;

/// Converts the contents of `raft.redb`.
pub(in crate::store::migrations) fn convert(old: &Contents) -> Result<Contents> {
    let mut new = old.clone();
    for (key, bytes) in &mut new.values {
        let converted = match key.as_str() {
            FORMAT_KEY => Ok(codec::encode(&NEXT_FORMAT)?),
            "vote" => transcode::<Vote>(bytes),
            "committed" => transcode::<Option<LogId>>(bytes),
            "purged" => transcode::<LogId>(bytes),
            "snapshot" => convert_snapshot(bytes),
            _ => continue,
        };
        *bytes = converted.with_context(|| format!("the value of {key}"))?;
    }
    for (index, bytes) in &mut new.entries {
        *bytes = convert_entry(bytes).with_context(|| format!("entry {index} of the log"))?;
    }
    Ok(new)
}

/// Converts one entry of the log.
///
/// # Errors
/// The bytes are no entry of format 1.
pub fn convert_entry(bytes: &[u8]) -> Result<Vec<u8>> {
    transcode::<Entry>(bytes)
}

/// In both formats, a snapshot is the format's number, the SHA-256 digest of the rest, and the rest.
fn convert_snapshot(bytes: &[u8]) -> Result<Vec<u8>> {
    let parts = bytes.strip_prefix(&[FORMAT]).and_then(|rest| rest.split_at_checked(SHA256_OUTPUT_LEN));
    let (checksum, old) = parts.context("its header is wrong")?;
    ensure!(digest(&SHA256, old).as_ref() == checksum, "its checksum is wrong");
    let new = transcode::<Snapshot>(old)?;
    Ok([&[NEXT_FORMAT], digest(&SHA256, &new).as_ref(), &new].concat())
}

fn transcode<T: DeserializeOwned + Serialize>(bytes: &[u8]) -> Result<Vec<u8>> {
    let (value, rest) = postcard::take_from_bytes::<T>(bytes)?;
    ensure!(rest.is_empty(), "{} bytes follow its end", rest.len());
    Ok(codec::encode(&value)?)
}
