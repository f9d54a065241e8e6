//! The steps of a storm: all that an operator does, and all that happens to the hosts.
//!
//! Each feature has one file, with an enum of its steps that implements [`Action`], and one row in the table below.

mod addresses;
mod bans;
mod cluster;
mod containers;
mod faults;
mod firewalls;
mod manifest;
mod networks;
mod nodes;
mod policies;
mod public;
mod recovery;
mod secrets;
mod services;
mod upgrade;

use anyhow::Result;
pub(crate) use cluster::Cluster;
pub(crate) use nodes::join;
use serde::{Deserialize, Serialize};
pub(crate) use services::labelled_options;

use crate::dice::Dice;
use crate::model::{Answer, Model};

/// The steps of one feature.
trait Action: Sized {
    /// Draws a step. It need not be possible.
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self>;

    /// Whether the step makes sense now, and has an outcome that the model can tell. A replay skips the step otherwise.
    fn is_possible(&self, model: &Model) -> bool;

    /// Carries the step out, and enters it into the model.
    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()>;
}

/// Declares [`Step`] from rows with a feature's name, its steps, and how often they are drawn.
macro_rules! features {
    ($($name:ident($steps:ty) * $weight:literal,)+) => {
        /// One line of a history.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub(crate) enum Step { $($name($steps),)+ }

        type Draw = fn(&mut Dice, &Model) -> Option<Step>;
        const FEATURES: &[(Draw, usize)] = &[$((|dice, model| <$steps>::draw(dice, model).map(Step::$name), $weight),)+];

        impl Step {
            pub(crate) fn is_possible(&self, model: &Model) -> bool {
                match self { $(Self::$name(step) => step.is_possible(model),)+ }
            }

            pub(crate) fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
                match self { $(Self::$name(step) => step.run(cluster),)+ }
            }
        }
    };
}

features! {
    Network(networks::NetworkStep) * 4,
    Container(containers::ContainerStep) * 7,
    Service(services::ServiceStep) * 4,
    Policy(policies::PolicyStep) * 3,
    Ban(bans::BanStep) * 3,
    Reload(firewalls::Reload) * 2,
    Address(addresses::AddressStep) * 3,
    Manifest(manifest::Apply) * 1,
    Node(nodes::NodeStep) * 5,
    Secret(secrets::SecretStep) * 2,
    Recovery(recovery::RecoveryStep) * 3,
    Public(public::PublicStep) * 1,
    Upgrade(upgrade::UpgradeStep) * 2,
    Fault(faults::Fault) * 11,
}

/// Draws steps. Each storm favours other features, so that some storms go deep where others hardly go at all.
pub(crate) struct Generator {
    dice: Dice,
    /// Each feature stands here as often as its weight says.
    urn: Vec<Draw>,
}

impl Generator {
    pub(crate) fn new(mut dice: Dice) -> Self {
        let copies = |(draw, weight): &(Draw, usize)| vec![*draw; weight * dice.pick([1, 2, 2, 4])];
        Self { urn: FEATURES.iter().flat_map(copies).collect(), dice }
    }

    /// Returns the number of steps of the next burst.
    pub(crate) fn burst_length(&mut self) -> usize {
        7 + self.dice.below(7)
    }

    /// Returns a possible step. While the cluster has no service, no backend or few containers, the step is likely to make them.
    pub(crate) fn next(&mut self, model: &Model) -> Step {
        // A service counts only if some node takes its backends. Otherwise all further steps would be containers that are refused.
        let config = model.config();
        let has_service = config.services.iter().any(|(name, service)| {
            model.members().any(|host| containers::accepts(config, host, service.network, Some(*name)))
        });
        let has_backend = model.present().any(|it| config.is_backend(it) == Answer::Yes);
        let builds = |step: &Step| match step {
            _ if !has_service => matches!(step, Step::Network(_) | Step::Service(_)),
            Step::Container(step) => has_backend || step.leads_to_backend(model),
            _ => has_backend && model.present().count() >= 4,
        };
        loop {
            let draw = self.urn[self.dice.below(self.urn.len())];
            let Some(step) = draw(&mut self.dice, model).filter(|step| step.is_possible(model)) else {
                continue;
            };
            if builds(&step) || self.dice.one_in(8) {
                return step;
            }
        }
    }
}
