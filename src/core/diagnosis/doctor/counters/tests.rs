//! Counters that grow in faults, in bursts, and under load.

use super::*;

const UDP: [&str; 2] = ["Udp6RcvbufErrors", "Udp6InDatagrams"];

/// Each step has its seconds, and the growth of the two counters. Both were large before.
fn trend(names: [&str; 2], steps: &[(u64, u64, u64)]) -> (Trend, Duration) {
    let mut trend = Trend::default();
    let mut now = Duration::ZERO;
    let mut values = [0, 0];
    for (seconds, failed, all) in [(1000, 1 << 40, 1 << 40)].iter().chain(steps) {
        now += Duration::from_secs(*seconds);
        values = [values[0] + failed, values[1] + all];
        trend.record(&Counters(names.map(str::to_owned).into_iter().zip(values).collect()), now);
    }
    (trend, now)
}

fn is_fault(names: [&str; 2], steps: &[(u64, u64, u64)]) -> bool {
    let (trend, now) = trend(names, steps);
    !trend.of_container("web1", true, now).is_empty()
}

#[test]
fn each_counter_of_the_table_makes_its_symptom() {
    for row in &ROWS {
        for name in row.failed {
            let names = [*name, row.all[row.all.len() - 1]];
            let (trend, now) = trend(names, &[(4, row.min_count, 2 * row.min_count); 2]);
            let found = trend.of_container("web1", true, now);
            assert!(matches!(&found[..], [it] if it.text == row.text && !it.hint.is_empty()), "{name}");
            assert_eq!(trend.of_host(now).is_empty(), row.scope != Scope::Anywhere);
        }
    }
}

#[test]
fn the_past_a_burst_and_a_small_share_are_no_fault() {
    assert!(!is_fault(UDP, &[(2, 0, 100); 3]));
    assert!(!is_fault(UDP, &[(15, 0, 100), (15, 5000, 6000), (2, 0, 10)]));
    assert!(!is_fault(UDP, &[(15, 5000, 6000), (2, 1, 50)]));
    assert!(!is_fault(UDP, &[(3600, 5000, 6000), (2, 50, 100)]));
    assert!(!is_fault(UDP, &[(2, 1000, 100_000); 9]));
    assert!(!is_fault(UDP, &[(15, 1, 2); 9]));
}

#[test]
fn a_fault_ends_sooner_the_more_often_it_has_shown() {
    assert!(is_fault(UDP, &[(2, 44, 100), (2, 44, 100), (2, 0, 100)]));
    assert!(!is_fault(UDP, &[(2, 44, 100), (2, 44, 100), (4, 0, 100)]));
    assert!(is_fault(UDP, &[(15, 5, 20), (15, 5, 20), (4, 0, 5)]));
    assert!(!is_fault(UDP, &[(15, 5, 20), (15, 5, 20), (15, 0, 0)]));
}

#[test]
fn a_host_that_has_paused_once_does_not_stall() {
    let [pause, calm] = [(8, 6_000_000, 8_000_000), (4, 0, 4_000_000)];
    assert!(!is_fault([AGENT_STALLED, UPTIME], &[calm, pause, calm]));
    assert!(is_fault([AGENT_STALLED, UPTIME], &[pause, calm, pause, calm]));
    let [pause, calm] = [(30, 20_000_000, 30_000_000), (30, 0, 30_000_000)];
    assert!(is_fault([AGENT_STALLED, UPTIME], &[pause, calm, pause, calm]));
    assert!(!is_fault([AGENT_STALLED, UPTIME], &[pause, calm, pause, calm, calm]));
}

#[test]
fn readings_are_bounded_and_an_old_one_raises_a_suspicion() {
    let (calm, now) = trend(UDP, &[(1, 0, 1); 500]);
    assert!(calm.0[0].len() == 61 && !calm.is_suspect(true, now));
    let (grown, now) = trend(UDP, &[(3600, 50, 10_000)]);
    assert!(grown.is_suspect(false, now));
}
