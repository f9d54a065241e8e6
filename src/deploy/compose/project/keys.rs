//! What becomes of each key of Compose's schema. A key that is not in the table is named in the plan, because a newer Compose
//! may give it a meaning that does not survive the way to several hosts.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::text::list;
use serde_json::Value;

use self::Treatment::{Adapted, Differs, OnHost, Own, Refused, Resolved};
use crate::compose::ComposeError;
use crate::compose::json::{entries, items, text};

/// What becomes of a key. `Resolved`, `Differs` and `Refused` also hold for the keys below it.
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
    /// For these values, it works differently or not at all. The text follows the key's name in the plan.
    Differs(fn(&Value) -> bool, &'static str),
    /// It cannot work if it is set, with the cause and a hint.
    Refused(&'static str, &'static str),
}

/// The keys below a path. `*` stands for any name, and the items of a list have the list's path.
type Section = (&'static [&'static str], &'static [(&'static str, Treatment)]);

const IGNORED: Treatment = Differs(is_set, "is ignored");
const ANY_HOST: Treatment = Differs(is_set, "does not choose the host; deploy.placement.constraints does");
const ONE_MACHINE: Treatment =
    Refused("only Compose on one machine can run it", "run it there with `docker compose up`");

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
        ("endpoint_mode mode placement replicas update_config", Own),
        ("resources restart_policy", OnHost),
        ("labels", Differs(is_set, "is ignored; proxies read the setting labels")),
        ("rollback_config", Differs(is_set, "is ignored: `compose rollback` follows update_config")),
    ]),
    (&["services.*.deploy.placement"], &[
        ("constraints max_replicas_per_node", Own),
        ("preferences", Differs(is_set, "is ignored: containers spread evenly over the hosts")),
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
    (&["services.*.deploy.update_config"], &[
        ("delay monitor order parallelism", Own),
        ("failure_action", Differs(|it| *it != "pause", "is ignored: an update ends at its first failure, and replaced containers stay new")),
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
    (&["services.*.ports"], &[("host_ip mode protocol published target", Own), ("app_protocol name", OnHost)]),
    (&["services.*.post_start", "services.*.pre_stop"], &[("command environment privileged user working_dir", Own)]),
    (&["services.*.pre_start"], &[
        ("command environment image privileged user working_dir", Own),
        ("per_replica", Refused("a hook runs once for the service, as with Compose", "remove it")),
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
    // `ProjectNetwork` names the options that a network of the cluster goes without.
    (&["networks.*"], &[
        ("attachable driver_opts enable_ipv4 enable_ipv6 external internal ipam labels name", Own),
        ("driver", Differs(|it| *it != "bridge" && *it != "overlay", "keeps the network and its services on one host")),
    ]),
    (&["networks.*.ipam"], &[("config driver options", Own)]),
    (&["networks.*.ipam.config"], &[("aux_addresses gateway ip_range subnet", Own)]),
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

/// What the plan says about the keys of a file.
#[derive(Debug, Clone, Default)]
pub(super) struct Remarks {
    /// Each text, with the services that it is about. Those about no service have none.
    texts: BTreeMap<String, BTreeSet<String>>,
}

impl Remarks {
    /// Goes through all keys of Compose's output.
    pub(super) fn read(document: &Value) -> Result<Self, ComposeError> {
        let mut remarks = Self::default();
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
            match treatment(path, key) {
                None if rows(&named).is_some() => self.visit(&named, &keys, value)?,
                Some(OnHost | Own) => self.visit(&below(path, key), &keys, value)?,
                Some(Adapted(how)) if is_set(value) => {
                    self.add(&keys, how);
                    self.visit(&below(path, key), &keys, value)?;
                }
                Some(Differs(applies, how)) if applies(value) => self.add(&keys, how),
                Some(Refused(cause, hint)) if is_set(value) => {
                    let name = keys.get(1).copied().unwrap_or_default();
                    let setting = keys.get(2..).unwrap_or_default().join(".");
                    return Err(ComposeError::new(keys[0], name, &setting, cause, hint));
                }
                // The keys of labels, variables and options are the user's own.
                None if rows(path).is_some()
                    && !key.starts_with("x-")
                    && (is_set(value) || *value == false) =>
                {
                    self.add(&keys, "is unknown to this overlayctl, and may not work as with Compose");
                }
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
