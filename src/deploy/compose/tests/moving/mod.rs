//! What `move` copies, and what it refuses.

mod model;

use super::*;

const TO_SECOND: MoveRequest<'_> = MoveRequest { service: "db", target: 1, replaces_old_copy: false };

fn planned(stage: &Stage, request: MoveRequest<'_>) -> Result<Option<MovePlan>, ComposeError> {
    plan_move(&stage.project()?, &stage.cluster, request)
}

fn refused(stage: &Stage, request: MoveRequest<'_>) -> String {
    let error = planned(stage, request).unwrap_err();
    format!("{error}; {}", error.hint())
}

/// A database on the first host, with a backup that reads its volume.
fn deployed() -> Stage {
    let mut reads = volume("data");
    reads["read_only"] = true.into();
    let mut stage = Stage::new(json!({
        "db": {"volumes": [volume("data"), bind("/home/ann/shop/state", false), bind("/srv/wal", false)]},
        "backup": {"volumes": [reads]},
        "web": {},
    }));
    stage.up();
    stage
}

/// Gives the cluster what a move leaves, and lets `up` start the services.
fn carry_out(stage: &mut Stage, request: MoveRequest<'_>) {
    stage.cluster = planned(stage, request).unwrap().unwrap().after;
    stage.up();
}

#[test]
fn services_that_share_data_move_together_with_all_of_it() {
    let moving = planned(&deployed(), TO_SECOND).unwrap().unwrap();
    assert_eq!(moving.services, ["backup", "db"]);
    let places = Vec::from_iter(moving.copies.iter().map(|copy| copy.to.as_str()));
    assert_eq!(places, ["shop_data", "/var/lib/overlay-compose/shop/data/state", "/srv/wal"]);
    assert_eq!((moving.source, moving.first, moving.started.len()), (0, Some(MoveStep::Reserve), 2));
}

#[test]
fn a_service_without_data_moves_by_a_rolling_update() {
    let moving = planned(&deployed(), MoveRequest { service: "web", ..TO_SECOND }).unwrap().unwrap();
    assert_eq!((moving.first, moving.copies.len()), (None, 0));
}

#[test]
fn a_service_that_is_down_moves_only_its_data() {
    let mut stage = deployed();
    stage.down();
    let moving = planned(&stage, TO_SECOND).unwrap().unwrap();
    assert!(moving.started.is_empty() && moving.stopped.is_empty() && moving.copies.len() == 3);
    stage.cluster = moving.after;
    assert!(stage.up().contains("db+1@2"));
}

#[test]
fn the_target_must_be_another_host_that_may_have_the_service() {
    let mut stage = deployed();
    assert!(planned(&stage, MoveRequest { target: 0, ..TO_SECOND }).unwrap().is_none());
    stage.set("backup", "deploy", on(1));
    assert!(refused(&stage, TO_SECOND).contains("backup.deploy.placement.constraints: host-2 does not meet"));
    stage.set("backup", "deploy", on(2));
    stage.cluster.hosts[0].node.availability = Availability::Drain;
    assert_eq!(planned(&stage, TO_SECOND).unwrap().unwrap().source, 0);
    stage.cluster.hosts[1].node.availability = Availability::Drain;
    assert!(refused(&stage, TO_SECOND).contains("--availability active"));
    stage.lose(2, false);
    assert!(refused(&stage, TO_SECOND).contains("host-2 does not answer"));
}

#[test]
fn a_move_deploys_no_change() {
    let mut stage = deployed();
    stage.set("db", "image", json!("app:2"));
    assert!(refused(&stage, TO_SECOND).contains("run `overlayctl compose up` first"));
}

#[test]
fn the_target_must_have_room_and_no_data_of_its_own() {
    let moving = planned(&deployed(), TO_SECOND).unwrap().unwrap();
    let full = CopyContent { kind: CopyKind::Folder, bytes: 4_000_000, is_empty: false };
    let empty = Some(CopyContent { bytes: 0, is_empty: true, ..full });
    let check = |theirs, bytes| {
        let free = [1, 1, 2].map(|device| FreeSpace { device, bytes });
        moving.check_contents(&[full; 3], &[None, None, theirs], &free).map_err(|error| error.to_string())
    };
    assert_eq!(check(empty, 8_000_000), Ok(()));
    assert!(
        check(empty, 7_000_000)
            .unwrap_err()
            .contains("needs 8 MB on a disk of host-2 that has room for 7 MB")
    );
    assert!(check(Some(full), 8_000_000).unwrap_err().contains("host-2 has /srv/wal already"));
}

#[test]
fn no_other_container_may_stay_on_the_old_copy() {
    let moving = planned(&deployed(), TO_SECOND).unwrap().unwrap();
    let real_paths = ["", "/home/old/state", "/srv/wal"].map(str::to_owned);
    let check = |mount: Value| {
        let other = json!({"Id": "other", "Name": "/shop-db-run-1", "State": {"Status": "running"}, "Mounts": [mount]});
        moving.check_users(0, &[serde_json::from_value(other).unwrap()], &real_paths).is_ok()
    };
    assert!(!check(json!({"Type": "volume", "Name": "shop_data", "RW": false})));
    assert!(!check(json!({"Type": "volume", "Name": "shop_data", "RW": true})));
    assert!(!check(json!({"Type": "bind", "Source": "/home/old/state/part", "RW": true})));
    assert!(check(json!({"Type": "bind", "Source": "/srv/walnut", "RW": true})));
}

#[test]
fn the_old_copy_is_used_or_deleted_only_on_request() {
    let mut stage = deployed();
    carry_out(&mut stage, TO_SECOND);
    let back = MoveRequest { target: 0, ..TO_SECOND };
    assert!(refused(&stage, back).contains("--replace-old-copy"));
    let moving = planned(&stage, MoveRequest { replaces_old_copy: true, ..back }).unwrap().unwrap();
    assert!(moving.copies.iter().all(|copy| copy.leftover == Some(CopyState::Old)));
    let undated = moving.check_old_copy(&moving.copies[2], &[]).unwrap_err();
    assert!(undated.hint().contains("`mv -T /srv/wal /srv/wal.old` on host-1"));

    stage.down();
    stage.lose(2, false);
    assert!(stage.refusal().contains("its data is on host-2"));
    assert!(
        revive_old_copy(&stage.project().unwrap(), &stage.cluster, "db", 0)
            .unwrap_err()
            .hint()
            .contains("node rm --force")
    );
    stage.cluster.hosts.remove(1);
    assert!(stage.refusal().contains("host-1 has only the old copy"));
    stage.cluster.hosts[0].footprint =
        revive_old_copy(&stage.project().unwrap(), &stage.cluster, "db", 0).unwrap();
    assert!(stage.up().contains("db+1@1"));
}

#[test]
fn the_old_copy_is_not_replaced_by_data_that_is_lost() {
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")]}}));
    stage.up();
    carry_out(&mut stage, TO_SECOND);
    stage.down();
    stage.host(2).volumes.clear();
    let refusal = refused(&stage, MoveRequest { target: 0, replaces_old_copy: true, ..TO_SECOND });
    assert!(refusal.contains("host-2 no longer has it") && !refusal.contains("--replace"), "{refusal}");
}
