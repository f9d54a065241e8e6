//! Record type 3: a node announces, when its agent stops, that the agent will start again soon. The node's data path
//! keeps running meanwhile, so the other nodes keep its facts for the announced time. There is one such record per
//! node. The agent's next generation does not contain it.

use std::time::Duration;

use super::RecordKey;

pub(super) const KIND: u8 = 3;
pub(super) const KEY: RecordKey = RecordKey { kind: KIND, id: [0; 16] };

/// Encodes the time as whole seconds.
pub(super) fn encode(hold: Duration) -> Vec<u8> {
    super::encode(&hold.as_secs())
}

pub(super) fn decode(body: &[u8]) -> Option<Duration> {
    super::decode(body).map(Duration::from_secs).filter(|hold| *hold <= MAX_HOLD)
}

/// The largest value of the setting `restart_hold`. A record with a longer time is ignored.
const MAX_HOLD: Duration = Duration::from_secs(u16::MAX as u64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let hold = Duration::from_secs(120);
        assert_eq!(encode(hold), [120]);
        assert_eq!(decode(&[120]), Some(hold));
        assert_eq!(decode(&[120, 9]), Some(hold), "a field of a later version must be skipped");
        assert_eq!(decode(&[]), None);
        assert_eq!(decode(&encode(MAX_HOLD)), Some(MAX_HOLD));
        assert_eq!(decode(&encode(Duration::MAX)), None, "no node may have its facts kept forever");
    }
}
