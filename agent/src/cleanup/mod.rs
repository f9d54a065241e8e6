//! `overlayd cleanup`: removes everything that the agent made on this node, and nothing else.

mod state_dir;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use overlay_api::text::Hinted;
use overlay_core::cluster::model::Attachment;
use overlay_core::config::Config;
use overlay_core::datapath::reconcile::floating::DesiredFloating;
use overlay_core::datapath::reconcile::links::LinkAction;
use overlay_core::datapath::tunnel::Step;
use overlayd_cluster::listen;
use overlayd_cluster::store::{self, Key, Store, StoreError};
use overlayd_kernel::firewall::default_deny;
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::{bpf, docker_dns, firewall, netns, wireguard};

use crate::containers::catalog;
use crate::node::member::Member;
use crate::node::resolv_conf;

const STOP_HINT: &str = "stop it first: `systemctl stop overlayd`, `docker stop overlayd` for a container, or \
    `kubectl delete -f daemonset.yaml`";

/// Removes everything that the agent made: it withdraws this node's endpoints from the other nodes, then removes the
/// pinned data path (which stops it), the devices, and its state unless `keep_state`. It prints the files of others
/// that it leaves. It continues after an error, and reports all errors at the end.
///
/// # Errors
/// The agent is running, or something could not be removed.
pub async fn run(config: &Config, keep_state: bool) -> anyhow::Result<()> {
    if std::os::unix::net::UnixStream::connect(&config.socket).is_ok() {
        return Err(Hinted::new(
            format!("overlayd is running and answers on {}", config.socket.display()),
            STOP_HINT,
        )
        .into());
    }
    // `Store::open` would create the file, and make the directory private.
    let has_state = config.state_dir.join(store::FILE).is_file();
    let store = match has_state.then(|| Store::open(&config.state_dir)).transpose() {
        Ok(store) => store,
        Err(error @ StoreError::Busy { .. }) => return Err(Hinted::new(error.to_string(), STOP_HINT).into()),
        Err(error) => {
            println!(
                "left the DNS settings of network namespaces, and did not tell the other nodes: {error}"
            );
            None
        }
    };
    // Otherwise the other nodes would keep the endpoints for a while, as for a node that restarts.
    if let Some(store) = &store
        && let Err(error) = Member::withdraw(config, store).await
    {
        println!(
            "could not withdraw this node's endpoints, so the other nodes may keep them for a while: {error:#}"
        );
    }
    let mut report = Report::default();
    report.files(
        &format!("the data path pinned in {}", config.bpf_dir.display()),
        bpf::remove(&config.bpf_dir),
    );
    let netlink = Netlink::open()?;
    for device in devices(config, &netlink).await? {
        report.step(&format!("device {device}"), netlink.apply(&LinkAction::Delete(device.clone())).await);
    }
    if let Some(result) = remove_tunnel(config, &netlink).await.transpose() {
        report.step("the peers of the WireGuard in user space", result);
    }
    if let Err(error) = netlink.set_tunnel_routes(config.data_port, None).await {
        report.step("the routes into the tunnel", Err(error));
    }
    if let Err(error) = netlink.set_floating(&DesiredFloating::default(), None).await {
        report.step("the routes of floating IPs", Err(error));
    }
    if let Err(error) = netlink.hold_subnets(&BTreeSet::new(), &BTreeSet::new()).await {
        report.step("the routes of exposed networks", Err(error));
    }
    let interfaces = netlink.interfaces().await?;
    report.step(
        "the rules for endpoints' access to the host",
        firewall::remove(&config.vxlan_device, interfaces.names(), &config.forwarding_path()),
    );
    if let Err(error) = firewall::remove_tunnel(&config.tunnel_device) {
        report.step("the firewall's rules for the tunnel", Err(error));
    }
    if let Some(store) = store {
        report.step("the DNS settings of network namespaces", remove_from_containers(&store).await);
    }
    // The sockets may be in the state directory.
    report.socket(&config.socket, listen::remove_unused_socket(&config.socket));
    if config.standby_path().exists() {
        report.socket(&config.standby_path(), listen::remove_unused_socket(&config.standby_path()));
    }
    report.socket(&config.docker_api_path(), catalog::socket::remove(config, keep_state));
    if !keep_state {
        match state_dir::remove(&config.state_dir).transpose() {
            Some(result) => report.files(&format!("the state in {}", config.state_dir.display()), result),
            None => println!("found no state in {}, and changed nothing there", config.state_dir.display()),
        }
    }
    if report.failed.is_empty() {
        return Ok(());
    }
    Err(Hinted::new(
        format!("could not remove {}", report.failed.join("; ")),
        "fix the causes, then run `overlayd cleanup` again",
    )
    .into())
}

/// Prints the steps that succeed, and collects the others.
#[derive(Default)]
struct Report {
    failed: Vec<String>,
}

impl Report {
    fn step(&mut self, what: &str, result: anyhow::Result<()>) {
        self.files(what, result.map(|()| Vec::new()));
    }

    /// Reports a step that returns whether the socket's path is free.
    fn socket(&mut self, path: &Path, result: io::Result<bool>) {
        match result {
            Ok(false) => println!("left {}: it is not a socket of overlayd", path.display()),
            result => {
                self.step(&format!("the socket {}", path.display()), result.map(drop).map_err(Into::into));
            }
        }
    }

    /// Reports a step that returns the files that it has left.
    fn files(&mut self, what: &str, result: anyhow::Result<Vec<PathBuf>>) {
        match result {
            Ok(left) => {
                println!("removed {what}");
                for path in left {
                    println!("left {}: overlayd has not made it", path.display());
                }
            }
            Err(error) => self.failed.push(format!("{what}: {error:#}")),
        }
    }
}

async fn remove_from_containers(store: &Store) -> anyhow::Result<()> {
    let stored: Option<Vec<Attachment>> = store.get(Key::Attachments)?;
    for attachment in stored.unwrap_or_default() {
        resolv_conf::remove(&attachment.netns.path)?;
        if netns::exists(&attachment.netns) {
            docker_dns::remove(&attachment.netns).await?;
            default_deny::remove(&attachment.netns).await?;
        }
    }
    Ok(())
}

async fn devices(config: &Config, netlink: &Netlink) -> anyhow::Result<Vec<String>> {
    let observed = netlink.observe(config).await?;
    let foreign = observed.links.tunnel.filter(|tunnel| tunnel.in_user_space).map(|tunnel| tunnel.name);
    Ok(observed.ifindexes.into_keys().filter(|name| Some(name) != foreign.as_ref()).collect())
}

/// Empties a tunnel that belongs to a program in user space. Returns `None` if there is none.
async fn remove_tunnel(config: &Config, netlink: &Netlink) -> anyhow::Result<Option<()>> {
    let Some((device, index)) = netlink.interfaces().await?.tunnel(&config.tunnel_device) else {
        return Ok(None);
    };
    let steps: Vec<_> = wireguard::read(&device)?.peers.into_keys().map(Step::RemovePeer).collect();
    wireguard::apply(&device, &steps)?;
    netlink.set_tunnel_address(index, None).await.map(Some)
}
