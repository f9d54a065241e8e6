//! The agent's side of the programs' [notes](overlay_abi::notes).

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::{Array, Map, MapData};
use overlay_abi::notes::{Count, NOTES, Row};

use super::tables;

/// A handle to the numbers among them.
pub(super) struct Notes(Array<MapData, Row>);

impl Notes {
    pub(super) fn of(ebpf: &Ebpf) -> Result<Self> {
        Ok(Self(Map::Array(tables::duplicate(ebpf, NOTES)?).try_into()?))
    }

    pub(super) fn read(&self, count: Count) -> Result<u64> {
        Ok(self.0.get(&(count as u32), 0).with_context(|| format!("reading the BPF map {NOTES}"))?[0])
    }

    /// Adds 1 to a number that no program writes.
    pub(super) fn raise(&mut self, count: Count) -> Result<()> {
        self.write(count, self.read(count)? + 1)
    }

    /// Sets such a number.
    pub(super) fn write(&mut self, count: Count, value: u64) -> Result<()> {
        let mut row = Row::default();
        row[0] = value;
        self.0.set(count as u32, row, 0).with_context(|| format!("writing to the BPF map {NOTES}"))
    }
}
