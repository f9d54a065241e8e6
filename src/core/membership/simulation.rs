//! The part of a manager in membership, for tests and simulations. It does what the agent's tasks do, without a network.

use std::time::Duration;

use overlay_api::model::{Level, NodeId, Seconds};

use super::{Applicant, Expiry, Transition, WitnessChoice};
use crate::cluster::facts::View;
use crate::cluster::intent::{
    AbsentNodes, Command, Intent, IntentError, NodeChange, NodeSetting, State, apply, labels_with_fields,
};
use crate::cluster::model::Node;
use crate::cluster::upgrade;
use crate::projects::before_removal;

/// What a manager has beside the intent.
pub(crate) struct Manager {
    pub(crate) absent: AbsentNodes,
    choice: WitnessChoice,
    expiry: Expiry,
}

/// Returns a node of this release, whose id is derived from its key.
pub(crate) fn upgraded(node: Node) -> Node {
    Node { version: Level::version_of_build("test"), key: node.id.to_string(), ..node }
}

/// Upgrades all nodes, raises the level, and gives these workers a timeout of 10 seconds.
pub(crate) fn make_ephemeral(intent: &mut Intent, level: Level, workers: impl IntoIterator<Item = NodeId>) {
    intent.nodes.values_mut().for_each(|node| *node = upgraded(node.clone()));
    crate::fixtures::apply(intent, &Command::RaiseLevel(level)).unwrap();
    for worker in workers {
        let change =
            NodeChange { settings: vec![NodeSetting::Ephemeral(Some(Seconds(10)))], ..NodeChange::default() };
        crate::fixtures::propose(intent, Command::UpdateNode { node: worker, change, at: 0 });
    }
}

/// Returns the request of a node that asks from its own address.
pub(crate) fn applicant(node: &Node) -> Applicant {
    Applicant {
        node: Node { labels: labels_with_fields(node), ..node.clone() },
        from: node.addr,
        issuer: "certificate".to_owned(),
    }
}

impl Manager {
    pub(crate) fn new(intent: &Intent) -> Self {
        Self { absent: AbsentNodes::default(), choice: WitnessChoice::new(intent), expiry: Expiry::default() }
    }

    /// Forgets what is not on the disk.
    pub(crate) fn restart(&mut self, intent: &Intent) {
        *self = Self { absent: self.absent.clone(), ..Self::new(intent) };
    }

    /// Takes the steps of the leader `me`.
    pub(crate) fn lead(&mut self, intent: &mut Intent, me: NodeId, view: &View, now: Duration) {
        let unfinished = self.state(intent).unfinished_steps();
        self.propose(intent, &unfinished);
        let witnesses = self.choice.step(intent, view, now);
        self.propose(intent, witnesses.as_slice());
        let due: Vec<NodeId> = self.expiry.step(me, intent, view, now).iter().map(|node| node.id).collect();
        for node in due {
            self.execute(intent, Transition::Expire(node));
        }
    }

    /// Admits a worker again, which describes itself as `own`.
    pub(crate) fn readmit(&mut self, intent: &mut Intent, own: &Node) -> Result<(), IntentError> {
        let transition = applicant(own).rejoin(&self.state(intent), 0)?;
        self.execute(intent, transition);
        Ok(())
    }

    pub(crate) fn execute(&mut self, intent: &mut Intent, transition: Transition) {
        self.propose(intent, &[transition.into()]);
    }

    pub(crate) fn propose(&mut self, intent: &mut Intent, commands: &[Command]) {
        let mut state = self.state(intent);
        for command in commands.iter().flat_map(|command| upgrade::nodes::commands(intent, command.clone())) {
            let command = &command;
            assert!(command.level() <= state.intent.level(), "{command:?} would raise the level");
            for command in before_removal(&state.intent, command).iter().chain([command]) {
                apply(&mut state, command).unwrap();
            }
        }
        (*intent, self.absent) = (state.intent, state.absent);
    }

    pub(crate) fn state(&self, intent: &Intent) -> State {
        State { absent: self.absent.clone(), ..State::without_secrets(intent.clone()) }
    }
}
