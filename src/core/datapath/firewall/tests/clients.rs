use overlay_api::model::Protocol;

use super::super::{Arrival, Closure, Family, ShutPort, Table, iptables};

fn table(policy: &str, rules: &str) -> Table {
    let chains = "-P FORWARD DROP\n-P PREROUTING ACCEPT\n-N DOCKER-USER\n-N f2b\n-A FORWARD -j DOCKER-USER";
    iptables::parse(&format!("-P INPUT {policy}\n{chains}\n{}", rules.replace("; ", "\n")), "overlay0")
}

#[test]
fn only_rules_that_may_drop_what_arrives_guard_an_address() {
    for (policy, rules, is_guarded) in [
        ("ACCEPT", "", false),
        ("ACCEPT", "-A INPUT -j LOG; -A INPUT -j ACCEPT; -A DOCKER-USER -j DROP; -A f2b -j DROP", false),
        ("ACCEPT", "-A PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP", false),
        ("ACCEPT", "-A PREROUTING -d 192.0.2.0/24 -j DROP", true),
        ("ACCEPT", "-A INPUT ! -d 172.17.0.2/32 -j DROP", true),
        ("ACCEPT", "-A INPUT -p tcp -j f2b; -A f2b -s 203.0.113.9/32 -j REJECT", true),
        ("ACCEPT", "-A INPUT -j NFQUEUE --queue-num 1", true),
        ("DROP", "", true),
    ] {
        assert_eq!(table(policy, rules).guarded().contains([192, 0, 2, 1].into()), is_guarded, "{rules}");
    }
}

#[test]
fn a_port_is_shut_to_all_to_strangers_or_by_a_chain_that_is_not_asked() {
    let arrival = Arrival { device: "eth0", family: Family::V4, protocol: Protocol::Tcp, port: 8080 };
    let only_office = "-A DOCKER-USER ! -s 203.0.113.0/24 -i eth0 -j DROP";
    for (policy, rules, closure) in [
        ("ACCEPT", "", None),
        ("DROP", "-A INPUT -p tcp --dport 22 -j ACCEPT", Some(Closure::ToAll)),
        ("DROP", "-A INPUT -p udp --dport 8080 -j ACCEPT", Some(Closure::ToAll)),
        ("DROP", "-A INPUT -s 203.0.113.9/32 -j ACCEPT", Some(Closure::ToStrangers)),
        ("ACCEPT", "-A INPUT ! -s 203.0.113.9/32 -p tcp --dport 8080 -j DROP", Some(Closure::ToStrangers)),
        ("DROP", "-A INPUT -p tcp --dport 8080 -m limit --limit 5/s -j ACCEPT", Some(Closure::Perhaps)),
        ("ACCEPT", "-A INPUT -s 203.0.113.9/32 -j DROP", Some(Closure::Perhaps)),
        ("ACCEPT", only_office, Some(Closure::Unasked)),
        (
            "ACCEPT",
            "-A DOCKER-USER -p tcp --dport 80 -j f2b; -A f2b -s 203.0.113.9/32 -j DROP",
            Some(Closure::Unasked),
        ),
        ("ACCEPT", "-A DOCKER-USER -p tcp --dport 5432 -j DROP", None),
        ("ACCEPT", "-A DOCKER-USER -d 172.16.0.0/12 -j DROP", None),
        (
            "ACCEPT",
            &format!("{only_office}; -A INPUT -p tcp --dport 8080 -j DOCKER-USER"),
            Some(Closure::ToStrangers),
        ),
        (
            "ACCEPT",
            &format!("{only_office}; -A INPUT -p tcp --dport 81 -j DOCKER-USER"),
            Some(Closure::Unasked),
        ),
    ] {
        assert_eq!(table(policy, rules).closure(arrival, 80).map(|it| it.0), closure, "{rules}");
    }
}

#[test]
fn only_a_port_that_is_shut_in_both_families_drops_all_clients() {
    use Closure::{Perhaps, ToAll, ToIpv4, ToStrangers, Unasked};
    let shut = |closure| {
        let (firewall, command) = ("ufw".to_owned(), String::new());
        ShutPort { port: "8080:80".parse().unwrap(), closure, firewall, command }
    };
    for (families, both) in [
        ([None, None], None),
        ([Some(ToAll), Some(ToAll)], Some(ToAll)),
        ([Some(ToAll), None], Some(ToIpv4)),
        ([Some(ToAll), Some(ToStrangers)], Some(ToIpv4)),
        ([Some(Perhaps), Some(ToAll)], Some(ToStrangers)),
        ([Some(ToAll), Some(Unasked)], Some(Unasked)),
    ] {
        let summed = ShutPort::of_both_families(families.map(|family| family.map(shut)));
        assert_eq!(summed.map(|shut| shut.closure), both, "{families:?}");
    }
}
