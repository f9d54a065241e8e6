//! The locks that keep two clients from deploying one project at once. Each manager keeps them in memory, and a client has a
//! lock if no manager objects. So a lock outlives the restart of a manager, but not its holder.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::model::Name;
use overlay_api::{LockAction, LockRequest};

/// The number of locks, and the length of a holder's text in bytes.
const MAX_LOCKS: usize = 1000;
const MAX_HOLDER: usize = 200;

/// The locks of one manager. A lock that has ended stays, so that an earlier holder finds out that it has lost it.
#[derive(Debug, Default)]
pub struct Locks(BTreeMap<Name, Lock>);

#[derive(Debug)]
struct Lock {
    holder: String,
    end: Duration,
}

impl Locks {
    /// Carries out a request at the time `now`, or returns the holder that is in the way.
    pub fn change(&mut self, request: &LockRequest, now: Duration) -> Option<String> {
        let holder = &request.holder[..request.holder.floor_char_boundary(MAX_HOLDER)];
        let other = self.0.get(&request.name).filter(|lock| lock.holder != holder);
        let end = match (request.action, other) {
            (LockAction::Take, Some(lock)) if lock.end <= now => now + LockRequest::LIFETIME.duration(),
            (_, Some(lock)) => return Some(lock.holder.clone()),
            (LockAction::Release, None) => now,
            (_, None) => now + LockRequest::LIFETIME.duration(),
        };
        self.0.insert(request.name.clone(), Lock { holder: holder.to_owned(), end });
        if self.0.len() > MAX_LOCKS {
            let oldest = self.0.iter().min_by_key(|(_, lock)| lock.end).map(|(name, _)| name.clone());
            self.0.retain(|name, _| Some(name) != oldest.as_ref());
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::LockAction::{Release, Renew, Take};

    use super::*;

    #[test]
    fn a_lock_has_one_holder_and_a_former_one_cannot_go_on() {
        let mut locks = Locks::default();
        for (second, holder, action, in_the_way) in [
            (0, "a", Take, None),
            (5, "b", Take, Some("a")),
            (5, "b", Release, Some("a")),
            (30, "a", Renew, None),
            (39, "b", Take, Some("a")),
            (40, "b", Take, None),
            (41, "b", Release, None),
            (42, "a", Renew, Some("b")),
            (42, "a", Take, None),
        ] {
            let request = LockRequest::new("shop".parse().unwrap(), holder.to_owned(), action);
            assert_eq!(
                locks.change(&request, Duration::from_secs(second)).as_deref(),
                in_the_way,
                "{second}"
            );
        }
    }
}
