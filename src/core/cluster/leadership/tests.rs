use super::*;

const fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

const fn probe(has_leader: bool, reaches_you: bool, links: usize) -> Probe {
    Probe { answer: ProbeAnswer { has_leader, reaches_you, links }, is_open: true }
}

/// Manager 1, with the probes of the managers from 2 on.
fn manager(probes: &[Probe]) -> Leadership {
    Leadership { probes: (2..).map(id).zip(probes.iter().cloned()).collect(), ..Leadership::default() }
}

fn decide(manager: &mut Leadership, leader: Option<u8>, seconds: u64) -> LeadDecision {
    manager.decide(id(1), leader.map(id), &[[1, 2, 3].map(id).into()], Duration::from_secs(seconds))
}

#[test]
fn a_manager_campaigns_only_if_a_majority_has_no_leader() {
    let may_campaign = |probes: &[Probe]| decide(&mut manager(probes), None, 0).may_campaign;
    assert!(may_campaign(&[probe(false, true, 2)]));
    assert!(!may_campaign(&[]));
    assert!(!may_campaign(&[probe(true, true, 3), probe(true, true, 3)]));
}

#[test]
fn a_change_of_the_voters_needs_both_majorities() {
    let configs = [[1, 2, 3].map(id).into(), [1, 3].map(id).into()];
    assert!(!manager(&[probe(false, true, 2)]).decide(id(1), None, &configs, Duration::ZERO).may_campaign);
}

#[test]
fn a_closed_manager_campaigns_only_as_the_last_resort() {
    let mut closed = manager(&[probe(false, false, 2), probe(false, false, 2)]);
    assert_eq!([0, 4, 5].map(|now| decide(&mut closed, None, now).may_campaign), [false, false, true]);
    assert!(decide(&mut manager(&[probe(false, false, 1)]), None, 0).may_campaign);
}

#[test]
fn a_leader_steps_down_only_for_a_manager_with_more_links() {
    let steps_down_at = |probes: &[Probe]| {
        let mut leader = manager(probes);
        (0..60).find(|now| decide(&mut leader, Some(1), *now).steps_down)
    };
    assert_eq!(steps_down_at(&[probe(true, false, 2), probe(true, false, 2)]), Some(2));
    assert_eq!(steps_down_at(&[probe(true, false, 2), probe(true, true, 3)]), Some(6));
    assert_eq!(steps_down_at(&[probe(true, true, 2)]), None, "the third is dead");
    assert_eq!(steps_down_at(&[probe(true, false, 1)]), None, "nobody else could be elected");
}

#[test]
fn followers_probe_each_other_only_while_the_leader_lacks_a_link() {
    let targets = |links| decide(&mut manager(&[probe(true, true, links)]), Some(2), 0).targets.len();
    assert_eq!([3, 2].map(targets), [1, 2]);
}
