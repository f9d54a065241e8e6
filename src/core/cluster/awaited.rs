//! How messages name the nodes that something waits for. They stay short beside hundreds of dead workers.

use overlay_api::text::list;

/// The hint for workers that will not return.
pub const PRUNE: &str = "`overlayctl node prune` removes the workers that are gone for good";

/// What to do about members that are older than the last release.
pub const OLD_MEMBER_HINT: &str = "upgrade them to 0.6.0 first, with the overlayctl and the package of 0.6.0; remove a node that \
    is gone for good with `overlayctl node rm --force NODE`; `overlayctl node ls` shows the versions";

/// The hint of a change that waits for all nodes, also for those that are down.
pub const WAY_ON: &str = "start the nodes that are down; if they are gone for good, remove workers with \
                          `overlayctl node prune`, and a manager with `overlayctl node rm --force NODE`; \
                          the change then continues by itself";

/// The maximum number of names in a list, and of causes in a message.
const MAX_NAMED: usize = 5;

/// Joins the first few host names, and counts the others.
pub fn names(hostnames: &[impl ToString]) -> String {
    list(hostnames, MAX_NAMED)
}

/// As [`names`], for a sentence in the singular.
pub fn each_of(hostnames: &[impl ToString]) -> String {
    format!("{}{}", if hostnames.len() > 1 { "each of " } else { "" }, names(hostnames))
}

/// Groups pairs of a host name and a cause by the cause, and names each group with [`each_of`]. The largest groups come first.
pub fn by_cause<'a>(nodes: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<(String, &'a str)> {
    let mut groups: Vec<(Vec<&str>, &str)> = Vec::new();
    for (hostname, cause) in nodes {
        match groups.iter_mut().find(|(_, shared)| *shared == cause) {
            Some((hostnames, _)) => hostnames.push(hostname),
            None => groups.push((vec![hostname], cause)),
        }
    }
    groups.sort_by_key(|(hostnames, _)| std::cmp::Reverse(hostnames.len()));
    if groups.len() > MAX_NAMED {
        let others = groups.drain(MAX_NAMED - 1..).flat_map(|(hostnames, _)| hostnames).collect();
        groups.push((others, "`overlayctl doctor` looks for the cause"));
    }
    for (hostnames, _) in &mut groups {
        hostnames.sort_unstable();
    }
    groups.into_iter().map(|(hostnames, cause)| (each_of(&hostnames), cause)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_dead_nodes_take_one_line_and_hide_no_other_cause() {
        let dead: Vec<String> = (10..34).map(|number| format!("w{number}")).collect();
        let groups = by_cause(dead.iter().map(|name| (name.as_str(), "down")).chain([("x", "slow")]));
        let all = "each of w10, w11, w12, w13, w14 and 19 more";
        assert_eq!(groups, [(all.to_owned(), "down"), ("x".to_owned(), "slow")]);

        let groups = by_cause(dead.iter().map(|name| (name.as_str(), name.as_str())));
        assert!(groups.len() == 5 && groups[4].0.ends_with("w18 and 15 more"), "{groups:?}");
    }
}
