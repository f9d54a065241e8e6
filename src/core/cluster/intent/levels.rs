//! The cluster's level. It rises when a command first needs that, and only if all nodes support the new level. The rise
//! is an entry of the log, so the entries before it keep their meaning.

use overlay_api::model::{Labels, Level, Network, NetworkOptions, Node, Preference, Service, ServiceOptions};

use super::{Batch, Command, CreateService, Intent, IntentError, ServiceChange};
use crate::cluster::typed::{TypedNetwork, TypedService};

impl Command {
    /// The level that a cluster needs for this command. A new command, field or value needs a new level, because older
    /// nodes would not know it.
    pub fn level(&self) -> Level {
        match self {
            Self::RaiseLevel(level) => *level,
            Self::SetEncryption { .. }
            | Self::AdvanceEncryption { .. }
            | Self::SetTunnel(_)
            | Self::LocateNode { .. } => Level::FOURTH,
            Self::SetWorkerPorts(_) | Self::ForgetNodes(_) => Level::FOURTH,
            Self::SetOptions(change) => change.level().max(Level::FIFTH),
            Self::Policy(_) | Self::Floating(_) | Self::UpdateNetwork { .. } => Level::FIFTH,
            Self::SetWitnesses(_) | Self::ChangeProject { .. } | Self::SetLockDeadlines { .. } => {
                Level::EIGHTH
            }
            Self::UpdateNode { change, .. } if !change.settings.is_empty() => Level::EIGHTH,
            Self::Membership(transition) if matches!(**transition, super::Transition::Leave(_)) => {
                Level::EIGHTH
            }
            Self::Membership(_) | Self::Ban(_) => Level::SEVENTH,
            Self::Batch(batch) => batch.level(),
            Self::CreateNetwork(request) => of_network(&request.options, &request.labels),
            Self::CreateService(request) => request.level(),
            Self::UpdateService { change, .. } => change.level(),
            Self::InitCluster { .. }
            | Self::Restore { .. }
            | Self::ForceNewCluster { .. }
            | Self::PutNode(_)
            | Self::AdmitNode(_)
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
        let updated = self.update_networks.iter().map(|it| of_network(&it.options, &it.labels));
        let created = self.create_networks.iter().map(|it| of_network(&it.options, &it.labels));
        let services = self.put_services.iter().map(CreateService::level);
        let has_policies = !self.put_policies.is_empty() || !self.remove_policies.is_empty();
        let has_floating = !self.put_floating.is_empty() || !self.remove_floating.is_empty();
        updated
            .chain(created)
            .chain(services)
            .chain((has_policies || has_floating).then_some(Level::FIFTH))
            .fold(Level::THIRD, Level::max)
    }
}

/// What may use something that only a higher level has.
pub(super) trait NeedsLevel {
    /// The level that a cluster needs for it.
    fn level(&self) -> Level;
}

impl NeedsLevel for Network {
    fn level(&self) -> Level {
        of_network(&self.options, &self.labels)
    }
}

impl NeedsLevel for Service {
    fn level(&self) -> Level {
        of_service(&self.options, &self.labels)
    }
}

impl NeedsLevel for CreateService {
    fn level(&self) -> Level {
        of_service(&self.options, &self.labels)
    }
}

fn of_network(options: &NetworkOptions, labels: &Labels) -> Level {
    let is_of_base = options.constraints.is_empty();
    TypedNetwork::of(labels).level().max(if is_of_base { Level::BASE } else { Level::FOURTH })
}

fn of_service(options: &ServiceOptions, labels: &Labels) -> Level {
    let is_of_base = options.constraints.is_empty() && options.prefer == Preference::None;
    TypedService::of(labels).level.max(if is_of_base { Level::BASE } else { Level::FOURTH })
}

impl ServiceChange {
    /// Leaves out what would only take from `service` what it does not have. That must not raise the level.
    pub fn drop_needless(&mut self, service: &Service) {
        let ServiceOptions { prefer, constraints, .. } = &service.options;
        self.options.prefer.take_if(|new| *new == Preference::None && new == prefer);
        self.options.constraints.take_if(|new| new.is_empty() && constraints.is_empty());
        self.constraints_rm.retain(|constraint| constraints.contains(constraint));
    }

    fn level(&self) -> Level {
        let is_of_base = self.options.prefer.is_none()
            && self.options.constraints.is_none()
            && self.constraints_rm.is_empty()
            && self.constraints_add.is_empty();
        TypedService::of(&self.labels_add).level.max(if is_of_base { Level::BASE } else { Level::FOURTH })
    }
}

impl Intent {
    /// The cluster's level.
    pub fn level(&self) -> Level {
        self.cluster.as_ref().map_or(Level::BASE, |cluster| cluster.level)
    }

    /// Checks that the cluster has this level, or can rise to it.
    ///
    /// # Errors
    /// [`IntentError::NodesNeedUpgrade`].
    pub fn check_level(&self, level: Level) -> Result<(), IntentError> {
        if level <= self.level() {
            return Ok(());
        }
        let older = self.nodes.values().filter(|node| Level::of_version(&node.version) < level);
        let mut hostnames: Vec<String> = older.map(|node| node.hostname.clone()).collect();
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
        crate::cluster::migrations::projects::move_to_table(intent);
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
    fn a_command_that_is_refused_causes_no_rise() {
        let rise_for = |subnet| {
            let command = Command::CreateNetwork(create(1, "net", &[subnet]));
            State::without_secrets(at_first_level()).rise_for(&command)
        };
        assert_eq!(rise_for("10.1.0.0/24"), Ok(Command::RaiseLevel(Level::BASE)));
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
