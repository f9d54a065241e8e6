//! The names by which the setting `log` selects parts of the agent. A log line carries the path of its module, which changes
//! when the source moves. The names here do not.

/// Each name, and the path of its module.
pub const LOG_TARGETS: &[(&str, &str)] = &[
    ("overlayd::attachments", "overlayd::node::attachments"),
    ("overlayd::cluster_api", "overlayd_cluster::peers"),
    ("overlayd::docker", "overlayd_docker"),
    ("overlayd::docker_api", "overlayd::containers::catalog"),
    ("overlayd::doctor", "overlayd::diagnosis::doctor"),
    ("overlayd::encryption", "overlayd::datapath::encryption"),
    ("overlayd::eventloop::endpoints", "overlayd::containers::local::planning"),
    ("overlayd::eventloop::pass", "overlayd::datapath::connectivity"),
    ("overlayd::eventloop::proposals", "overlayd::containers::local::proposals"),
    ("overlayd::eventloop::quarantine", "overlayd::containers::local::quarantine"),
    ("overlayd::events", "overlayd::datapath::events"),
    ("overlayd::flow_growth", "overlayd::eventloop::flow_growth"),
    ("overlayd::gateway", "overlayd::containers::gateway"),
    ("overlayd::gossip", "overlayd_cluster::gossip"),
    ("overlayd::intent_follower", "overlayd_cluster::follower"),
    ("overlayd::intent_follower::follower", "overlayd_cluster::follower::task"),
    ("overlayd::kernel", "overlayd_kernel"),
    ("overlayd::kernel::watchdog", "overlayd_kernel::process::watchdog"),
    ("overlayd::limits", "overlayd_cluster::limits"),
    ("overlayd::listen", "overlayd_cluster::listen"),
    ("overlayd::localapi::capture", "overlayd::localapi::diagnosis::capture"),
    ("overlayd::localapi::dashboard", "overlayd::diagnosis::dashboard::sources"),
    ("overlayd::localapi::declared", "overlayd::localapi::containers::declared"),
    ("overlayd::localapi::first_join", "overlayd::localapi::cluster::first_join"),
    ("overlayd::localapi::flows", "overlayd::localapi::diagnosis::flows"),
    ("overlayd::localapi::managers", "overlayd::localapi::cluster::managers"),
    ("overlayd::managers", "overlayd_cluster::managers"),
    ("overlayd::member", "overlayd::node::member"),
    ("overlayd::reachability", "overlayd::datapath::reachability"),
    ("overlayd::reconciler", "overlayd::datapath::reconciler"),
    ("overlayd::resolv_conf", "overlayd::node::resolv_conf"),
    ("overlayd::store", "overlayd_cluster::store"),
    ("overlayd::trace", "overlayd::diagnosis::trace"),
];

/// Returns the directives that select by path what `directive` selects by name. A target stands for all that start with it.
pub(super) fn by_path(directive: &str) -> impl Iterator<Item = String> {
    let (target, rest) = directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
    LOG_TARGETS.iter().filter_map(move |(name, path)| match target.strip_prefix(name) {
        Some(below) if below.starts_with("::") => Some(format!("{path}{below}{rest}")),
        _ => (name.starts_with(target) && !path.starts_with(target)).then(|| format!("{path}{rest}")),
    })
}
