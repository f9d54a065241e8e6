//! Runs one agent from start to end: the preflight checks, the state of an earlier run, the event loop, the local API,
//! and SIGTERM.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use overlay_core::config::Config;
use overlayd_cluster::store::{Key, Store};
use overlayd_cluster::{listen, version};
use overlayd_kernel::bpf::{self, DataPath};
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::preflight;
use overlayd_kernel::process::{heap, tasks};
use rustix::process::setpriority_process;
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::info;

use crate::answers;
use crate::bans::Bans;
use crate::containers::deployments::ProjectLocks;
use crate::containers::gateway::{Gateway, Journal, Live, Renewal, standby};
use crate::containers::{attached, catalog, health_check, neighbours, outdated};
use crate::datapath::connections::Connections;
use crate::datapath::encryption::{self, Readiness};
use crate::datapath::events::{self, Events};
use crate::datapath::reachability::Monitor;
use crate::datapath::reconciler::Reconciler;
use crate::diagnosis::dashboard::Meter;
use crate::diagnosis::doctor::{self, Examiner};
use crate::eventloop::{self, EventLoop, flow_growth};
use crate::localapi::LocalApi;
use crate::node::attachments::Attachments;
use crate::node::member::Member;
use crate::policies::recorder::{self, Ledger, Recorder};
use crate::requests::Request;
use crate::spares;

/// The capacity of the event loop's request queue.
const REQUEST_QUEUE_SIZE: usize = 64;

/// The agent waits this long for running requests when it stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The nice value of the agent's threads.
const NICE: i32 = -10;

/// Raises the scheduling priority of the calling thread and of the threads that it starts. On a machine that its
/// containers keep busy, the agent could otherwise get no CPU time for seconds, and the other nodes would take it for
/// dead.
///
/// # Errors
/// The process lacks `CAP_SYS_NICE`.
pub fn raise_priority() -> io::Result<()> {
    // `None` is process 0, which Linux takes as the calling thread (setpriority(2)).
    Ok(setpriority_process(None, NICE)?)
}

/// Runs the agent until SIGTERM or SIGINT. The data path stays in place.
///
/// # Errors
/// Returns the error that keeps the agent from starting. The agent retries everything that fails later, and shows it in
/// `status`.
pub async fn run(config: Config) -> anyhow::Result<()> {
    preflight_checks(&config).await?;
    raise_file_limit()?;
    let store = Store::open(&config.state_dir)?;
    // Checks wait at the open port until they are served, so that a restart of the agent refuses few.
    let health_checks = listen::of_setting("health_listen", config.health_listen, "answer health checks")?;
    let dashboard = listen::of_setting("dashboard_listen", config.dashboard_listen, "serve the dashboard")?;
    bpf::ensure_bpffs(&config.bpf_dir)?;
    let flow_table_sizes = bpf::flow_table_sizes(config.max_flows)?;
    let flows = bpf::set_aside_other_size(&config.bpf_dir, &flow_table_sizes)?;
    let mut data_path = DataPath::open(&config.bpf_dir, flows).context("cannot open the data path")?;
    data_path.use_cache(config.packet_cache);
    let observer = data_path.observer();
    let connections = Connections::new(Arc::clone(&observer));
    let packet_events = Events::new(data_path.packet_events()?);
    let is_running = !data_path.links()?.is_empty();
    let mark = guard_mark(&store)?;
    // The handlers of other nodes' requests read the state, and the membership needs them before the event loop exists.
    let (publisher, state) = watch::channel(Arc::default());
    let (examine, questions) = doctor::channel();
    let meter = Arc::new(Meter::new(Arc::clone(&connections), config.idle));
    let ledger = Ledger::default();
    let named = Arc::new(data_path.named_addresses()?);
    let (requests, queue) = mpsc::channel(REQUEST_QUEUE_SIZE);
    let answers = answers::all(answers::Context {
        state: state.clone(),
        requests: requests.clone(),
        store: store.clone(),
        events: Arc::clone(&packet_events),
        connections: Arc::clone(&connections),
        meter: Arc::clone(&meter),
        examine: Arc::clone(&examine),
        ledger: ledger.clone(),
        named: Arc::clone(&named),
        readiness: Readiness::new(&config, state.clone(), data_path.echo_client()?, mark),
        locks: ProjectLocks::new(),
    });
    let load = async {
        tokio::task::spawn_blocking(|| data_path.load_needed()).await?.context("cannot load the data path")
    };
    let start_member =
        async { anyhow::Ok(Member::start(&config, &store, Vec::new(), answers.clone()).await?) };
    // While the programs of an earlier run still work, the membership starts at the same time as the kernel verifies
    // the new programs, so that the other nodes do not take this one for dead. After a boot, the programs are loaded
    // first, because no traffic may be sent to this node before.
    let (data_path, member) =
        if is_running { tokio::try_join!(load, start_member)? } else { (load.await?, start_member.await?) };
    let netlink = Netlink::open()?;
    let veths = netlink.observe(&config).await?.links.veths;
    let attachments = Attachments::load(store.clone(), |attachment| {
        veths.contains_key(&attachment.host_ifname(&config.veth_prefix))
    })?;
    let monitor = Monitor::start(data_path.echo_client()?, mark, config.data_port);
    let probes = data_path.echo_client()?;
    let recorder = Recorder::new(
        ledger.clone(),
        Arc::clone(&packet_events),
        recorder::Source {
            openings: data_path.openings()?,
            named: Arc::clone(&named),
            observer: Arc::clone(connections.observer()),
            idle: config.idle,
        },
        store.clone(),
    );
    let mut next_hops = data_path.next_hops()?;
    let kernel_events = Netlink::monitor(move || next_hops.expire())?;
    let bans = Bans::load(store.clone(), &member.as_ref().map(Member::intent).unwrap_or_default())?;
    bans.start(&state);
    let reconciler = Reconciler::new(config.clone(), netlink, data_path, mark, bans.clone());

    let standby_port = standby::Port::open(&config);
    let api = LocalApi::bind(&config, examine, dashboard)?;
    let events = EventLoop::new(eventloop::Parts {
        config: config.clone(),
        store: store.clone(),
        reconciler,
        monitor,
        member,
        attachments,
        answers,
        state: publisher,
    });
    let examiner = Examiner::new(
        &config,
        store.clone(),
        state.clone(),
        requests.clone(),
        (Arc::clone(&connections), Arc::clone(&packet_events)),
        probes,
        mark,
    );
    tasks::spawn("examiner", examiner.run(questions));
    tasks::spawn("sweeper", crate::datapath::sweeper::keep_sweeping(Arc::clone(&observer), state.clone()));
    // Both run at each full second. Two tasks would wake two threads.
    tasks::spawn(
        "connections",
        futures_util::future::join(
            Arc::clone(&connections).follow(state.clone(), requests.clone()),
            flow_growth::watch(observer, *flow_table_sizes.end(), config.idle, requests.clone()),
        ),
    );
    tasks::spawn("quarantine", crate::policies::quarantine::keep_reviewing(state.clone()));
    encryption::start(&config, &store, state.clone());
    events::start(&packet_events, state.clone());
    let containers = neighbours::watch(state.clone());
    let (stop, stopped) = watch::channel(false);
    let stop_requested = || {
        let mut stopped = stopped.clone();
        async move { drop(stopped.wait_for(|stop| *stop).await) }
    };
    let journal = Journal::start(ledger, config.resolv_conf.clone());
    let live =
        Live { state: state.clone(), docker: containers, events: Arc::clone(&packet_events), journal, named };
    let renewal = tasks::spawn(
        "names in policies",
        Renewal::new(events.name_link(), &live, config.resolv_conf.clone()).run(),
    );
    let gateway = Gateway::new(&config, standby_port.clone(), requests.clone(), live)?;
    let recorder = tasks::spawn("recorder", recorder.run(state.clone(), stop_requested()));
    let gateway = tasks::spawn("gateway", gateway.run(events.group_reports(), stop_requested()));
    tasks::spawn("attached containers", attached::follow(requests.clone(), state.clone()));
    let restricted = overlayd_docker::Restricted(requests.clone(), Request::Restricted);
    tasks::spawn("lists of clients", overlayd_docker::follow(restricted));
    tasks::spawn("outdated containers", outdated::stop_superseded(state.clone()));
    tasks::spawn("spares", spares::Keeper::new(&config, state.clone(), requests.clone()).run());
    tasks::spawn("Docker monitor", spares::docker::monitor(requests.clone(), state.clone()));
    tasks::spawn("exit codes", spares::docker::report_exits(requests.clone(), state.clone()));
    catalog::start(&config, state.clone());
    if let Some(listener) = health_checks {
        tasks::spawn("health checks", health_check::serve(listener, state.clone()));
    }
    tasks::spawn("heap", heap::keep_trimmed());
    info!(version = version::current(), socket = %config.socket.display(), "started");

    // Without systemd, nobody waits for it.
    sd_notify::notify(&[NotifyState::Ready])?;

    let (end, ended) = oneshot::channel();
    let events = tasks::spawn("event loop", events.run(queue, kernel_events, ended));
    let mut api = tasks::spawn(
        "local API",
        api.serve(
            Arc::new(config),
            store,
            state,
            requests,
            (connections, Arc::clone(&packet_events), meter, bans),
            stop_requested(),
        ),
    );
    tasks::supervise(wait_for_signal()).await?;
    info!("stopping; the data path stays");
    stop.send_replace(true);
    packet_events.close();
    match tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut api).await {
        Ok(served) => served.context("the local API panicked")??,
        Err(_) => api.abort(),
    }
    // The event loop ends last, because it answers the running requests.
    drop(end);
    events.await.context("the event loop panicked")?;
    gateway.await.context("the gateway panicked")?;
    recorder.await.context("the recorder of connections panicked")?;
    // A task that returns from `block_in_place` after the end of the runtime would panic at its next timer.
    renewal.abort();
    drop(renewal.await);
    Ok(())
}

/// Prints each problem that keeps the agent from starting, and returns the last one as the error.
async fn preflight_checks(config: &Config) -> anyhow::Result<()> {
    let mut problems = preflight::check(config).await;
    let Some(last) = problems.pop() else { return Ok(()) };
    for problem in problems {
        crate::error::print(&problem.into());
    }
    Err(last.into())
}

/// Raises the limit of open files to the hard limit: a manager has a connection from every other node, and the data
/// path keeps its links open.
///
/// # Errors
/// The kernel refuses.
pub fn raise_file_limit() -> anyhow::Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).context("cannot read the limit of open files")?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).context("cannot raise the limit of open files")
}

async fn wait_for_signal() -> anyhow::Result<()> {
    let mut term = signal(SignalKind::terminate())?;
    let mut int = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = term.recv() => {}
        _ = int.recv() => {}
    }
    Ok(())
}

/// The bits of marks that kube-proxy, Calico, Cilium and Tailscale leave to others. Their rules look at single bits of a
/// mark, and drop or masquerade packets that have them.
const FREE_MARK_BITS: u32 = 0x30ff;

/// Returns the mark of the data path's own packets. It is random, so that it differs from the marks of other software,
/// and it is stored, because the pinned data path continues to use it after a restart.
fn guard_mark(store: &Store) -> anyhow::Result<u32> {
    match store.get(Key::GuardMark)? {
        Some(mark) if mark & !FREE_MARK_BITS == 0 => Ok(mark),
        // People like to use small numbers.
        _ => {
            let mark = rand::random_range(1..4) << 12 | rand::random_range(0..=0xff);
            store.put(Key::GuardMark, &mark)?;
            Ok(mark)
        }
    }
}
