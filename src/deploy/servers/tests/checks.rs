//! What makes a server unfit, and what a fit one gets.

use super::*;

const IDLE_AGENT: &str = r#"status {"node": null, "hostname": "n2"}"#;

/// The second server has these changes, and the first is fit.
fn second(changes: &[&str]) -> Vec<String> {
    create(&[server(1, &[]), server(2, changes)])
}

#[test]
fn one_unfit_server_leaves_no_plan_for_any() {
    let cases: [(&[&str], &str); 14] = [
        (&["kernel 5.15.0-130-generic"], "kernel 5.15.0-130-generic is too old"),
        (&["-has btf"], "no BTF"),
        (&["-has systemd"], "does not run systemd"),
        (&["-has wireguard"], "no WireGuard"),
        (&["processor riscv64"], "processor is riscv64"),
        (&["processor aarch64", "distribution fedora"], "docker build --build-arg ARCH=arm64 --output"),
        (&["docker 26.1.5+dfsg1 inactive"], "Docker 26.1.5+dfsg1 is too old"),
        (&["docker 28.5.2 active"], "in a Docker swarm"),
        (&["+listeners udp UNCONN 0 0 [::]:7946 [::]:* users:((\"serf\",pid=9,fd=7))"], "7946/udp (serf)"),
        (&["+listeners udp UNCONN 0 0 0.0.0.0:4789 0.0.0.0:*"], "4789/udp (the kernel)"),
        (&["distribution amzn fedora", "-offered_docker"], "no package of it is known"),
        (&["distribution arch", "docker 29.1.0 inactive"], "lacks the program nft"),
        (&["hostname n1"], "another node has its host name"),
        (&["settings api_prot = 1"], "cannot read /etc/overlay/overlayd.toml"),
    ];
    for (changes, words) in cases {
        assert_refused(&second(changes), words);
    }
    assert_eq!(second(&["-has btf", "-has wireguard"]).len(), 2, "all reasons come at once");
    assert_refused(&create(&[server(1, &[]), server(1, &[])]), "named twice");
}

#[test]
fn a_question_without_an_answer_is_not_answered_with_no() {
    let cases = [
        ("docker", "Docker does not answer"),
        ("offered_docker", "`apt-get update` fails"),
        ("listeners", "`ss -lntup` fails"),
        ("addresses", "`ip address` fails"),
        ("ufw", "`ufw status` fails"),
        ("firewalld", "`firewall-cmd --list-all-zones` fails"),
        ("settings", "cannot read"),
    ];
    for (key, words) in cases {
        assert_refused(&second(&[&format!("-{key}"), &format!("failed {key}")]), words);
    }
    assert_refused(&second(&["docker  "]), "Docker does not answer");
    assert_refused(&second(&["+has state", "failed status"]), "may be in a cluster");
}

#[test]
fn only_red_hats_own_kernel_is_newer_than_its_version() {
    assert_refused(&second(&["kernel 5.15.0-306.177.4.el9uek.x86_64"]), "is too old");
    for kernel in ["kernel 5.14.0-427.13.1.el9_4.x86_64", "kernel 6.12.0-1.23.3.el9uek.x86_64"] {
        assert_eq!(second(&[kernel]), second(&[]));
    }
}

#[test]
fn a_server_gets_what_its_distribution_and_its_processor_need() {
    let debian = ["distribution debian", "codename trixie", "offered_docker 26.1.5+dfsg1-9+b9"];
    let alma =
        ["distribution almalinux rhel centos fedora", "kernel 5.14.0-503.el9.x86_64", "-offered_docker"];
    let cases: [(&[&str], &str); 9] = [
        (&debian, "https://download.docker.com/linux/debian; install Overlay 0.3.0 from overlayd_amd64.deb"),
        (&["offered_docker (none)"], "https://download.docker.com/linux/ubuntu;"),
        (&["offered_docker 1:28.5.2+dfsg3-1"], "the distribution's Docker 28.5.2;"),
        (&alma, "https://download.docker.com/linux/rhel; install Overlay 0.3.0 from overlayd.x86_64.rpm"),
        (&["distribution fedora", "offered_docker 29.0.4"], "the distribution's Docker 29.0.4;"),
        (&["processor aarch64"], "from overlayd_arm64.deb"),
        (
            &["distribution flatcar", "+has nft", "docker 28.0.4 inactive"],
            "n2: install Overlay 0.3.0 from overlayd_amd64.tar.gz",
        ),
        (&["-has wireguard", "+has wireguard-go"], "start wireguard-go"),
        (&["docker 28.5.2 inactive", IDLE_AGENT, "+has state"], "n2: join as a worker"),
    ];
    for (changes, words) in cases {
        let lines = second(changes);
        assert!(lines.get(1).is_some_and(|line| line.contains(words)), "{words}: {lines:#?}");
    }
}

#[test]
fn a_docker_that_would_not_work_is_mended_or_refused() {
    let alma = |changes: &[&str]| {
        let system =
            ["distribution almalinux rhel centos fedora", "kernel 6.12.0-55.el10.x86_64", "-offered_docker"];
        second(&[&system[..], changes].concat())
    };
    let offered = "offered_modules kernel-modules-extra-0:6.12.0-55.el10.x86_64";
    assert!(alma(&[offered])[1].starts_with("n2: install kernel-modules-extra-6.12.0-55.el10.x86_64, which"));
    assert!(alma(&[offered, "failed docker"])[0].contains("run `dnf -y install kernel-modules-extra-6.12"));
    assert_refused(&alma(&["offered_modules "]), "and reboot");
    assert_refused(&alma(&["failed offered_modules"]), "`dnf makecache` fails");
    assert!(alma(&[])[1].starts_with("n2: install Docker"));
    assert!(alma(&["offered_modules ", "docker 29.0.0 inactive"])[1].starts_with("n2: install Overlay"));

    assert_refused(&second(&["docker 28.1.1 inactive /var/snap/docker/common/var-lib-docker"]), "is a snap");
    assert_refused(&second(&["failed docker", "docker_program /snap/bin/docker"]), "is a snap");
    assert_refused(&second(&["distribution amzn fedora", "docker 25.0.8 inactive"]), "an image of Ubuntu");
    assert_refused(
        &second(&["distribution amzn centos rhel fedora", "-offered_docker"]),
        "an image of Ubuntu",
    );
}

#[test]
fn a_swarm_may_stay_if_overlay_has_other_ports() {
    let swarm =
        ["docker 28.5.2 active", "+listeners tcp LISTEN 0 9 *:2377 *:* users:((\"dockerd\",pid=9,fd=7))"];
    let ports =
        ["+settings \u{feff}api_port = 2378\r", "+settings gossip_port = 7947", "+settings data_port = 4790"];
    let lines = second(&[&swarm[..], &ports, &["ufw Status: active"]].concat());
    assert!(lines[1].contains("open TCP 2378,7947 and UDP 7945,7947 in ufw"), "{lines:#?}");
}

#[test]
fn a_user_with_sudo_gets_the_groups_that_compose_needs() {
    let access = |changes: &[&str]| second(&[&["user ubuntu"], changes].concat()).remove(1);
    assert!(access(&[]).contains("add ubuntu to the group docker, which gives root's power without a password; let the group docker use"));
    let own_group = access(&["groups ubuntu docker", "settings socket_group = 'ops'"]);
    assert!(
        own_group.contains("groups docker and ops") && !own_group.contains("let the group"),
        "{own_group}"
    );
    assert!(!access(&["groups ubuntu docker", "settings socket_group = 'docker'"]).contains("group"));
}

#[test]
fn a_firewall_gets_only_the_rules_that_it_lacks() {
    let rules = |changes: &[&str], is_encrypted| {
        let peers = ["192.0.2.1", "192.0.2.11"].map(|peer| peer.parse().unwrap());
        let own = "192.0.2.2".parse().ok();
        let steps = firewall::openings(&server(2, changes).survey, own, &peers, is_encrypted).unwrap();
        Vec::from_iter(steps.iter().flat_map(Step::words))
    };
    assert!(rules(&["ufw Status: inactive"], true).is_empty());
    let known = "ufw_rules ufw allow from 192.0.2.11 to any port 2377,7946 proto tcp comment 'Overlay'";
    assert_eq!(
        rules(&["ufw Status: active", known], false),
        [
            "open_ufw",
            "eth0",
            "allow from 192.0.2.1 to any port 2377,7946 proto tcp",
            "allow from 192.0.2.1 to any port 4789,7945,7946 proto udp",
            "allow from 192.0.2.11 to any port 4789,7945,7946 proto udp",
        ]
    );
    let rich = rules(&["firewalld public (active)"], true);
    assert_eq!(rich.len(), 2 + 8);
    assert_eq!(
        rich[2],
        r#"rule family="ipv4" source address="192.0.2.1" port port="2377" protocol="tcp" accept"#
    );
    assert!(rules(&[&format!("firewalld {}", rich[2..].join("\nfirewalld "))], true).is_empty());
}

#[test]
fn the_newest_file_for_the_processor_is_chosen_and_its_content_counts() {
    let kind = PackageKind::for_server(&server(1, &[]).survey).unwrap();
    let names = [
        "a/overlayd_0.9.0_amd64.deb",
        "overlayd_0.11.0_arm64.deb",
        "a/overlayd_0.10.0_amd64.deb",
        "b/overlayd_0.10.0_amd64.deb",
    ];
    let files = names.map(Into::into);
    assert_eq!(kind.choose(&files), Some(&files[2]));
    assert_eq!(kind.choose(&files[1..2]), None);
    let with_released = [kind.released_name().into(), files[0].clone()];
    assert_eq!(kind.choose(&with_released), Some(&files[0]));
    assert_eq!(kind.choose(&with_released[..1]), Some(&"overlayd_amd64.deb".into()));
    assert!(kind.identify(&files[2], "overlayd arm64 0.10.0").is_err());
    assert!(kind.identify(&files[2], "nginx amd64 1.26").is_err());
}
