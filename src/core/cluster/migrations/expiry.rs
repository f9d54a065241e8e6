//! Below level 7, a worker's expiry was several commands, and a log may end between them.

use crate::cluster::intent::{BackendDrain, Command, State};

impl State {
    /// Returns the commands that complete the interrupted expiries.
    pub fn unfinished_steps(&self) -> Vec<Command> {
        let mut steps = Vec::new();
        for id in &self.intent.removed {
            if let Some(record) = self.absent.get(*id).filter(|record| record.has_expired) {
                let has_service = |drain: &&BackendDrain| self.intent.services.contains_key(&drain.service);
                steps.extend(record.drains.iter().filter(has_service).map(BackendDrain::end));
                steps.push(Command::ForgetNodes([*id].into()));
            }
        }
        steps
    }
}
