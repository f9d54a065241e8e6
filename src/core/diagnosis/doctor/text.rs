//! The texts of findings: lists of names, and limits.

use overlay_api::{Finding, Place, text};

/// How many names a sentence has, and how many lines the evidence.
const MAX_ITEMS: usize = 5;

/// The longest text of a finding, in characters.
const MAX_LENGTH: usize = 600;

/// Joins names as "a, b and c", or as "a, b, c, d, e and 7 more".
pub(crate) fn list(names: &[impl ToString]) -> String {
    text::list(names, MAX_ITEMS)
}

/// The first few lines, and how many are left out.
pub(super) fn first_lines(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > MAX_ITEMS + 1 {
        let more = lines.split_off(MAX_ITEMS).len();
        lines.push(format!("and {more} more"));
    }
    lines
}

/// Makes all texts single lines of limited length. Other nodes and users have written parts of them.
pub(super) fn printable(finding: Finding) -> Finding {
    let all = |texts: Vec<String>| texts.iter().map(|text| line(text)).collect();
    let Place { nodes, network, service, endpoints } = finding.place;
    let (network, service) = (network.as_deref().map(line), service.as_deref().map(line));
    Finding {
        kind: line(&finding.kind),
        place: Place { nodes: all(nodes), network, service, endpoints: all(endpoints) },
        summary: line(&finding.summary),
        evidence: all(first_lines(finding.evidence)),
        affected: line(&finding.affected),
        hint: line(&finding.hint),
        ..finding
    }
}

fn line(text: &str) -> String {
    text.chars().take(MAX_LENGTH).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
