//! The ports of a service. Swarm keeps one entry for each published port, whatever its protocol is, and one of all the
//! entries that have none.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::PortRange;

use crate::stack::conversion::Conversion;
use crate::stack::ports::Port;
use overlay_core::services::yaml::Value;

/// The first and the last of some ports.
type Range = (u32, u32);

pub(super) fn last_of_each(path: &str, entries: Vec<Value>, conversion: &mut Conversion<'_>) -> Vec<Value> {
    let mut kept = Vec::new();
    let mut seen = BTreeSet::new();
    let mut taken = BTreeMap::new();
    for entry in entries.into_iter().rev() {
        let written = entry.text().unwrap_or_else(|| Port::of(&entry).with_address());
        let port = Port::parse(&conversion.preview(&written).unwrap_or(written));
        if !seen.insert(port.short()) {
            continue;
        }
        // The conversion deals with what is no range, such as a variable without a value.
        let Some(published) = (if port.is_published() { range(&port.published) } else { Some((0, 0)) })
        else {
            kept.push(entry);
            continue;
        };
        let free = take(&mut taken, published);
        if free == [published] {
            kept.push(entry);
            continue;
        }
        let what =
            format!("when Swarm merged the files, a later entry took the published port of {}", port.short());
        conversion.remark(path, &what);
        kept.extend(free.into_iter().rev().map(|free| part(&port, published, free).with_address().into()));
    }
    kept.reverse();
    kept
}

fn range(text: &str) -> Option<Range> {
    text.parse::<PortRange>().ok().map(|range| (range.first().into(), range.last().into()))
}

/// Adds a range to those that are taken, and returns the parts of it that were free.
fn take(taken: &mut BTreeMap<u32, u32>, (first, last): Range) -> Vec<Range> {
    let overlapping = taken.range(..=last).rev().take_while(|(_, end)| **end >= first);
    let overlapping: Vec<Range> = overlapping.map(|(start, end)| (*start, *end)).collect();
    let mut free = Vec::new();
    let mut lowest = first;
    let mut next = first;
    for (start, end) in overlapping.into_iter().rev() {
        free.extend((next < start).then(|| (next, start - 1)));
        taken.remove(&start);
        lowest = lowest.min(start);
        next = end + 1;
    }
    free.extend((next <= last).then_some((next, last)));
    taken.insert(lowest, (last + 1).max(next) - 1);
    free
}

/// The entry for a part of a published range.
fn part(port: &Port, (start, _): Range, (first, last): Range) -> Port {
    let spell =
        |from: u32| if first == last { from.to_string() } else { format!("{from}-{}", from + last - first) };
    let targets = range(&port.target).filter(|(first, last)| first != last);
    let target = targets.map_or_else(|| port.target.clone(), |(lowest, _)| spell(lowest + first - start));
    Port { published: spell(first), target, ..port.clone() }
}
