//! A cluster of the former release with a deployed project, policies, a floating address and multicast goes to this build, and one
//! host goes back.

use std::sync::Arc;

use anyhow::{Context as _, Result};

use super::compose_up;
use super::upgrade::install;
use crate::package::Build::{Current, Former};
use crate::stage::Stage;

pub(super) fn all(stage: &mut Stage) -> Result<()> {
    watched(stage, |stage| install(stage, [Current; 3]))
}

/// The host that goes back is the one that has the floating address.
pub(super) fn roll_back(stage: &mut Stage) -> Result<()> {
    watched(stage, |stage| {
        let mut builds = [Current; 3];
        // Alone, this step needs an upgrade to take back.
        install(stage, builds)?;
        builds[stage.holder()?] = Former;
        install(stage, builds)
    })
}

/// The laptop gets this build, too. It must find nothing to change, and then brings a new image.
pub(super) fn redeploy(stage: &mut Stage) -> Result<()> {
    Current.install_client(stage.laptop.as_ref().context("no laptop")?)?;
    watched(stage, |stage| {
        compose_up::again(stage)?;
        compose_up::slow_image(stage)
    })
}

fn watched(stage: &mut Stage, step: impl FnOnce(&mut Stage) -> Result<()>) -> Result<()> {
    let bystanders = Arc::clone(stage.bystanders.as_ref().context("there are no bystanders")?);
    bystanders.watch(|| step(stage))
}
