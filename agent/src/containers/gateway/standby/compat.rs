//! An agent of version 0.1.0 knows no standby. So that an upgrade from it stalls no look-up, the standby helps itself: to the
//! agent's descriptor of the device, and to the names in its local API.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_api::model::{CONTAINER_LABEL, DefaultRoute};
use overlay_api::{EndpointRow, routes};
use overlay_core::cluster::facts::{NodeFact, Report, View};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Attachment;
use overlay_core::cluster::shared::SharedMap;
use overlay_core::config::Config;
use overlay_core::containers::names::{DockerContainers, Knowledge};
use overlayd_docker::{Agent, Inspection};
use overlayd_kernel::netns;
use overlayd_kernel::tap::Tap;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

/// How long the agent may take for its answers, or to become ready.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The agent's process, if the local API answers and the standby's socket does not.
pub(super) async fn find(config: &Config) -> Option<Pid> {
    let api = UnixStream::connect(&config.socket).await.ok()?;
    UnixStream::connect(config.standby_path()).await.err()?;
    Pid::from_raw(api.peer_cred().ok()?.pid()?)
}

/// Waits until the agent knows all names, or has had its time for that.
pub(super) async fn wait_until_ready(config: &Config) {
    let agent = Agent::new(&config.socket);
    let ready = async {
        while agent.call(routes::STATUS.request()).await.is_ok_and(|status| !status.ready) {
            sleep(POLL_INTERVAL).await;
        }
    };
    drop(timeout(TIMEOUT, ready).await);
}

/// Makes the agent try the device again, which it does whenever it publishes its state.
pub(super) async fn nudge(config: &Config) {
    drop(timeout(TIMEOUT, Agent::new(&config.socket).call(routes::STATUS.request())).await);
}

/// Copies the agent's descriptor of the device, and reads its names.
pub(super) async fn borrow(config: &Config, agent: Pid) -> Result<(Tap, Knowledge)> {
    let names = timeout(TIMEOUT, names(&Agent::new(&config.socket))).await??;
    let is_device = |info: &fs::DirEntry| {
        let text = fs::read_to_string(info.path()).unwrap_or_default();
        text.lines().any(|line| line.strip_prefix("iff:\t") == Some(&config.gateway_device))
    };
    let info = fs::read_dir(format!("/proc/{}/fdinfo", agent.as_raw_pid()))?.flatten().find(is_device);
    let number = info.context("it does not have the device")?.file_name().to_string_lossy().parse()?;
    let descriptor = pidfd_getfd(pidfd_open(agent, PidfdFlags::empty())?, number, PidfdGetfdFlags::empty())?;
    Ok((Tap::shared(descriptor)?, names))
}

async fn names(agent: &Agent) -> Result<Knowledge> {
    let status = agent.call(routes::STATUS.request()).await?;
    let (me, underlay) = status.node.zip(status.underlay).context("it is in no cluster")?;
    let networks = agent.call(routes::LIST_NETWORKS.request()).await?;
    let services = agent.call(routes::LIST_SERVICES.request()).await?;
    let intent = Intent {
        networks: networks.into_iter().map(|it| (it.id, it)).collect(),
        services: services.into_iter().map(|it| (it.service.id, it.service)).collect(),
        ..Intent::default()
    };
    let mut view = View::default();
    let mut attachments = SharedMap::default();
    let mut docker = DockerContainers::new();
    for EndpointRow { endpoint, node, local, .. } in agent.call(routes::LIST_ENDPOINTS.request()).await? {
        let Some(local) = local else {
            let facts = view.node_view_mut(node);
            let vtep = underlay.vtep;
            let report = Report::default();
            facts.fact = Some(NodeFact {
                vtep,
                underlay_mtu: 0,
                version: String::new(),
                unreached: Default::default(),
                lossy: Default::default(),
                shuts_down: false,
                direct_routing: false,
                private: Vec::new(),
                ejected: Default::default(),
                troubles: Default::default(),
                advertisements: [].into(),
                groups: Default::default(),
                spares: Default::default(),
                report,
                bans: Vec::new(),
                host: [].into(),
            });
            facts.endpoints.insert(endpoint.id, endpoint);
            continue;
        };
        let Some(netns) = netns::find(local.netns.as_ref()) else { continue };
        if let Some(id) = endpoint.labels.get(CONTAINER_LABEL)
            && let Ok(Inspection::Running(container)) = overlayd_docker::inspect(id).await
        {
            docker.insert(id.clone(), container.names);
        }
        let ifname = local.ifname;
        let ports = local.ports;
        let default_route = DefaultRoute::default();
        attachments.insert(
            endpoint.id,
            Attachment { endpoint, netns, ifname, ports, awaits_handover: false, default_route },
        );
    }
    Ok(Knowledge {
        me,
        host: underlay.vtep,
        intent: Arc::new(intent),
        view: Arc::new(view),
        lacks_facts: false,
        attachments: Arc::new(attachments),
        docker: Arc::new(docker),
        round_trips: Arc::default(),
    })
}
