//! The address that a server gets.

use super::*;

/// A server of a cloud that translates the address of its login to `private`.
fn behind_nat(number: u8, private: &str) -> Server {
    let lines = [
        format!("connection 203.0.113.9 50000 {private} 22"),
        format!("addresses 2: ens5 inet {private}/20"),
        format!("default_route src {private}"),
    ];
    server(number, &lines.each_ref().map(String::as_str))
}

fn addresses(lines: &[String]) -> Vec<&str> {
    lines.iter().map(|line| line.split_once("with the address ").map_or(line.as_str(), |it| it.1)).collect()
}

#[test]
fn servers_of_one_cloud_use_its_private_network() {
    let servers = [behind_nat(1, "10.0.0.1"), behind_nat(2, "10.0.0.2")];
    assert_eq!(addresses(&create(&servers)), ["10.0.0.1", "10.0.0.2"]);
    assert_eq!(
        addresses(&create_with(&servers, &["192.0.2.1"])),
        ["192.0.2.1, which leads to 10.0.0.1", "192.0.2.2, which leads to 10.0.0.2"]
    );
}

#[test]
fn a_private_and_a_public_address_do_not_meet_by_chance() {
    assert_refused(
        &create(&[behind_nat(1, "10.0.0.1"), server(2, &[])]),
        "the first server's public address",
    );
    let at_home = Server { reached_at: vec!["10.0.0.2".parse().unwrap()], ..behind_nat(2, "10.0.0.2") };
    let servers = [server(1, &[]), at_home];
    assert_refused(&create(&servers), "behind NAT");
    assert_eq!(addresses(&create_with(&servers, &["192.0.2.1", "10.0.0.2"])), ["192.0.2.1", "10.0.0.2"]);
    assert_refused(&create(&[server(1, &[]), server(2, &["-default_route"])]), "no route to 192.0.2.1");
}

#[test]
fn an_interface_or_the_agents_setting_chooses_another_address() {
    let second_card = |number, more: &[&str]| {
        server(number, &[&[format!("+addresses 3: eth1 inet 10.1.0.{number}/24").as_str()], more].concat())
    };
    let servers = [second_card(1, &[]), second_card(2, &[])];
    assert_eq!(addresses(&create_with(&servers, &["eth1"])), ["10.1.0.1", "10.1.0.2"]);
    assert_refused(&create_with(&servers, &["eth7"]), "nothing that --advertise-addr names");
    assert_eq!(addresses(&create(&[second_card(1, &["settings advertise_addr = 'eth1'"])])), ["10.1.0.1"]);
}

#[test]
fn ipv6_is_chosen_by_an_address_and_not_by_a_name() {
    let over_ipv6 = server(
        1,
        &["connection 2001:db8::9 50000 2001:db8::1 22", "+addresses 2: eth0 inet6 2001:db8::1/64"],
    );
    let named = |login: &str| create(&[Server { login: login.parse().ok(), ..over_ipv6.clone() }]);
    assert_eq!(addresses(&named("ssh://[2001:db8::1]")), ["2001:db8::1"]);
    assert_eq!(addresses(&named("ssh://n1.example.com")), ["192.0.2.1"]);
}

#[test]
fn no_server_gets_a_temporary_address() {
    let with_privacy = |number: u8| {
        let lines = [
            format!("connection 2001:db8::9 50000 2001:db8::77{number} 22"),
            format!(
                "addresses 2: eth0 inet6 2001:db8::77{number}/64 scope global temporary dynamic \\ valid_lft 9sec"
            ),
            format!("+addresses 2: eth0 inet6 2001:db8::66{number}/64 scope global deprecated dynamic"),
            format!("+addresses 2: eth0 inet6 2001:db8::{number}/64 scope global dynamic mngtmpaddr"),
            format!("default_route src 2001:db8::77{number}"),
        ];
        server(number, &lines.each_ref().map(String::as_str))
    };
    for wishes in [&[][..], &["eth0"]] {
        assert_eq!(
            addresses(&create_with(&[with_privacy(1), with_privacy(2)], wishes)),
            ["2001:db8::1", "2001:db8::2"]
        );
    }
}

fn public(number: u8) -> Server {
    behind_nat(number, &format!("198.18.0.{number}"))
}

#[test]
fn a_new_cluster_on_a_public_address_encrypts_unless_the_user_declines() {
    let encrypts = |first: Server, wish| Prospect::of_founder(&first, &[], wish, &[]).unwrap().is_encrypted;
    assert!(encrypts(public(1), None) && !encrypts(public(1), Some(false)));
    assert!(!encrypts(server(1, &[]), None) && encrypts(server(1, &[]), Some(true)));
}

#[test]
fn a_public_server_is_refused_before_it_is_prepared_for_a_cluster_in_clear() {
    let refusal = |encryption, server: Server| {
        let (cluster, named) = (&Prospect::of_nodes(vec![row(1, true)], encryption).unwrap(), &[server]);
        let enrolment =
            Enrolment { cluster, named, others: &[], wishes: &[], packages: &packages(named, "0.7.0") };
        enrolment.check_clear_text(&enrolment.plan().unwrap()).err().map(|refusal| refusal.cause)
    };
    let [off, on] = [overlay_api::EncryptionState::Off, overlay_api::EncryptionState::On];
    assert!(refusal(off, public(2)).unwrap().contains("198.18.0.2 is a public address"));
    assert_eq!((refusal(on, public(2)), refusal(off, server(2, &[]))), (None, None));
}
