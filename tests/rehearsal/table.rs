//! The table of results, in Markdown.

use std::time::Duration;

use crate::tally::Tally;

pub(crate) struct Row {
    pub(crate) step: &'static str,
    pub(crate) tally: Tally,
    /// Why the step has failed, if it has.
    pub(crate) faults: Vec<String>,
}

type Column = (&'static str, fn(&Row) -> String);

const COLUMNS: &[Column] = &[
    ("step", |row| row.step.to_owned()),
    ("time", |row| format!("{} s", row.tally.duration.as_secs())),
    ("rate", |row| format!("{}/s", row.tally.rate())),
    ("requests", |row| row.tally.requests.to_string()),
    ("failed", |row| row.tally.failed_requests.len().to_string()),
    ("cut", |row| row.tally.cut_requests.len().to_string()),
    ("longest wait", |row| format!("{} ms", row.tally.longest_wait.as_millis())),
    ("at a stop", |row| format!("{} ms", row.tally.longest_wait_at_stop.as_millis())),
    ("outage", |row| if_measured(row.tally.outage)),
    ("UDP", |row| row.tally.datagrams.to_string()),
    ("unanswered", |row| row.tally.unanswered_datagrams.len().to_string()),
    ("broken", |row| row.tally.broken_connections.len().to_string()),
    ("ended", |row| row.tally.ended_connections.len().to_string()),
    ("rows", |row| row.tally.rows.to_string()),
    ("posts", |row| row.tally.posts.to_string()),
    ("unwritten", |row| row.tally.failed_writes.len().to_string()),
    ("lost", |row| row.tally.lost_rows.len().to_string()),
    ("longest write", |row| format!("{} ms", row.tally.longest_write.as_millis())),
    ("pause", |row| if_measured(row.tally.pause)),
    ("wrong", |row| row.tally.wrong_answers.len().to_string()),
    ("result", |row| if row.faults.is_empty() { "ok" } else { "FAILED" }.to_owned()),
];

/// The table, and below it the faults.
pub(crate) fn render(rows: &[Row]) -> String {
    let mut lines = vec!["|".to_owned(); rows.len() + 2];
    for (heading, cell) in COLUMNS {
        let cells: Vec<_> = rows.iter().map(cell).collect();
        let width = cells.iter().map(String::len).fold(heading.len(), usize::max);
        let column = [(*heading).to_owned(), "-".repeat(width)].into_iter().chain(cells);
        for (line, cell) in lines.iter_mut().zip(column) {
            line.push_str(&format!(" {cell:width$} |"));
        }
    }
    lines.push(String::new());
    lines.extend(rows.iter().flat_map(|row| row.faults.iter().map(|fault| format!("{}: {fault}", row.step))));
    lines.join("\n")
}

fn if_measured(time: Option<Duration>) -> String {
    time.map_or("-".to_owned(), |time| format!("{} ms", time.as_millis()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_figure_stands_below_its_heading() {
        let tally = Tally {
            duration: Duration::from_secs(10),
            rounds: 600,
            requests: 1800,
            failed_requests: vec![String::new(); 3],
            longest_wait: Duration::from_millis(40),
            cut_requests: vec![String::new(); 4],
            longest_wait_at_stop: Duration::from_millis(1010),
            outage: Some(Duration::from_millis(800)),
            datagrams: 450,
            unanswered_datagrams: vec![String::new(); 5],
            wrong_answers: vec![String::new(); 7],
            ended_connections: vec![String::new(); 6],
            broken_connections: vec![String::new(); 2],
            rows: 150,
            posts: 100,
            failed_writes: vec![String::new(); 8],
            lost_rows: vec![String::new()],
            longest_write: Duration::from_millis(70),
            pause: Some(Duration::from_millis(120)),
        };
        assert_eq!(
            render(&[Row { step: "backup", tally, faults: vec!["too much".into()] }]),
            "\
| step   | time | rate | requests | failed | cut | longest wait | at a stop | outage | UDP | unanswered | broken | ended | rows | posts | unwritten | lost | longest write | pause  | wrong | result |
| ------ | ---- | ---- | -------- | ------ | --- | ------------ | --------- | ------ | --- | ---------- | ------ | ----- | ---- | ----- | --------- | ---- | ------------- | ------ | ----- | ------ |
| backup | 10 s | 60/s | 1800     | 3      | 4   | 40 ms        | 1010 ms   | 800 ms | 450 | 5          | 2      | 6     | 150  | 100   | 8         | 1    | 70 ms         | 120 ms | 7     | FAILED |

backup: too much"
        );
    }
}
