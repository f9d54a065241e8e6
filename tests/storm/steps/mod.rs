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
pub(crate) use networks::NetworkStep;
pub(crate) use nodes::join;
use serde::{Deserialize, Serialize};
pub(crate) use services::labelled_options;

use self::bans::BanStep;
use self::containers::ContainerStep;
use self::nodes::NodeStep;
use self::policies::PolicyStep;
use self::services::ServiceStep;
use crate::dice::Dice;
use crate::model::{Answer, Availability, Config, Model, PortMode, Service};
use crate::tally::Tally;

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
    Network(NetworkStep) * 4,
    Container(ContainerStep) * 7,
    Service(ServiceStep) * 4,
    Policy(PolicyStep) * 3,
    Ban(BanStep) * 3,
    Reload(firewalls::Reload) * 2,
    Address(addresses::AddressStep) * 3,
    Manifest(manifest::Apply) * 1,
    Node(NodeStep) * 5,
    Secret(secrets::SecretStep) * 2,
    Recovery(recovery::RecoveryStep) * 3,
    Public(public::PublicStep) * 1,
    Upgrade(upgrade::UpgradeStep) * 2,
    Fault(faults::Fault) * 11,
}

impl Step {
    /// Whether the step is likely to let more probes pass.
    fn opens(&self, config: &Config) -> bool {
        let is_open = |service: &Service| {
            service.publish == Some(PortMode::Ingress) && !service.is_private && service.constraint.is_none()
        };
        match self {
            Self::Service(ServiceStep::Set(name, service)) => {
                is_open(service) && !config.services.get(name).is_some_and(is_open)
            }
            Self::Network(NetworkStep::Set(name, None)) => config.networks.contains_key(name),
            Self::Policy(PolicyStep::Remove(_))
            | Self::Ban(BanStep::Remove(_))
            | Self::Node(NodeStep::Availability(_, Availability::Active))
            | Self::Container(ContainerStep::Drain(_, false)) => true,
            _ => false,
        }
    }
}

/// Draws steps. Each storm favours other features, so that some storms go deep where others hardly go at all.
pub(crate) struct Generator {
    dice: Dice,
    /// Each feature stands here as often as its weight says.
    urn: Vec<Draw>,
    /// What the model would have demanded if a burst had ended before each step.
    so_far: Tally,
}

impl Generator {
    pub(crate) fn new(mut dice: Dice) -> Self {
        let copies = |(draw, weight): &(Draw, usize)| vec![*draw; weight * dice.pick([1, 2, 2, 4])];
        Self { urn: FEATURES.iter().flat_map(copies).collect(), dice, so_far: Tally::default() }
    }

    /// Returns the number of steps of the next burst.
    pub(crate) fn burst_length(&mut self) -> usize {
        7 + self.dice.below(7)
    }

    /// Returns a possible step. While the cluster has no service, no backend or few containers, the step is likely to make them. While
    /// the storm would miss its floor because little passes, it is likely to open something.
    pub(crate) fn next(&mut self, model: &Model) -> Step {
        // A service counts only if some node takes its backends. Otherwise all further steps would be containers that are refused.
        let config = model.config();
        let has_service = config.services.iter().any(|(name, service)| {
            model.members().any(|host| containers::accepts(config, host, service.network, Some(*name)))
        });
        let has_backend = model.present().any(|it| config.is_backend(it) == Answer::Yes);
        let mut now = Tally::default();
        now.count_burst(&model.healed(), []);
        self.so_far += now;
        let is_too_shut = now.allows_little() && self.so_far.allows_little();
        let builds = |step: &Step| match step {
            _ if !has_service => matches!(step, Step::Network(_) | Step::Service(_)),
            _ if !has_backend => matches!(step, Step::Container(step) if step.leads_to_backend(model)),
            _ if model.present().count() < 4 => matches!(step, Step::Container(_)),
            _ => !is_too_shut || step.opens(config),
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
