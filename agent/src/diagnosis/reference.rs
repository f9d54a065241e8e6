//! Makes the pages of findings, metrics and drop reasons in `docs/reference` of their declarations.

use overlay_abi::DropReason;
use overlay_api::Severity;
use overlay_core::diagnosis::doctor::{FindingKind, KindDeclaration, Subject};
use overlayd_cluster::gossip::Counters;

use super::TOO_MANY_CONNECTIONS;
use super::metrics::declared::{BOUNDS, Declaration, METRICS};

#[test]
fn the_reference_is_current() {
    for (name, page) in
        [("findings.md", findings()), ("metrics.md", metrics()), ("drop-reasons.md", drop_reasons())]
    {
        let page =
            format!("<!-- `make reference` writes this file from the declarations in the code. -->\n{page}");
        overlay_reference::check_files("docs/reference", name, &[(name.to_owned(), page)].into());
    }
}

fn findings() -> String {
    let subjects = [
        ("What clients experience", Subject::Harm),
        ("Between nodes", Subject::Path),
        ("A node", Subject::Node),
        ("The managers", Subject::Managers),
        ("A service", Subject::Service),
        ("A container", Subject::Container),
        ("A network", Subject::Network),
    ];
    let all = || FindingKind::ALL.iter().map(|kind| kind.declaration());
    assert!(
        all().all(|kind| subjects.iter().any(|(_, subject)| *subject == kind.subject)),
        "a title is missing"
    );
    let row = |KindDeclaration { code, severity, meaning, mild_if, .. }| {
        let severity = if severity == Severity::Error { "error" } else { "warning" };
        let mild =
            mild_if.map(|condition| format!(" It is only a warning if {condition}.")).unwrap_or_default();
        [format!("`{code}`"), severity.to_owned(), format!("{meaning}{mild}")]
    };
    let sections = subjects.map(|(title, subject)| {
        let rows = all().filter(|kind| kind.subject == subject).map(row);
        format!("## {title}\n\n{}\n", table(["kind", "severity", "meaning"], rows))
    });
    let related = |heading, others: fn(&KindDeclaration) -> &'static [FindingKind]| {
        let row = |kind: KindDeclaration| {
            [format!("`{}`", kind.code), codes(others(&kind).iter().map(|it| it.code()))]
        };
        table(["kind", heading], all().filter(|kind| !others(kind).is_empty()).map(row))
    };
    format!(
        "# Kinds of findings

A *finding* is one fault, with its place, its evidence and a hint. `overlayctl doctor`, `overlayctl status`, the
[metrics](metrics.md) and the dashboard show the same findings. An *error* costs traffic, or keeps the cluster from being
changed. A *warning* costs little or nothing so far.

The kind stands in brackets after a finding's first line, and in the field `kind` of the JSON. Programs may rely on it. Later
versions add kinds. The ports on this page are the defaults.

{}## One finding for each cause

A node with `node_down`, `agent_away` or `agent_frozen` mostly has no finding about its host or its paths: nothing recent is known
of them. Some other faults hide their effects on the same node or path:

{}
What clients experience becomes a part of a finding that can make their connections fail, on their node or the server's. It stands
alone while its cause is unknown.

These findings become a part of a finding that explains them, on their own nodes or on a manager. That finding is then an error:

{}",
        sections.concat(),
        related("hides", |kind| kind.hides),
        related("follows from", |kind| kind.follows_from),
    )
}

pub(super) fn metrics() -> String {
    let row = |Declaration { name, kind, labels, help, details, scope }: &Declaration| {
        let name = format!("`overlay_{name}{}`", if *kind == "Counter" { "_total" } else { "" });
        let meaning = format!("{help}. {details}").trim_end().to_owned();
        [name, kind.to_lowercase(), codes(labels.iter().copied()), (*scope).to_owned(), meaning]
    };
    let bounds = BOUNDS.iter().map(|it| [format!("`{}`", it.kind), it.most.to_string(), it.first.to_owned()]);
    format!(
        "# Metrics

Each agent serves these metrics for Prometheus at `/metrics`, on the address of its setting `dashboard_listen`.

Every series has the label `node`, the host name of the node that reports it. A value that is unknown has no series. A gauge that
says *whether* is 1 or 0.

A metric of the scope *node* is about the reporting node alone, so sums of counters over all nodes count nothing twice. For a metric
of the scope *cluster*, all nodes report the same: combine them with `max`, not with `sum`.

{}
The new connections of each service, for example:

```promql
sum by (service) (rate(overlay_backend_connections_total[5m]))
```

To count flows and open connections, the agent reads its whole flow table. It spends at most 2 % of a core on that, so with millions of
flows these two numbers can be about a minute old.

## The bound

A node has at most 10,000 series, whatever the size of the cluster. A node in a small cluster has about 150. Only so many objects of
each kind get series, and `overlay_omitted_objects` counts the others.

{}",
        table(["metric", "type", "labels", "scope", "meaning"], METRICS.iter().map(row)),
        table(["kind", "most", "which come first"], bounds),
    )
}

fn drop_reasons() -> String {
    let reasons = |mut all: Vec<(&str, &str)>| {
        all.sort_unstable();
        table(
            ["reason", "meaning"],
            all.into_iter().map(|(name, meaning)| [format!("`{name}`"), meaning.to_owned()]),
        )
    };
    let of_packets = DropReason::ALL.iter().map(|it| (it.name(), it.meaning())).chain([TOO_MANY_CONNECTIONS]);
    format!(
        "# Drop reasons

A node counts each packet that it drops under one reason. Many drops are harmless. Only those that a container keeps
causing, and that cost it traffic, become a [finding](findings.md). The names never change, and later versions add reasons.

## Packets of containers and clients

`overlayctl status` shows the counts of a node, and `overlayctl service stats` those of a service on all nodes. The
[metrics](metrics.md) have them under the label `reason`.

{}
## Gossip packets

`overlayctl status` also shows the gossip packets that the agent has rejected since it started.

{}",
        reasons(of_packets.collect()),
        reasons(Counters::default().refused().map(|(name, _, meaning)| (name, meaning)).into()),
    )
}

fn codes<'a>(names: impl Iterator<Item = &'a str>) -> String {
    names.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

fn table<const N: usize>(heading: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: String = rows.map(|cells| format!("| {} |\n", cells.join(" | "))).collect();
    format!("| {} |\n{}|\n{rows}", heading.join(" | "), "|---".repeat(N))
}
