//! The steps. Each does what the manual says, checks that it has happened, and leaves all hosts and applications up.

mod backup;
mod changes;
mod compose_up;
mod database;
mod encrypted_upgrade;
mod encryption;
mod level;
mod maintenance;
mod outage;
mod policies;
mod project_upgrade;
mod redeploy;
mod upgrade;

use anyhow::{Context as _, Result};

use crate::application::{BLOG, CHAT};
use crate::budget::Budget;
use crate::stage::{
    FLOATING, FORMER, FORMER_ENCRYPTED, FORMER_PROJECT, FROM_LAPTOP, ON_MANAGERS, SIDE_BY_SIDE, Scene, Stage,
    UPGRADED, WITH_DATA,
};

pub(crate) struct Step {
    pub(crate) name: &'static str,
    /// What the hosts get if no step runs before this one.
    pub(crate) starts_from: &'static Scene,
    pub(crate) may_lose: Budget,
    pub(crate) run: fn(&mut Stage) -> Result<()>,
}

/// Steps that follow each other on the same machines.
#[derive(Clone, Copy)]
pub(crate) struct Act {
    pub(crate) name: &'static str,
    pub(crate) steps: &'static [Step],
}

/// The whole rehearsal, in its order.
static ACTS: [Act; 10] = [
    Act { name: "upgrades", steps: UPGRADES },
    Act { name: "applications", steps: APPLICATIONS },
    Act { name: "compose", steps: COMPOSE },
    Act { name: "database", steps: DATABASE },
    Act { name: "hosts", steps: HOSTS },
    Act { name: "encryption", steps: ENCRYPTION },
    Act { name: "encrypted-upgrades", steps: ENCRYPTED_UPGRADES },
    Act { name: "project-upgrades", steps: PROJECT_UPGRADES },
    Act {
        name: "level",
        steps: &[step("raise-level", &FORMER_PROJECT, Budget::UPGRADED_AND_DRAINED, level::raise)],
    },
    Act { name: "policies", steps: POLICIES },
];

static UPGRADES: &[Step] = &[
    step("install", &FORMER, Budget::NOTHING, upgrade::installed),
    step("upgrade-one", &FORMER, Budget::OTHER_LAYOUT, upgrade::one),
    step("roll-back", &FORMER, Budget::OTHER_LAYOUT, upgrade::roll_back),
    step("upgrade-all", &FORMER, Budget::OTHER_LAYOUT, upgrade::all),
    step("backup", &UPGRADED, Budget::NOTHING, backup::on_each_manager),
    step("redeploy", &FORMER, Budget::STOPS, upgrade::redeploy),
];

static APPLICATIONS: &[Step] = &[
    step("side-by-side", &SIDE_BY_SIDE, Budget::NOTHING, redeploy::deployed),
    step("scale-blog", &SIDE_BY_SIDE, Budget::STOPS, |stage| redeploy::scale(stage, &BLOG)),
    step("scale-chat", &SIDE_BY_SIDE, Budget::STOPS, |stage| redeploy::scale(stage, &CHAT)),
    step("image-blog", &SIDE_BY_SIDE, Budget::STOPS, |stage| redeploy::new_image(stage, &BLOG)),
    step("image-chat", &SIDE_BY_SIDE, Budget::STOPS, |stage| redeploy::new_image(stage, &CHAT)),
    step("port-blog", &SIDE_BY_SIDE, Budget::STOPS, |stage| redeploy::new_port(stage, &BLOG)),
    step("port-chat", &SIDE_BY_SIDE, Budget::STOPS, |stage| redeploy::new_port(stage, &CHAT)),
    step("down-up-blog", &SIDE_BY_SIDE, Budget::NOTHING, |stage| redeploy::down_and_up(stage, &BLOG)),
    step("down-up-chat", &SIDE_BY_SIDE, Budget::NOTHING, |stage| redeploy::down_and_up(stage, &CHAT)),
];

static COMPOSE: &[Step] = &[
    step("up-again", &FROM_LAPTOP, Budget::NOTHING, compose_up::again),
    step("up-scale", &FROM_LAPTOP, Budget::DRAINED, compose_up::scale),
    step("up-slow-image", &FROM_LAPTOP, Budget::DRAINED, compose_up::slow_image),
    step("up-bad-image", &FROM_LAPTOP, Budget::NOTHING, compose_up::bad_image),
    step("up-killed", &FROM_LAPTOP, Budget::DRAIN_RUNS_OUT, compose_up::killed),
];

static DATABASE: &[Step] = &[
    step("replace-database", &WITH_DATA, Budget::HELD, database::replace),
    step("move-database", &WITH_DATA, Budget::HELD_FOR_A_COPY, database::move_to_worker),
    step("rollback-database", &WITH_DATA, Budget::HELD, database::roll_back),
];

static HOSTS: &[Step] = &[
    step("reboot", &FLOATING, Budget::REBOOT, maintenance::reboot_each),
    step("agent-away", &FLOATING, Budget::NOTHING, maintenance::agent_away),
    step("clone", &FLOATING, Budget::NOTHING, maintenance::clone),
    step("restore", &FLOATING, Budget::NOTHING, backup::restore),
    step("power-off", &FLOATING, Budget::FAILURE, outage::power_off),
    step("blip", &FLOATING, Budget::FAILURE, outage::blip),
    step("blocked-port", &FLOATING, Budget::FAILURE, outage::block_data_port),
];

static ENCRYPTION: &[Step] = &[
    step("encrypt", &UPGRADED, Budget::NOTHING, encryption::turn_on),
    step("image-encrypted", &UPGRADED, Budget::STOPS, encryption::new_image),
    step("reboot-encrypted", &UPGRADED, Budget::REBOOT, encryption::reboot_each),
    step("behind-nat", &UPGRADED, Budget::NOTHING, encryption::add_worker_behind_nat),
];

static ENCRYPTED_UPGRADES: &[Step] = &[
    step("upgrade-two-encrypted", &FORMER_ENCRYPTED, Budget::OTHER_LAYOUT, encrypted_upgrade::two),
    step("roll-back-encrypted", &FORMER_ENCRYPTED, Budget::OTHER_LAYOUT, encrypted_upgrade::roll_back),
    step("upgrade-all-encrypted", &FORMER_ENCRYPTED, Budget::OTHER_LAYOUT, encrypted_upgrade::all),
];

static PROJECT_UPGRADES: &[Step] = &[
    step("upgrade-project", &FORMER_PROJECT, Budget::OTHER_LAYOUT, project_upgrade::all),
    step("drain-project", &FORMER_PROJECT, Budget::DRAINED, project_upgrade::drain),
    step("former-client", &FORMER_PROJECT, Budget::DRAINED, project_upgrade::former_client),
    step("roll-back-project", &FORMER_PROJECT, Budget::OTHER_LAYOUT, project_upgrade::roll_back),
    step("redeploy-project", &FORMER_PROJECT, Budget::DRAINED, project_upgrade::redeploy),
    step("power-off-project", &FORMER_PROJECT, Budget::FAILURE, project_upgrade::power_off),
];

static POLICIES: &[Step] = &[
    step("learn", &ON_MANAGERS, Budget::NOTHING, policies::learn),
    step("apply-learned", &ON_MANAGERS, Budget::NOTHING, policies::apply),
    step("image-protected", &ON_MANAGERS, Budget::STOPS, policies::new_images),
    step("reboot-protected", &ON_MANAGERS, Budget::REBOOT, policies::reboot_each),
];

/// Shows that the rehearsal notices losses. It runs only by its name.
static MUST_FAIL: Step = step("must-fail", &UPGRADED, Budget::NOTHING, outage::pull_cable);

const fn step(
    name: &'static str,
    starts_from: &'static Scene,
    may_lose: Budget,
    run: fn(&mut Stage) -> Result<()>,
) -> Step {
    Step { name, starts_from, may_lose, run }
}

/// The act or the step with this name, or else the whole rehearsal.
pub(crate) fn select(name: Option<&str>) -> Result<Vec<Act>> {
    let Some(name) = name else { return Ok(ACTS.to_vec()) };
    let steps = ACTS.iter().flat_map(|act| act.steps).chain([&MUST_FAIL]);
    let alone = steps.map(|step| Act { name: step.name, steps: std::slice::from_ref(step) });
    let all: Vec<_> = ACTS.into_iter().chain(alone).collect();
    all.iter().find(|act| act.name == name).map(|act| vec![*act]).with_context(|| {
        let names: Vec<_> = all.iter().map(|act| act.name).collect();
        format!("there is no step \"{name}\"\nhint: the acts and steps are {}", names.join(", "))
    })
}
