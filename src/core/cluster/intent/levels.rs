//! The cluster's level. It rises only if all nodes support the new level: to 7 by itself, and beyond that when an operator's
//! command needs it. The rise is an entry of the log, so the entries before it keep their meaning.

use overlay_api::model::{Level, ServiceOption};

use super::{Batch, Command, Intent, IntentError, Transition};
use crate::cluster::migrations;
use crate::cluster::model::Node;

impl Command {
    /// The level that a cluster needs for this command. A new command, field or value needs a new level, because older
    /// nodes would not know it.
    pub fn level(&self) -> Level {
        match self {
            Self::RaiseLevel(level) => *level,
            Self::SetOptions(change) => change.level(),
            Self::SetWitnesses(_) | Self::ChangeProject { .. } | Self::SetLockDeadlines { .. } => {
                Level::EIGHTH
            }
            Self::UpdateNode { change, .. } if !change.settings.is_empty() => Level::EIGHTH,
            Self::Membership(transition) if matches!(**transition, Transition::Leave(_)) => Level::EIGHTH,
            Self::Batch(batch) => batch.level(),
            Self::CreateService(request) => of_options(|option| option.value(&request.options).is_some()),
            Self::UpdateService { change, .. } => of_options(|option| (option.is_in)(&change.options)),
            Self::Membership(_)
            | Self::SetEncryption { .. }
            | Self::SetWorkerPorts(_)
            | Self::CreateNetwork(_)
            | Self::UpdateNetwork { .. }
            | Self::Policy(_)
            | Self::Floating(_)
            | Self::Ban(_) => Level::SEVENTH,
            // These keep the nodes and their containers going while a member of an old release holds the level down, and remove it.
            Self::InitCluster { .. }
            | Self::Restore { .. }
            | Self::ForceNewCluster { .. }
            | Self::PutNode(_)
            | Self::AdmitNode(_)
            | Self::ForgetNodes(_)
            | Self::LocateNode { .. }
            | Self::SetTunnel(_)
            | Self::AdvanceEncryption { .. }
            | Self::RemoveNode { .. }
            | Self::SetRole { .. }
            | Self::UpdateNode { .. }
            | Self::SetCertificateIssuer { .. }
            | Self::RotateToken { .. }
            | Self::AddGossipKey { .. }
            | Self::UseGossipKey { .. }
            | Self::DropGossipKey { .. }
            | Self::RequestGossipKeyRotation
            | Self::AddCa(_)
            | Self::UseCa { .. }
            | Self::DropCa { .. }
            | Self::RemoveNetwork { .. }
            | Self::GrantBlock(_)
            | Self::ReleaseBlock(_)
            | Self::RemoveService { .. }
            | Self::DrainBackend { .. }
            | Self::GrantMac(_) => Level::BASE,
        }
    }
}

impl Batch {
    /// The level that a cluster needs for this batch.
    pub fn level(&self) -> Level {
        of_options(|option| self.put_services.iter().any(|request| option.value(&request.options).is_some()))
    }
}

/// The level for those options of a service that are set.
fn of_options(is_set: impl Fn(&ServiceOption) -> bool) -> Level {
    /// The number of rows that level 7 has, as fields or as labels.
    const OF_SEVENTH: usize = 19;
    if ServiceOption::ALL[OF_SEVENTH..].iter().any(is_set) { Level::EIGHTH } else { Level::SEVENTH }
}

impl Intent {
    /// The cluster's level.
    pub fn level(&self) -> Level {
        self.cluster.as_ref().map_or(Level::BASE, |cluster| cluster.level)
    }

    /// The members that do not support a level.
    pub fn nodes_below(&self, level: Level) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(move |node| Level::of_version(&node.version) < level)
    }

    /// Checks that the cluster has this level, or can rise to it.
    ///
    /// # Errors
    /// [`IntentError::NodesNeedUpgrade`].
    pub fn check_level(&self, level: Level) -> Result<(), IntentError> {
        if level <= self.level() {
            return Ok(());
        }
        let mut hostnames: Vec<String> = self.nodes_below(level).map(|node| node.hostname.clone()).collect();
        hostnames.sort_unstable();
        if hostnames.is_empty() { Ok(()) } else { Err(IntentError::NodesNeedUpgrade { level, hostnames }) }
    }
}

pub(super) fn raise(intent: &mut Intent, level: Level) -> Result<bool, IntentError> {
    intent.check_level(level)?;
    let cluster = intent.cluster.as_mut().ok_or(IntentError::NotInitialized)?;
    let rises = cluster.level < level;
    cluster.level = cluster.level.max(level);
    if rises {
        migrations::projects::move_to_table(intent);
        migrations::options::move_to_fields(intent);
    }
    Ok(rises)
}

/// Checks that a node supports the cluster's level.
pub(super) fn check_node(intent: &Intent, node: &Node) -> Result<(), IntentError> {
    let level = intent.level();
    if Level::of_version(&node.version) >= level {
        return Ok(());
    }
    Err(IntentError::NodeTooOld { hostname: node.hostname.clone(), version: node.version.clone(), level })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::intent::{GrantBlock, Reply, State};
    use crate::fixtures::{apply, cluster, create, network, node, node_id};

    const NEXT: Level = Level(Level::SUPPORTED.0 + 1);

    fn upgraded(n: u8) -> Command {
        Command::PutNode(Node { version: format!("9.0.0+1a2b3c4.level{NEXT}"), ..node(n) })
    }

    fn at_first_level() -> Intent {
        let mut intent = cluster(3);
        intent.cluster.as_mut().unwrap().level = Level::FIRST;
        intent
    }

    #[test]
    fn a_rise_names_the_nodes_to_upgrade() {
        let mut intent = cluster(3);
        apply(&mut intent, &upgraded(2)).unwrap();
        let error = apply(&mut intent, &Command::RaiseLevel(NEXT)).unwrap_err();
        assert!(error.to_string().ends_with(": host-1 and host-3"), "{error}");
        assert_eq!(intent.level(), Level::BASE);
    }

    #[test]
    fn a_node_can_go_back_until_the_level_has_risen() {
        let mut intent = cluster(2);
        for command in [upgraded(1), upgraded(2), Command::PutNode(node(2)), upgraded(2)] {
            apply(&mut intent, &command).unwrap();
            assert_eq!(intent.level(), Level::BASE);
        }
        for level in [NEXT, Level::BASE] {
            apply(&mut intent, &Command::RaiseLevel(level)).unwrap();
            assert_eq!(intent.level(), NEXT);
        }
        for older in [node(2), node(3)] {
            let outcome = apply(&mut intent, &Command::PutNode(older));
            assert!(matches!(outcome, Err(IntentError::NodeTooOld { .. })), "{outcome:?}");
        }
    }

    #[test]
    fn an_old_member_holds_changes_up_until_it_is_removed() {
        let mut intent = cluster(2);
        let old = Node { version: "0.5.0+ce2c40d.level6".to_owned(), ..node(3) };
        apply(&mut intent, &Command::PutNode(old.clone())).unwrap();
        let change = Command::CreateNetwork(create(1, "net", &["10.1.0.0/24"]));
        let hostnames = vec![old.hostname];
        let refusal = IntentError::NodesNeedUpgrade { level: Level::SEVENTH, hostnames };
        assert_eq!(intent.check_level(change.level()), Err(refusal));

        let removal = Command::RemoveNode { id: old.id, force: true };
        intent.check_level(removal.level()).unwrap();
        apply(&mut intent, &removal).unwrap();
        intent.check_level(change.level()).unwrap();
    }

    #[test]
    fn a_command_that_is_refused_causes_no_rise() {
        let rise_for = |subnet| {
            let command = Command::CreateNetwork(create(1, "net", &[subnet]));
            State::without_secrets(at_first_level()).rise_for(&command)
        };
        assert_eq!(rise_for("10.1.0.0/24"), Ok(Command::RaiseLevel(Level::SEVENTH)));
        assert!(matches!(rise_for("192.0.2.0/24"), Err(IntentError::UnderlayOverlap { .. })));
    }

    #[test]
    fn entries_before_a_rise_keep_their_meaning() {
        let mut intent = at_first_level();
        let network = network(&mut intent, create(1, "net", &["10.1.0.0/24"])).unwrap();
        let subnet = network.subnets[0].net;
        let network = network.id;
        let grant = Command::GrantBlock(GrantBlock { network, node: node_id(1), subnet, address: None });
        let log = [&grant, &grant, &grant, &Command::RaiseLevel(Level::BASE), &grant];
        let sizes = log.into_iter().filter_map(|command| match apply(&mut intent, command).unwrap() {
            Reply::Block(block) => Some(block.count),
            _ => None,
        });
        assert_eq!(sizes.collect::<Vec<_>>(), [4, 4, 4, 8]);
    }
}
