//! What earlier releases have stored means the same today.

use std::iter::{once, repeat};

use overlay_api::Backup;
use overlay_api::model::{HealthCheck, Level};
use overlay_core::cluster::intent::State;
use overlay_core::cluster::model::Attachment;
use overlay_core::policies::{ConnectionReport, merge};

use super::*;
use crate::managers::raft::read_state;
use crate::managers::recovery::state_of;
use crate::managers::{Inquiry, Restoration, delete_membership};
use crate::store::testing::{RELEASES, fixture};

fn backup_of(fixture: &TempDir) -> Backup {
    serde_json::from_slice(&std::fs::read(fixture.path().join("backup.json")).unwrap()).unwrap()
}

/// The backup has what the release's own `apply` made of the log. So this fails if a rule changes without a new level.
#[test]
fn logs_and_replicas_lead_to_the_state_in_the_backup() {
    for release in RELEASES {
        let fixture = fixture(release);
        let expected = state_of(&backup_of(&fixture)).unwrap();
        for (node, is_manager) in [("n1", true), ("n2", true), ("n4", false)] {
            let store = Store::open(&fixture.path().join(node).join("state")).unwrap();
            // A backup has no mark.
            let mut replica = stored_intent(&store).unwrap();
            replica.mark = None;
            assert_eq!(replica, expected.intent, "{release} {node}");
            if is_manager {
                let mut state = read_state(store.dir()).unwrap();
                state.intent.mark = None;
                let cluster = state.intent.cluster.as_mut().unwrap();
                cluster.level = cluster.level.max(Level::BASE);
                assert_eq!(state, expected, "{release} {node}");
            }
        }
    }
}

#[test]
fn a_backup_is_restored_with_all_options() {
    for (release, health) in
        RELEASES.into_iter().zip(once(HealthCheck::None).chain(repeat(HealthCheck::Ports)))
    {
        let dir = tempfile::tempdir().unwrap();
        let node = Node { version: crate::version::current().to_owned(), ..node() };
        let restoration = Restoration::new(&backup_of(&fixture(release)), node).unwrap();
        restoration.store(&Store::open(dir.path()).unwrap(), &Inquiry::default()).unwrap();
        let State { intent, .. } = read_state(dir.path()).unwrap();
        let network = |name| &intent.network(name).unwrap().options;
        assert_eq!(network("blue").mtu, Some(1400));
        assert!(network("back").internal && network("twin").allow_overlap);
        let [web, db, api] = ["web", "db", "api"].map(|name| &intent.service(name).unwrap().options);
        assert_eq!((web.stop_grace_period.0, &web.health), (90, &health));
        assert_eq!((db.endpoint_mode.as_str(), db.unavailable.as_str()), ("dnsrr", "drop"));
        assert_eq!((api.source_ip.as_str(), api.affinity.seconds()), ("snat", 60));
    }
}

#[test]
fn the_connections_that_releases_have_recorded_are_read() {
    for fixture in ["173ed4e", "9dd4d0e", "7b6202d", "ce2c40d", "eb28f16"].map(fixture) {
        let store = Store::open(&fixture.path().join("n4/state")).unwrap();
        let report: ConnectionReport = store.get(Key::ConnectionRecords).unwrap().unwrap();
        let connections = merge(&[report], backup_of(&fixture).taken_at);
        let [connection] = &connections[..] else { panic!("{connections:?}") };
        let line = format!("{} {} {}", connection.from, connection.to, connection.port.unwrap());
        assert_eq!(line, "service=web service=web icmp");
    }
}

#[test]
fn the_hosts_of_a_deployed_project_keep_its_intent_and_endpoints() {
    let fixture = fixture("9dd4d0e-project");
    let expected = state_of(&backup_of(&fixture)).unwrap();
    assert_eq!(read_state(&fixture.path().join("n1/state")).unwrap(), expected);
    for (node, container) in [("n1", "shop-db-1"), ("n2", "shop-web")] {
        let store = Store::open(&fixture.path().join(node).join("state")).unwrap();
        assert_eq!(stored_intent(&store).unwrap(), expected.intent, "{node}");
        let stored: Vec<Attachment> = store.get(Key::Attachments).unwrap().unwrap();
        assert!(stored.iter().any(|it| it.endpoint.name.as_str().starts_with(container)), "{stored:#?}");
    }
}

#[test]
fn the_rest_of_an_interrupted_expiry_is_found_in_the_log() {
    let state = read_state(&fixture("eb28f16-expiry").path().join("n1/state")).unwrap();
    let steps = state.unfinished_steps();
    assert!(matches!(steps[..], [Command::DrainBackend { .. }, .., Command::ForgetNodes(_)]), "{steps:?}");
}

#[test]
fn a_backup_of_a_later_format_names_its_version() {
    let backup = Backup { format: 99, version: "7.0.0".to_owned(), ..backup_of(&fixture("98b5dfd")) };
    let error = state_of(&backup).unwrap_err().to_string();
    assert!(error.starts_with("the backup has format 99 and needs overlayd 7.0.0"), "{error}");
}

#[test]
fn a_node_that_leaves_keeps_no_copy_of_its_secrets() {
    let fixture = fixture("3b8f79e");
    let store = Store::open(&fixture.path().join("n1/state")).unwrap();
    delete_membership(&store).unwrap();
    let names = std::fs::read_dir(store.dir()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["overlay.redb"]);
}
