//! Second runs, other clusters, and the choice of managers.

use overlay_api::{EncryptionState, NodeStatus};

use super::*;

/// A server that lacks only the cluster.
fn prepared(number: u8) -> Server {
    let status = format!(r#"status {{"node": null, "hostname": "n{number}"}}"#);
    server(number, &[&status, "+has state", "docker 28.5.2 inactive"])
}

fn add(rows: &[NodeRow], named: &[Server], others: &[Server]) -> Vec<String> {
    enrol(&Prospect::of_nodes(rows.to_vec(), EncryptionState::On).unwrap(), named, others, &[])
}

#[test]
fn a_second_run_does_what_the_first_has_left() {
    let rows = [row(1, true), row(2, false)];
    assert_eq!(
        create(&[node(1, &rows, &[]), node(2, &rows, &[]), prepared(3)]),
        ["n1: ", "n2: become a manager", "n3: join as a manager, with the address 192.0.2.3"]
    );
    // The managers have admitted the node, and it has not learned of that.
    assert_eq!(
        create(&[node(1, &rows, &[]), prepared(2)]),
        ["n1: ", "n2: join as a worker, with the address 192.0.2.2"]
    );
    let rows = [row(1, true), row(2, true), row(3, true), row(4, false)];
    assert_eq!(create(&[1, 2, 3].map(|number| node(number, &rows, &[]))), ["n1: ", "n2: ", "n3: "]);
}

#[test]
fn no_cluster_is_joined_or_extended_by_accident() {
    assert_refused(&create(&[server(1, &[]), node(2, &[row(2, true)], &[])]), "it is in another cluster");
    assert_refused(
        &create(&[node(1, &[row(1, true)], &[]), node(2, &[row(2, true)], &[])]),
        "it is in another cluster",
    );
    assert_refused(
        &create(&[node(1, &[row(1, true), row(7, false)], &[]), server(2, &[])]),
        "in a cluster with n7",
    );
    let in_clear = format!(r#"status {{"node": "{:032x}", "hostname": "n1"}}"#, 1);
    assert_refused(&create(&[node(1, &[row(1, true)], &[&in_clear])]), "does not encrypt");
    assert_refused(&create(&[node(1, &[], &["-nodes", "failed nodes"])]), "does not list the nodes");
}

#[test]
fn a_reinstalled_first_server_is_led_back_into_its_cluster() {
    let down = |number| NodeRow { status: NodeStatus::Down, ..row(number, true) };
    let again = |rows: &[NodeRow]| create(&[prepared(1), node(2, rows, &[]), node(3, rows, &[])]);
    let remove = format!("run `overlayctl -H ssh://192.0.2.2 node rm --force {:032x}`", 1);
    let rows = [down(1), row(2, true), row(3, true)];
    assert_refused(&again(&rows), &remove);
    assert_refused(
        &create(&[server(1, &["hostname new"]), node(2, &rows, &[]), node(3, &rows, &[])]),
        &remove,
    );
    assert_eq!(again(&rows[1..]), ["n1: join as a manager, with the address 192.0.2.1", "n2: ", "n3: "]);

    let cases: [(&[NodeRow], &str); 3] = [
        (&[down(1), row(2, true), row(3, true), row(4, false)], "node add ssh://192.0.2.1`"),
        (&[down(1), row(2, true), row(3, false)], "cluster init --force-new-cluster`"),
        (&[down(1), row(2, false), row(3, false)], "cluster restore FILE`"),
    ];
    for (rows, words) in cases {
        assert_refused(&again(rows), words);
        assert_refused(&again(rows), &remove);
    }
}

#[test]
fn no_refusal_advises_giving_up_what_may_be_alive() {
    let rows = [row(1, true), row(2, true), row(3, true)];
    let only_forwards = NodeRow { status: NodeStatus::Down, answers: Some(true), ..row(2, false) };
    for lines in [
        add(&rows, &[prepared(2)], &[]),
        add(&rows, &[server(9, &["hostname n2"])], &[]),
        add(&[row(1, true), only_forwards], &[server(9, &["hostname n2"])], &[]),
        add(&rows, &[node(9, &[row(9, true)], &[])], &[]),
        add(&rows, &[server(9, &["+has state"])], &[]),
        add(&rows, &[server(9, &["docker 28.5.2 active"])], &[]),
        create(&[node(1, &rows, &[]), prepared(9)]),
    ] {
        assert_refused(&lines, "");
        assert!(
            !["node rm", "cluster leave", "swarm leave", "delete"].iter().any(|it| lines[0].contains(it)),
            "{lines:?}"
        );
    }
}

#[test]
fn nodes_are_promoted_only_to_make_three_managers() {
    let managers = |rows: &[NodeRow], reached: &[u8]| {
        let others = Vec::from_iter(reached.iter().map(|number| node(*number, rows, &[])));
        let lines = add(rows, &[prepared(9)], &others);
        Vec::from_iter(
            lines.iter().filter(|line| line.contains("a manager")).map(|line| line[..2].to_owned()),
        )
    };
    assert!(managers(&[row(1, true)], &[1]).is_empty());
    assert_eq!(managers(&[row(1, true), row(2, false)], &[1, 2]), ["n9", "n2"]);
    assert!(managers(&[row(1, true), row(2, false)], &[1]).is_empty(), "n2 may be dead");
    assert!(managers(&[row(1, true), row(2, false), row(3, false)], &[1, 2, 3]).is_empty());
    assert_eq!(managers(&[row(1, true), row(2, true), row(3, false)], &[1, 2, 3]), ["n9"]);
    assert!(managers(&[row(1, true), row(2, true), row(3, true)], &[1, 2, 3]).is_empty());
}

#[test]
fn the_old_nodes_open_their_firewalls_for_the_new_one_and_get_nothing_else() {
    let behind_nat = NodeRow { addr: "241.0.0.1".parse().unwrap(), ..row(4, false) };
    let rows = [row(1, true), row(2, true), row(3, true), behind_nat];
    let ufw = ["ufw Status: active", "user ubuntu"];
    let new = server(9, &["ufw Status: active", "docker 28.5.2 inactive"]);
    let lines = add(&rows, &[new], &[node(1, &rows, &ufw), node(2, &rows, &[])]);
    assert!(
        lines[0].contains("in ufw, for 192.0.2.1, 192.0.2.2") && !lines[0].contains("241."),
        "{lines:#?}"
    );
    assert_eq!(lines[1..], ["n1: open TCP 2377,7946 and UDP 7945,7946 in ufw, for 192.0.2.9", "n2: "]);
}
