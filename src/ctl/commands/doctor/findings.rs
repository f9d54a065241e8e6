//! The output of `doctor`, and the findings in `status`.

use std::collections::BTreeMap;

use overlay_api::model::Seconds;
use overlay_api::text::list;
use overlay_api::{Diagnosis, Finding, Severity};

use crate::output;

/// `doctor`: first the verdict, then each finding with its evidence and its cure.
pub(crate) fn diagnosis(diagnosis: &Diagnosis) -> String {
    let Diagnosis { findings, examined, unexamined, repaired } = diagnosis;
    let mut parts = vec![verdict(diagnosis)];
    if !repaired.is_empty() {
        parts.push(output::list("Repaired", repaired));
    }
    parts.extend(findings.iter().map(details));
    if !unexamined.is_empty() {
        let mut by_cause = BTreeMap::<_, Vec<_>>::new();
        unexamined.iter().for_each(|node| by_cause.entry(&node.cause).or_default().push(&node.hostname));
        let mut lines =
            Vec::from_iter(by_cause.iter().map(|(cause, nodes)| format!("{}: {cause}", list(nodes, 10))));
        if *examined > 0 {
            lines.push(format!(
                "For {} of {} nodes, only what they have announced before counts.",
                unexamined.len(),
                unexamined.len() + examined
            ));
        }
        parts.push(output::list("Unknown, because they could not be examined", &lines));
        if findings.is_empty() {
            parts.push(
                "hint: run `overlayctl doctor` there; a host that answers late may lack memory or CPU\n"
                    .to_owned(),
            );
        }
    }
    parts.join("\n")
}

/// The findings below a title, as `doctor` shows them. It is empty without findings.
pub(crate) fn section(findings: &[Finding]) -> String {
    if findings.is_empty() {
        return String::new();
    }
    format!("\nFindings in the cluster:\n\n{}", Vec::from_iter(findings.iter().map(details)).join("\n"))
}

fn verdict(Diagnosis { findings, examined, unexamined, .. }: &Diagnosis) -> String {
    let counted = |count: usize, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
    let found = [Severity::Error, Severity::Warning].into_iter().filter_map(|severity| {
        let count = findings.iter().filter(|finding| finding.severity == severity).count();
        (count > 0).then(|| counted(count, word(severity)))
    });
    let verdict = match found.collect::<Vec<_>>().join(" and ") {
        found if !found.is_empty() => format!("Found {found}"),
        _ if unexamined.is_empty() => "No faults found".to_owned(),
        _ => "The state of the cluster is unknown, because not all nodes have answered".to_owned(),
    };
    format!("{verdict} ({} examined).\n", counted(*examined, "node"))
}

fn details(finding: &Finding) -> String {
    let since = finding
        .seconds
        .map_or_else(|| "unknown".to_owned(), |seconds| format!("{} ago or earlier", Seconds(seconds)));
    let evidence = finding
        .evidence
        .iter()
        .enumerate()
        .map(|(number, line)| (if number == 0 { "seen:" } else { "" }, line));
    let lines =
        evidence.chain([("since:", &since), ("affects:", &finding.affected), ("hint:", &finding.hint)]);
    let lines: String = lines.map(|(label, text)| format!("  {label:<9}{text}\n")).collect();
    format!("{}: {} [{}]\n{lines}", word(finding.severity), finding.summary, finding.kind)
}

const fn word(severity: Severity) -> &'static str {
    match severity {
        Severity::Warning => "warning",
        Severity::Error => "error",
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::UnconfirmedNode;

    use super::*;

    #[test]
    fn a_cluster_with_an_unexamined_node_is_not_called_faultless() {
        let unexamined = vec![UnconfirmedNode { hostname: "n3".into(), cause: "no answer".into() }];
        let text = diagnosis(&Diagnosis { examined: 2, unexamined, ..Diagnosis::default() });
        assert!(
            !text.contains("No faults") && text.contains("n3: no answer") && text.contains("hint:"),
            "{text}"
        );
    }
}
