//! Compares the rows that writers and clients have begun with those in the database.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::mem::take;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::{Machine, eventually};

use crate::application::Application;
use crate::stage::TIMEOUT;
use crate::tally::Tally;

/// The rows by their ids. One that is still being written has no end.
type Writes = BTreeMap<String, Option<End>>;

pub(super) struct End {
    pub(super) duration: Duration,
    /// A row without one is acknowledged.
    pub(super) error: Option<String>,
}

/// All rows that were begun until now, after their end.
pub(super) fn finished_writes(application: &Application, hosts: &[Machine]) -> Result<Writes> {
    let mut all = Writes::new();
    for host in application.writers.iter().map(|host| &hosts[*host]) {
        let begun = parse(&application.writer_log(host)?)?;
        all.extend(eventually(&format!("the writer on {} goes on", host.name()), TIMEOUT, || {
            let log = application.writer_log(host)?;
            let mut writes = parse(&log)?;
            ensure!(writes.len() > begun.len(), "it begins no row");
            writes.retain(|id, _| begun.contains_key(id));
            // The rows of a writer that was killed never end.
            let running = log.lines().last().map(writer);
            let is_pending = writes.iter().any(|(id, end)| end.is_none() && Some(writer(id)) == running);
            ensure!(!is_pending, "a row does not end");
            Ok(writes)
        })?);
    }
    Ok(all)
}

/// Remembers what earlier steps have counted.
#[derive(Default)]
pub(super) struct Ledger {
    begun: HashSet<String>,
    /// The rows that the database of each application must have.
    acknowledged: BTreeMap<&'static str, BTreeSet<String>>,
    misplaced: HashSet<String>,
}

impl Ledger {
    /// Notes how the writes have ended, and returns how many of them are new.
    pub(super) fn note(&mut self, application: &'static str, mut writes: Writes, tally: &mut Tally) -> usize {
        writes.retain(|id, _| self.begun.insert(id.clone()));
        let count = writes.len();
        for (id, end) in writes {
            let end =
                end.unwrap_or_else(|| End { duration: Duration::ZERO, error: Some("has no end".into()) });
            tally.longest_write = tally.longest_write.max(end.duration);
            match end.error {
                Some(error) => tally.failed_writes.push(format!("{id} {error}")),
                None => drop(self.acknowledged.entry(application).or_default().insert(id)),
            }
        }
        count
    }

    /// An acknowledged row is lost if the database lacks it, also if it was there after an earlier step.
    pub(super) fn compare(&mut self, application: &'static str, stored: &str, tally: &mut Tally) {
        let stored: HashSet<_> = stored.lines().collect();
        let own = format!("{application}:");
        for id in stored.iter().filter(|id| !id.starts_with(&own)) {
            if self.misplaced.insert((*id).to_owned()) {
                tally.wrong_answers.push(format!("the database of {application} has the row {id}"));
            }
        }
        let acknowledged = self.acknowledged.entry(application).or_default();
        let (kept, lost) = take(acknowledged).into_iter().partition(|id| stored.contains(id.as_str()));
        *acknowledged = kept;
        tally.lost_rows.extend(lost);
    }
}

fn parse(log: &str) -> Result<Writes> {
    let mut writes = Writes::new();
    // The last line may be incomplete.
    for line in log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
        match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
            [id, millis, error] => {
                let duration = Duration::from_millis(millis.parse()?);
                let error = (!error.is_empty()).then(|| error.to_owned());
                writes.insert(id.to_owned(), Some(End { duration, error }))
            }
            _ => writes.insert(line.to_owned(), None),
        };
    }
    Ok(writes)
}

/// An id is `WRITER/NUMBER`, and a writer is `APPLICATION:NAME`.
fn writer(id: &str) -> &str {
    id.split_once('/').map_or(id, |(writer, _)| writer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(ledger: &mut Ledger, log: &str, stored: &str) -> Tally {
        let mut tally = Tally::default();
        tally.rows = ledger.note("shop", parse(log).unwrap(), &mut tally);
        ledger.compare("shop", stored, &mut tally);
        tally
    }

    #[test]
    fn a_row_is_lost_if_it_was_acknowledged_and_the_database_lacks_it() {
        let log = "a/1\na/2\na/2 9 \na/1 5000 no such name\na/3\na/3 8 \na/4\na/";
        let tally = count(&mut Ledger::default(), log, "a/2\n");
        assert_eq!(tally.lost_rows, ["a/3"]);
        assert_eq!(tally.failed_writes, ["a/1 no such name", "a/4 has no end"]);
        assert_eq!((tally.rows, tally.longest_write), (4, Duration::from_secs(5)));
    }

    #[test]
    fn a_row_of_another_application_is_wrong_once() {
        let mut ledger = Ledger::default();
        let mut wrong = || count(&mut ledger, "", "shop:a/1\nchat:a/1\n").wrong_answers;
        assert_eq!(wrong(), ["the database of shop has the row chat:a/1"]);
        assert!(wrong().is_empty());
    }

    #[test]
    fn a_row_is_lost_once_in_the_step_after_which_it_is_missing() {
        let mut ledger = Ledger::default();
        assert_eq!(count(&mut ledger, "a/1 900 \na/2 9 \n", "a/2\n").lost_rows, ["a/1"]);
        let tally = count(&mut ledger, "a/1 900 \na/2 9 \na/3 7 \n", "a/3\n");
        assert_eq!(tally.lost_rows, ["a/2"]);
        assert_eq!((tally.rows, tally.longest_write), (1, Duration::from_millis(7)));
    }
}
