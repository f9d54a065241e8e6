use std::cell::Cell;
use std::net::Ipv4Addr;

use overlay_api::model::{Policy, PolicyMode};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;
use crate::cluster::intent::Intent;
use crate::fixtures::World;
use crate::policies::{Evidence, OpenConnection, PolicyDifference, impact};

thread_local!(static COMPARISONS: Cell<usize> = const { Cell::new(0) });

pub(super) fn count_comparison() {
    COMPARISONS.set(COMPARISONS.get() + 1);
}

fn rule() -> impl Strategy<Value = Rule> {
    let subnet = |(family, length, address, gaps): (usize, u8, u8, Vec<u8>)| {
        let net = |last: u8, length: u8| {
            let texts =
                [format!("10.0.0.{last}/{}", 28 + length), format!("fd00::{last:x}/{}", 124 + length)];
            texts[family].parse::<IpNet>().unwrap().trunc()
        };
        let whole = net(address, length);
        let gaps = gaps.into_iter().map(|gap| net(gap, 3 + gap % 2));
        Peer::Subnet(whole, gaps.filter(|gap| whole.contains(gap)).collect())
    };
    let others = "any host outside 0.0.0.0/0 ::/0 dns:* dns:*.test dns:*.a.test dns:b.a.test dns:a.test all \
                  project=a name=b project=a,name=b project=a,name=b,tag.c!=d";
    let peer = prop_oneof![
        (0..2_usize, 0..=4_u8, 0..16_u8, prop::collection::vec(0..16_u8, 0..3)).prop_map(subnet),
        select(others.split(' ').collect::<Vec<_>>()).prop_map(|text| text.parse().unwrap()),
    ];
    let ports = "80 81 79-81 80-95 64-127 1-65535 65535 tcp udp 80/udp 79-81/udp icmp ip/47";
    let ports = select(ports.split(' ').collect::<Vec<_>>()).prop_map(|text| text.parse::<Ports>().unwrap());
    (peer, prop::option::of(prop::collection::btree_set(ports, 1..3)))
        .prop_map(|(peer, ports)| Rule::new(peer, ports))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_index_agrees_with_the_comparison_of_all_pairs(
        others in prop::collection::vec(rule(), 0..20),
        rules in prop::collection::vec(rule(), 20),
    ) {
        let others: Vec<_> = others.iter().collect();
        let is_included = |rule: &&Rule| others.iter().any(|other| includes(other, rule));
        let (included, rest): (Vec<_>, Vec<_>) = rules.iter().partition(is_included);
        prop_assert!(includes_all(&others, &included));
        for rule in &rules {
            // Enough copies of one rule take it through the index.
            for copies in [1, MAX_UNINDEXED + 1] {
                prop_assert_eq!(includes_all(&others, &vec![rule; copies]), is_included(&rule), "{}", rule);
            }
        }
        for rule in rest {
            prop_assert!(!includes_all(&others, &[&included[..], &[rule]].concat()), "{}", rule);
        }
    }
}

/// Returns how many pairs of rules the impact of a change compares. The client's address is unknown, so each rule may mean it.
fn comparisons(before: &[String], after: &[String]) -> usize {
    let [before, after] = [before, after].map(|rules| {
        let mut policy = Policy::new("p".parse().unwrap(), "all".parse().unwrap(), PolicyMode::Enforce);
        policy.incoming = Some(rules.iter().map(|rule| rule.parse().unwrap()).collect());
        Intent { policies: [(policy.name.clone(), policy)].into_iter().collect(), ..World::new().intent }
    });
    let to = "service=web".parse().unwrap();
    let open = OpenConnection { from: Peer::Outside, to, port: "80".parse().unwrap(), is_with_host: false };
    COMPARISONS.set(0);
    impact(
        &PolicyDifference::between(&before, &after).unwrap(),
        &Evidence { open: [open].into(), ..Evidence::default() },
    );
    COMPARISONS.get()
}

#[test]
fn a_change_of_a_large_policy_compares_each_rule_only_a_few_times() {
    const RULES: u32 = 1000;
    fn v4(n: u32) -> Ipv4Addr {
        Ipv4Addr::from(0x0b00_0000 + (n << 8))
    }
    // The second rule of each pair includes the first one.
    let kinds: [fn(u32) -> [String; 2]; 7] = [
        |n| [format!("{}/25", v4(n)), format!("{}/24", v4(n))],
        |n| [format!("2001:db8:{n:x}::1"), format!("2001:db8:{n:x}::/48")],
        |n| [format!("{0}/24 except {0}/28", v4(n)), format!("{0}/24 except {0}/30", v4(n))],
        |n| [format!("{}/24 port 80", v4(n)), format!("{}/24 port 80,443", v4(n))],
        |n| [format!("::/0 port 80,{}", 1000 + n), format!("::/0 port 80,443,{}", 1000 + n)],
        |n| [1, 2].map(|more| format!("::/0 port 80,{}-{}", 1000 + 3 * n, 1000 + 3 * n + more)),
        |n| [24, 25].map(|length| format!("0.0.0.0/0 except {}/{length} port 80,{}", v4(n), 1000 + n)),
    ];
    for kind in kinds {
        let [narrow, wide] = [0, 1].map(|side| (0..RULES).map(|n| kind(n)[side].clone()).collect::<Vec<_>>());
        let reversed: Vec<_> = wide.iter().rev().cloned().collect();
        let mut total = 0;
        let fewer = &narrow[..narrow.len() - 1];
        for (before, after) in
            [(&narrow[..], fewer), (fewer, &narrow), (&narrow, &reversed), (&wide, &narrow)]
        {
            let count = comparisons(before, after);
            assert!(count <= 3 * RULES as usize, "{count} for {} to {}", before[0], after[0]);
            total += count;
        }
        assert!(total >= RULES as usize, "the rules were not compared");
    }
}
