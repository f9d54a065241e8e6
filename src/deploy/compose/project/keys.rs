//! What becomes of each key of Compose's schema, and of each option of Docker's bridges: it is obeyed, harmless to ignore, or refused.
//! A key that is not in the table is refused too, because a newer Compose may give it a meaning that restricts.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::text::list;
use overlay_core::services::manifest::Strictness;
use serde_json::Value;

use self::Treatment::{Adapted, Differs, OnHost, Own, Refused, Resolved};
use super::networks::{is_of_cluster, is_off};
use crate::compose::ComposeError;
use crate::compose::json::{entries, items, text};

/// What becomes of a key. The first four obey it. `Resolved`, `Differs` and `Refused` also hold for the keys below it.
#[derive(Clone, Copy)]
enum Treatment {
    /// Compose uses it on the user's machine, with the whole file.
    Resolved,
    /// Compose gets it with the service, on each of its hosts.
    OnHost,
    /// `overlayctl` reads it, and gives it its meaning for several hosts. The plan tells the result.
    Own,
    /// `overlayctl` reads it, but gives it another meaning than Compose does. The text follows the key's name in the plan.
    Adapted(&'static str),
    /// For these values, it works differently or not at all, which opens nothing. The text follows the key's name in the plan.
    Differs(fn(&Value) -> bool, &'static str),
    /// These values are refused, with the cause and a hint. Others are obeyed, or ask for what happens anyway.
    Refused(fn(&Value) -> bool, &'static str, &'static str),
}

/// The keys below a path. `*` stands for any name, and the items of a list have the list's path.
type Section = (&'static [&'static str], &'static [(&'static str, Treatment)]);

const IGNORED: Treatment = Differs(is_set, "is ignored");
const ANY_HOST: Treatment = Differs(is_set, "does not choose the host; deploy.placement.constraints does");
const ONE_MACHINE: Treatment =
    Refused(is_set, "only Compose on one machine can run it", "run it there with `docker compose up`");
const NO_BRIDGE: Treatment = Differs(is_set, "is ignored: a network of the cluster has no bridge");
const UNKNOWN: Treatment = Refused(
    // Compose prints some keys that the file does not have, with an empty value.
    |it| is_set(it) || *it == false,
    "this overlayctl does not know the setting, and cannot tell whether it restricts anything",
    "correct or remove it, or upgrade overlayctl",
);

#[rustfmt::skip]
const TABLE: &[Section] = &[
    (&[""], &[
        ("version include", Resolved),
        ("name services networks volumes configs secrets", Own),
        // A model has an effect only through a service, which is refused.
        ("models", Resolved),
    ]),
    (&["services.*"], &[
        ("build env_file extends label_file profiles", Resolved),
        ("annotations blkio_config cap_add cap_drop cgroup cgroup_parent command cpu_count cpu_percent cpu_period \
          cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset credential_spec device_cgroup_rules dns dns_opt \
          dns_search domainname entrypoint environment expose external_links group_add healthcheck hostname init isolation \
          labels logging mac_address mem_limit mem_reservation mem_swappiness memswap_limit oom_kill_disable oom_score_adj \
          pids_limit privileged read_only restart runtime security_opt shm_size stdin_open stop_grace_period stop_signal \
          storage_opt sysctls tmpfs tty ulimits user userns_mode uts working_dir", OnHost),
        ("configs container_name depends_on deploy devices image ipc networks pid platform ports post_start pull_policy \
          pull_refresh_after scale secrets volumes volumes_from", Own),
        ("pre_start", Adapted("runs once for each new release, also while old containers serve, and not at a later start")),
        ("pre_stop", Adapted("also runs before a replacement, and the container stops even if it fails")),
        ("attach", Differs(|it| *it == false, "is ignored: `compose logs` shows all services")),
        ("develop", Differs(is_set, "is ignored: there is no `compose watch`")),
        ("extra_hosts", Differs(names_gateway, "leads by host-gateway to the host on which each container runs")),
        ("gpus", ANY_HOST),
        ("links", Differs(is_set, "become aliases, which all containers in the networks of the linked service see, and no others")),
        ("network_mode", Differs(is_of_host, "puts it into a network of its own host, which containers of other hosts are not in")),
        ("use_api_socket", Differs(is_set, "gives it Docker's socket, which shows only the containers of one host")),
        ("models provider", ONE_MACHINE),
    ]),
    (&["services.*.blkio_config"], &[
        ("device_read_bps device_read_iops device_write_bps device_write_iops weight weight_device", OnHost),
    ]),
    (&["services.*.blkio_config.device_read_bps", "services.*.blkio_config.device_read_iops",
       "services.*.blkio_config.device_write_bps", "services.*.blkio_config.device_write_iops",
       "services.*.blkio_config.weight_device"], &[("path rate weight", OnHost)]),
    (&["services.*.configs", "services.*.secrets"], &[("source", Own), ("target uid gid mode", OnHost)]),
    (&["services.*.credential_spec"], &[("config file registry", OnHost)]),
    (&["services.*.depends_on.*"], &[("condition required restart", Own)]),
    (&["services.*.deploy"], &[
        ("endpoint_mode mode placement replicas rollback_config update_config", Own),
        ("resources restart_policy", OnHost),
        // `labels::check_restrictions` refuses those that restrict.
        ("labels", Differs(is_set, "is ignored; proxies read the setting labels")),
    ]),
    (&["services.*.deploy.placement"], &[
        ("constraints max_replicas_per_node preferences", Own),
    ]),
    (&["services.*.deploy.placement.preferences"], &[
        ("spread", Refused(|it| !["node.labels.", "engine.labels."].iter().any(|start| text(it).starts_with(start)),
            "it is no label of a node or of its Docker", "write it as in node.labels.zone")),
    ]),
    (&["services.*.deploy.resources"], &[("limits reservations", OnHost)]),
    (&["services.*.deploy.resources.limits"], &[("cpus memory pids", OnHost)]),
    (&["services.*.deploy.resources.reservations"], &[
        ("cpus memory", OnHost),
        ("devices", ANY_HOST),
        ("generic_resources", IGNORED),
    ]),
    (&["services.*.deploy.restart_policy"], &[
        ("condition max_attempts", OnHost),
        ("delay window", Differs(is_set, "is ignored, as by Compose")),
    ]),
    (&["services.*.deploy.rollback_config"], &[
        ("delay monitor order parallelism", Own),
        ("failure_action", Differs(|it| *it != "pause", "is ignored: a rollback ends at its first failure")),
        ("max_failure_ratio", Differs(|it| *it != 0, "is ignored: a rollback ends at its first failure")),
    ]),
    (&["services.*.deploy.update_config"], &[
        ("delay monitor order parallelism", Own),
        ("failure_action", Differs(|it| *it != "pause" && *it != "rollback", "is ignored: an update ends at its first failure")),
        ("max_failure_ratio", Differs(|it| *it != 0, "is ignored: an update ends at its first failure")),
    ]),
    (&["services.*.devices"], &[("source", Own), ("permissions target", OnHost)]),
    (&["services.*.healthcheck"], &[("disable interval retries start_interval start_period test timeout", OnHost)]),
    (&["services.*.logging"], &[("driver options", OnHost)]),
    (&["services.*.networks.*"], &[
        ("aliases ipv4_address ipv6_address mac_address", Own),
        ("driver_opts gw_priority interface_name priority", OnHost),
        ("link_local_ips", Differs(is_set, "reach no other container in a network of the cluster")),
    ]),
    (&["services.*.ports"], &[
        ("protocol published target", Own),
        ("app_protocol name", OnHost),
        ("host_ip", Refused(|it| *it != "" && !is_address(it), "it is no IP address", "write it as in 127.0.0.1 or ::1")),
        ("mode", Refused(|it| !["", "host", "ingress"].contains(&text(it)), "it is neither host nor ingress", "correct it")),
    ]),
    (&["services.*.post_start", "services.*.pre_stop"], &[("command environment privileged user working_dir", Own)]),
    (&["services.*.pre_start"], &[
        ("command environment image privileged user working_dir", Own),
        ("per_replica", Refused(is_set, "a hook runs once for the service, as with Compose", "remove it")),
    ]),
    (&["services.*.ulimits.*"], &[("hard soft", OnHost)]),
    (&["services.*.volumes"], &[
        ("read_only source target", Own),
        ("bind consistency image tmpfs volume", OnHost),
        ("type", Differs(|it| *it == "image", "image replaces no container if the image changes under its name")),
    ]),
    (&["services.*.volumes.bind"], &[("create_host_path", Own), ("propagation recursive selinux", OnHost)]),
    (&["services.*.volumes.image"], &[("subpath", OnHost)]),
    (&["services.*.volumes.tmpfs"], &[("mode size", OnHost)]),
    (&["services.*.volumes.volume"], &[("labels nocopy subpath", OnHost)]),
    // Compose gets all settings of a network that stays on one host. These rows are for those of the cluster.
    (&["networks.*"], &[
        ("attachable driver driver_opts enable_ipv6 external internal ipam labels name", Own),
        ("enable_ipv4", Refused(is_off, "the network would have IPv4 all the same", "remove it")),
    ]),
    (&["networks.*.driver_opts"], &[
        ("com.docker.network.driver.mtu com.docker.network.container_iface_prefix", Own),
        // The plan refuses it in a cluster that does not encrypt.
        ("encrypted", Own),
        ("com.docker.network.bridge.host_binding_ipv4",
         Refused(|it| !is_address(it), "it is no IP address", "write it as in 127.0.0.1, and check that its variables are set")),
        ("com.docker.network.bridge.name com.docker.network.bridge.default_bridge \
          com.docker.network.bridge.trusted_host_interfaces com.docker.network.driver.overlay.vxlanid_list", NO_BRIDGE),
        ("com.docker.network.enable_ipv6", Differs(is_set, "is ignored; the setting enable_ipv6 decides")),
        ("com.docker.network.enable_ipv4", Refused(|it| !is_on(it), "the network would have IPv4 all the same", "remove it")),
        ("com.docker.network.bridge.enable_icc", Refused(|it| !is_on(it),
            "the containers of the network would reach each other",
            "remove it, and let a policy in x-overlay-policies say who may reach them")),
        ("com.docker.network.bridge.enable_ip_masquerade", Refused(|it| !is_on(it),
            "the containers would reach the outside with their hosts' addresses",
            "remove it; `internal: true` keeps them from the outside")),
        ("com.docker.network.bridge.inhibit_ipv4", Refused(|it| !is_off(it),
            "the containers would reach their hosts",
            "remove it; `internal: true` keeps them from their hosts and from the outside")),
        // Docker accepts `isolated` only for an internal network, and those of the cluster never reach their hosts.
        ("com.docker.network.bridge.gateway_mode_ipv4 com.docker.network.bridge.gateway_mode_ipv6",
         Refused(|it| !["nat", "nat-unprotected", "isolated"].contains(&text(it)),
            "the ports would be open at the hosts' addresses",
            "remove it; `overlayctl network expose` lets other machines reach the containers' own addresses")),
        ("com.docker.network.host_ipv4 com.docker.network.host_ipv6", Refused(is_set,
            "the containers would leave from another address",
            "remove it; the label overlay.egress gives containers an egress IP")),
    ]),
    (&["networks.*.ipam"], &[
        ("config", Own),
        ("driver", Refused(|it| !["", "default"].contains(&text(it)), "the cluster assigns the addresses itself", "remove it")),
        ("options", Refused(is_set, "the cluster assigns the addresses itself", "remove them")),
    ]),
    (&["networks.*.ipam.config"], &[
        ("gateway subnet", Own),
        ("aux_addresses ip_range", Refused(is_set,
            "a container could get any address of the subnet",
            "remove it, and choose a subnet that has only addresses which containers may get")),
    ]),
    (&["volumes.*"], &[
        ("external name", Own),
        ("driver labels", OnHost),
        ("driver_opts", Differs(is_bind, "name a path of the host, to which nothing is copied")),
    ]),
    // `ComposeService` refuses an `external` one that a container uses.
    (&["configs.*"], &[("external file", Own), ("content environment labels name template_driver", OnHost)]),
    (&["secrets.*"], &[
        ("external file", Own),
        ("driver driver_opts environment labels name template_driver", OnHost),
    ]),
    (&["networks.*.external", "volumes.*.external", "configs.*.external", "secrets.*.external"], &[("name", Resolved)]),
];

/// Whether a key has a value. Compose prints some keys that the file does not have, with an empty one.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
        _ => true,
    }
}

/// Whether Docker reads an option as true.
fn is_on(value: &Value) -> bool {
    ["1", "t", "true"].contains(&text(value).to_ascii_lowercase().as_str())
}

fn is_address(value: &Value) -> bool {
    text(value).parse::<std::net::IpAddr>().is_ok()
}

fn names_gateway(hosts: &Value) -> bool {
    items(hosts).iter().any(|host| text(host).ends_with("host-gateway"))
}

fn is_of_host(mode: &Value) -> bool {
    *mode == "host" || *mode == "bridge"
}

fn is_bind(options: &Value) -> bool {
    text(&options["o"]).split(',').any(|option| option == "bind" || option == "rbind")
}

fn rows(path: &str) -> Option<&'static [(&'static str, Treatment)]> {
    TABLE.iter().find(|(paths, _)| paths.contains(&path)).map(|(_, rows)| *rows)
}

fn treatment(path: &str, key: &str) -> Option<Treatment> {
    rows(path)?.iter().find(|(keys, _)| keys.split(' ').any(|it| it == key)).map(|(_, treatment)| *treatment)
}

fn below(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// Whether it is decided what becomes of a key of Compose's schema, such as `services.*.deploy.mode`.
pub fn is_classified(key: &str) -> bool {
    let mut path = String::new();
    for part in key.split('.') {
        match treatment(&path, part) {
            Some(Resolved | Differs(..) | Refused(..)) => return true,
            None if part != "*" => return false,
            _ => path = below(&path, part),
        }
    }
    true
}

/// The keys that are obeyed, each with its path.
#[cfg(test)]
pub(crate) fn obeyed_keys() -> impl Iterator<Item = String> {
    let rows = TABLE
        .iter()
        .flat_map(|(paths, rows)| paths.iter().flat_map(move |path| rows.iter().map(move |row| (path, row))));
    let obeyed = rows.filter(|(_, (_, treatment))| matches!(treatment, OnHost | Own | Adapted(_)));
    obeyed.flat_map(|(path, (keys, _))| keys.split_whitespace().map(|key| below(path, key)))
}

/// Returns the cause and the hint if a key below a path of the table is refused with this value.
pub(crate) fn refusal(path: &str, key: &str, value: &Value) -> Option<(&'static str, &'static str)> {
    // The keys of labels, variables and options are the user's own.
    let is_own = key.starts_with("x-") || rows(path).is_none();
    match treatment(path, key).or((!is_own).then_some(UNKNOWN))? {
        Refused(applies, cause, hint) if applies(value) => Some((cause, hint)),
        _ => None,
    }
}

/// Says how a key below a path of the table works differently with this value, if it does.
pub(crate) fn difference(path: &str, key: &str, value: &Value) -> Option<&'static str> {
    match treatment(path, key)? {
        Differs(applies, how) if applies(value) => Some(how),
        _ => None,
    }
}

/// What the plan says about the keys of a file.
#[derive(Debug, Clone, Default)]
pub(super) struct Remarks {
    /// Each text, with the services that it is about. Those about no service have none.
    texts: BTreeMap<String, BTreeSet<String>>,
    /// Whether keys are refused. Those of a release that has run are not, so that a rollback can bring it back.
    is_strict: bool,
}

impl Remarks {
    /// Goes through all keys of Compose's output.
    pub(super) fn read(document: &Value, strictness: Strictness) -> Result<Self, ComposeError> {
        let mut remarks = Self { is_strict: strictness == Strictness::Strict, ..Self::default() };
        remarks.visit("", &[], document).map(|()| remarks)
    }

    /// Checks a value and the keys below it. `path` is the one in the table, and `keys` the one in the file.
    fn visit(&mut self, path: &str, keys: &[&str], value: &Value) -> Result<(), ComposeError> {
        if let Some(list) = value.as_array() {
            return list.iter().try_for_each(|item| self.visit(path, keys, item));
        }
        let named = below(path, "*");
        for (key, value) in entries(value) {
            let keys = [keys, &[key.as_str()][..]].concat();
            if let Some((cause, hint)) = refusal(path, key, value).filter(|_| self.is_strict) {
                let name = keys.get(1).copied().unwrap_or_default();
                let setting = keys.get(2..).unwrap_or_default().join(".");
                return Err(ComposeError::new(keys[0], name, &setting, cause, hint));
            }
            match treatment(path, key) {
                None if path == "networks" && !is_of_cluster(value) => {
                    let keys = [&keys[..], &["driver"]].concat();
                    self.add(&keys, "keeps the network and its services on one host");
                }
                None if rows(&named).is_some() => self.visit(&named, &keys, value)?,
                Some(OnHost | Own) => self.visit(&below(path, key), &keys, value)?,
                Some(Adapted(how)) if is_set(value) => {
                    self.add(&keys, how);
                    self.visit(&below(path, key), &keys, value)?;
                }
                Some(Differs(applies, how)) if applies(value) => self.add(&keys, how),
                _ => {}
            }
        }
        Ok(())
    }

    fn add(&mut self, keys: &[&str], how: &str) {
        let (service, keys) = match keys {
            ["services", service, rest @ ..] => (Some((*service).to_owned()), rest),
            _ => (None, keys),
        };
        self.texts.entry(format!("{} {how}", keys.join("."))).or_default().extend(service);
    }

    /// The texts that concern these services, or the whole project.
    pub(super) fn about(&self, services: &BTreeSet<String>) -> Vec<String> {
        let line = |(text, concerned): (&String, &BTreeSet<String>)| {
            let names = Vec::from_iter(concerned.intersection(services));
            match (concerned.is_empty(), names.is_empty()) {
                (true, _) => Some(text.clone()),
                (false, true) => None,
                (false, false) => Some(format!("{}: {text}", list(&names, usize::MAX))),
            }
        };
        self.texts.iter().filter_map(line).collect()
    }
}
