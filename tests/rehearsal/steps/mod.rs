//! The steps. Each does what the manual says, checks that it has happened, and leaves all hosts up.

mod backup;
mod changes;
mod outage;
mod upgrade;

use anyhow::{Context as _, Result};

use crate::budget::Budget;
use crate::package::Build::{self, Current, Former};
use crate::stage::Stage;

pub(crate) struct Step {
    pub(crate) name: &'static str,
    /// What the hosts get if no step runs before this one.
    pub(crate) starts_from: Build,
    pub(crate) may_lose: Budget,
    pub(crate) run: fn(&mut Stage) -> Result<()>,
}

/// The whole rehearsal, in its order.
const STEPS: &[Step] = &[
    Step { name: "install", starts_from: Former, may_lose: Budget::NOTHING, run: upgrade::installed },
    Step { name: "upgrade-one", starts_from: Former, may_lose: Budget::NOTHING, run: upgrade::one },
    Step { name: "roll-back", starts_from: Former, may_lose: Budget::NOTHING, run: upgrade::roll_back },
    Step { name: "upgrade-all", starts_from: Former, may_lose: Budget::NOTHING, run: upgrade::all },
    Step { name: "backup", starts_from: Current, may_lose: Budget::NOTHING, run: backup::on_each_manager },
];

/// Shows that the rehearsal notices losses. It runs only by its name.
const MUST_FAIL: &Step =
    &Step { name: "must-fail", starts_from: Current, may_lose: Budget::NOTHING, run: outage::pull_cable };

/// The step with this name, or else the whole rehearsal.
pub(crate) fn select(name: Option<&str>) -> Result<&'static [Step]> {
    let Some(name) = name else { return Ok(STEPS) };
    let all = || STEPS.iter().chain([MUST_FAIL]);
    all().find(|step| step.name == name).map(std::slice::from_ref).with_context(|| {
        let names: Vec<_> = all().map(|step| step.name).collect();
        format!("there is no step \"{name}\"\nhint: the steps are {}", names.join(", "))
    })
}
