//! Reads how much of their bandwidth limits containers use.

use std::time::Duration;

use anyhow::Result;
use overlay_abi::policies::Limit;
use overlay_api::model::{Bandwidth, Direction};
use overlay_core::diagnosis::doctor::Policer;

use super::Observer;
use crate::bpf::batch;

impl Observer {
    /// Returns the state of each limit.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn policers(&self) -> Result<Vec<Policer>> {
        let mut policers = Vec::new();
        batch::for_each_entry(&self.maps().limits, |&container: &u32, limit: &Limit| {
            for (index, direction) in [Direction::Out, Direction::In].into_iter().enumerate() {
                if let Ok(rate) = Bandwidth::new(limit.rates[index]) {
                    let paid_until = Duration::from_nanos(limit.paid_until[index]);
                    policers.push(Policer { container, direction, rate, paid_until });
                }
            }
            Ok(())
        })?;
        Ok(policers)
    }
}
