//! How the [options of the cluster](ClusterOptions) are stored and changed. `worker_ports` has a field of its own, and all others
//! share [`Cluster::later_options`].

use overlay_api::model::{AllowedPorts, ClusterOptions};

use super::{Cluster, Command, Intent, IntentError};

impl Cluster {
    /// The options that do not have their defaults.
    pub fn options(&self) -> ClusterOptions {
        let mut options = self.later_options.clone();
        options.worker_ports = self.worker_ports.clone().map(AllowedPorts::from);
        options
    }

    /// Changes the options that are given. It stores no default, so that a default needs no level.
    pub fn set_options(&mut self, change: ClusterOptions) {
        let mut options = change.or(self.options()).differing_from(&ClusterOptions::default());
        self.worker_ports = options.worker_ports.take().and_then(AllowedPorts::into_limit);
        self.later_options = options;
    }
}

impl Intent {
    /// The options of the cluster that do not have their defaults.
    pub fn options(&self) -> ClusterOptions {
        self.cluster.as_ref().map(Cluster::options).unwrap_or_default()
    }

    /// The command that gives the cluster these options. There is none if the cluster has them: a command
    /// that changes nothing would still raise the level.
    pub fn command_for(&self, wanted: ClusterOptions) -> Option<Command> {
        let change = wanted.differing_from(&self.options());
        (!change.is_empty()).then_some(Command::SetOptions(change))
    }
}

pub(super) fn set(intent: &mut Intent, change: &ClusterOptions) -> Result<bool, IntentError> {
    let cluster = intent.cluster.as_mut().ok_or(IntentError::NotInitialized)?;
    let before = cluster.clone();
    cluster.set_options(change.clone());
    Ok(*cluster != before)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::codec;
    use crate::fixtures::{apply, cluster};

    fn ports(text: &str) -> ClusterOptions {
        ClusterOptions::parse("worker_ports", text).unwrap()
    }

    #[test]
    fn each_option_is_set_and_reset_by_a_command_of_its_own_level() {
        for option in ClusterOptions::ALL {
            let (mut intent, wanted) =
                (cluster(1), ClusterOptions::parse(option.key, option.example).unwrap());
            let (before, defaults) = (intent.cluster.clone(), ClusterOptions::default().with_defaults());
            assert_eq!(intent.command_for(defaults.clone()), None);
            let command = intent.command_for(wanted.clone().or(defaults.clone())).unwrap();
            assert_eq!(command.level(), option.level);
            apply(&mut intent, &codec::decode_exact(&codec::encode(&command).unwrap()).unwrap()).unwrap();
            assert_eq!(codec::decode::<Intent>(&codec::encode(&intent).unwrap()).unwrap().options(), wanted);
            assert_eq!(intent.command_for(wanted), None);
            let reset = intent.command_for(defaults).unwrap();
            apply(&mut intent, &reset).unwrap();
            assert_eq!(intent.cluster, before);
        }
    }

    #[test]
    fn both_commands_for_the_ports_of_workers_store_the_same() {
        let (mut by_own, mut by_general) = (cluster(1), cluster(1));
        for (text, sent) in [("80,81", json!(["80-81"])), ("none", json!([])), ("all", json!(null))] {
            let command = Command::SetWorkerPorts(ports(text).worker_ports().into_limit());
            assert_eq!(json!(command), json!({ "SetWorkerPorts": sent }));
            apply(&mut by_own, &command).unwrap();
            let stored = json!(by_own.cluster);
            assert_eq!((&stored["worker_ports"], stored.get("later_options")), (&sent, None));
            // The second time changes nothing, also not the version.
            for _ in 0..2 {
                apply(&mut by_general, &Command::SetOptions(ports(text))).unwrap();
                assert_eq!(by_general, by_own);
            }
        }
    }

    #[test]
    fn a_command_with_an_option_of_a_later_release_is_refused() {
        let later =
            codec::encode(&json!({ "SetOptions": { "worker_ports": ["80"], "colour": "red" } })).unwrap();
        let error = codec::decode_exact::<Command>(&later).unwrap_err().to_string();
        assert!(error.contains("colour needs a later version"), "{error}");
    }
}
