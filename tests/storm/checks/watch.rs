//! What must hold at all times. A thread keeps sending probes, and each step ends with a judgement of what has arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use overlay_harness::{Netns, eventually};
use serde::Deserialize;

use super::{Broken, report};
use crate::dice::Dice;
use crate::model::{Answer, Client, Family, Fate, Floating, Host, Model, Probe, Protocol, Server, Target};
use crate::site::{Arrival, Route, Session, Site, Traffic, router};
use crate::steps::Cluster;

/// The sessions of a burst, for each kind of target.
const SESSIONS: usize = 8;

/// A session that should not stall may be silent for so long, because the machine is busy.
const MAX_GAP: Duration = Duration::from_secs(5);

/// A session that has been answered within this time is alive.
const RECENT: Duration = Duration::from_millis(1500);

/// The least time from one round of probes to the next.
const ROUND: Duration = Duration::from_millis(700);

/// What the thread has seen.
enum Sighting {
    Arrival(Probe, Arrival),
    Announcers(BTreeSet<Host>),
}

/// What the thread should do from now on.
#[derive(Default)]
struct Orders {
    routes: Vec<Route>,
    /// Whether it reads the hosts' announcements, and leads the router by them.
    follows_bgp: bool,
}

/// Watches one burst, until it is dropped.
pub(crate) struct Watch {
    orders: Sender<Orders>,
    sightings: Receiver<Sighting>,
    /// Each session with the server that has answered first.
    sessions: Vec<(Session, Server)>,
    /// Who announced by BGP when the burst began.
    announcers: BTreeSet<Host>,
    /// The count of packets in clear at that time.
    in_clear: u64,
}

impl Watch {
    /// Opens sessions in a whole cluster, and starts the thread.
    pub(crate) fn start(cluster: &mut Cluster<'_>, dice: &mut Dice) -> Result<Self> {
        let site = &cluster.site;
        cluster.model.holders = read_holders(site, cluster.model.config().managers()[0])?;
        let ((orders, received), (seen, sightings)) = (mpsc::channel(), mpsc::channel());
        let (traffic, hosts, router) = (site.traffic.clone(), site.hosts(), site.external.router().clone());
        let announcers = router::bgp_announcers(&hosts);
        std::thread::spawn(move || patrol(&traffic, &hosts, &router, &received, &seen));
        let in_clear = site.packets_in_clear()?;
        let watch = Self { orders, sightings, sessions: open_sessions(cluster, dice)?, announcers, in_clear };
        watch.update(cluster, cluster.model.probes())?;
        Ok(watch)
    }

    /// Lets the thread send these probes from now on.
    pub(crate) fn update(&self, cluster: &Cluster<'_>, probes: Vec<Probe>) -> Result<()> {
        let Cluster { site, model } = cluster;
        let follows_bgp = Host::ALL
            .into_iter()
            .any(|host| model.at(host, |it| it.addresses.contains_key(&Floating::Bgp)) != Answer::No);
        self.orders
            .send(Orders { routes: site.routes(model, probes), follows_bgp })
            .ok()
            .context("the probes have ended")
    }

    /// Judges all that has happened since the last call.
    pub(crate) fn judge(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        cluster.note_time();
        let Cluster { site, model } = &*cluster;
        if Host::ALL.into_iter().all(|host| model.at(host, |config| config.is_encrypted) == Answer::Yes) {
            let packets = site.packets_in_clear()? - self.in_clear;
            report(Broken::Encryption, (packets > 0).then(|| format!("{packets} have passed the switch")))?;
        }
        let mut arrivals = Vec::new();
        for sighting in self.sightings.try_iter() {
            match sighting {
                Sighting::Arrival(probe, arrival) => arrivals.push((probe, arrival)),
                Sighting::Announcers(announcers) => self.judge_announcers(model, &announcers)?,
            }
        }
        judge_arrivals(model, &arrivals)?;
        let fault = |(session, server): &(Session, Server)| {
            let fate = model.fate(session.probe, *server);
            // The model does not know yet how long a fault has lasted beyond its own time.
            let what = match session.end().filter(|(_, at)| *at <= model.now) {
                Some((how, _)) if fate != Fate::MayEnd => how,
                Some((how, at)) => {
                    let left = model.end_of_grace(session.probe, *server)?.checked_duration_since(at)?;
                    format!("{how}, with {left:.1?} of its grace period left")
                }
                None if fate == Fate::Flows && session.longest_gap() > MAX_GAP => {
                    format!("has stalled for {:.0?}", session.longest_gap())
                }
                None => return None,
            };
            Some(format!("{} to {server} {what}", session.probe))
        };
        report(Broken::Session, self.sessions.iter().filter_map(fault))
    }

    /// The fate of each session, and whether a load balancer has led it.
    pub(crate) fn fates(&self, model: &Model) -> Vec<(Fate, bool)> {
        let fate = |(Session { probe, .. }, server): &(Session, Server)| {
            (model.fate(*probe, *server), !matches!(probe.target, Target::Container(_) | Target::Partner))
        };
        self.sessions.iter().map(fate).collect()
    }

    /// Checks that the sessions have continued that must, and that those have ended which are denied by now.
    pub(super) fn check_sessions(&self, burst: &Model) -> Result<()> {
        let mut healed = burst.healed();
        // The clients and servers of sessions may be gone.
        healed.containers.clone_from(&burst.containers);
        let is_heard = |(session, _): &(Session, Server)| {
            let arrival = session.arrival().filter(|arrival| arrival.at.elapsed() < RECENT)?;
            let is_denied = healed.passes(session.probe, arrival.server) == Answer::No;
            is_denied.then(|| format!("the open session {} still reaches {}", session.probe, arrival.server))
        };
        report(Broken::Denial, self.sessions.iter().filter_map(is_heard))?;
        let is_left_open = |(session, server): &&(Session, Server)| {
            burst.is_reset(session.probe, *server) && session.end().is_none()
        };
        let open = self.sessions.iter().filter(is_left_open);
        report(
            Broken::Denial,
            open.map(|(session, _)| format!("`unexpose` has left {} open", session.probe)),
        )?;
        let is_silent = |(session, server): &&(Session, Server)| {
            burst.fate(session.probe, *server) != Fate::MayEnd
                && session.silence().is_none_or(|silence| silence > RECENT)
        };
        let silent = self.sessions.iter().filter(is_silent);
        report(
            Broken::Session,
            silent.map(|(session, server)| format!("{} to {server} gets no answer", session.probe)),
        )
    }

    fn judge_announcers(&self, model: &Model, announcers: &BTreeSet<Host>) -> Result<()> {
        let may_hold =
            |host: Host| model.at(host, |config| config.may_hold(host, Floating::Bgp)) != Answer::No;
        let intruders = announcers.iter().filter(|host| !may_hold(**host));
        report(
            Broken::Holder,
            intruders.map(|host| format!("{host} announces by BGP, and does not meet the constraint")),
        )?;
        let must_stay =
            |host: &&Host| !model.may_move(Floating::Bgp) && !model.burst.unattended.contains(host);
        let withdrawn = self.announcers.difference(announcers).filter(must_stay);
        report(
            Broken::Holder,
            withdrawn.map(|host| format!("{host} has withdrawn its announcement by BGP without a reason")),
        )
    }
}

/// Asks a node which hosts have each floating IP.
pub(super) fn read_holders(site: &Site<'_>, host: Host) -> Result<BTreeMap<Floating, BTreeSet<Host>>> {
    #[derive(Deserialize)]
    struct Row {
        name: Floating,
        nodes: BTreeSet<Host>,
    }
    let rows: Vec<Row> = serde_json::from_value(site.json(host, "address ls")?)?;
    Ok(rows.into_iter().map(|row| (row.name, row.nodes)).collect())
}

/// Checks that each packet that has arrived was allowed to, and has had the right source address.
pub(super) fn judge_arrivals(model: &Model, arrivals: &[(Probe, Arrival)]) -> Result<()> {
    let denied =
        arrivals.iter().filter(|(probe, arrival)| model.passes(*probe, arrival.server) == Answer::No);
    report(Broken::Denial, denied.map(|(probe, arrival)| format!("{probe} reaches {}", arrival.server)))?;
    let fault = |(probe, Arrival { server, source, .. }): &(Probe, Arrival)| {
        let source = source.ip().to_canonical();
        (!model.may_come_from(*probe, *server, source))
            .then(|| format!("{probe} reaches {server} from {source}"))
    };
    report(Broken::Source, arrivals.iter().filter_map(fault))
}

/// Opens some sessions of each kind that must work, and waits for their first answers. Half of the UDP servers also send unasked,
/// and half of the connections that may route directly are busy.
fn open_sessions(cluster: &Cluster<'_>, dice: &mut Dice) -> Result<Vec<(Session, Server)>> {
    let Cluster { site, model } = cluster;
    let mut working: Vec<_> = model.probes().into_iter().filter(|probe| model.must_answer(*probe)).collect();
    let kind = |probe: &Probe| match probe.target {
        Target::Container(_) | Target::Vip(..) if !matches!(probe.client, Client::Container(_)) => 5,
        Target::Container(_) => 0,
        Target::Vip(..) => 1,
        Target::Port(..) => 2,
        Target::FloatingPort(..) => 3,
        Target::Partner => 4,
    };
    working.sort_by_key(kind);
    let kinds = working.chunk_by(|one, next| kind(one) == kind(next));
    let chosen: Vec<_> = kinds.flat_map(|probes| dice.sample(probes.to_vec(), SESSIONS)).collect();
    let start = |route: &Route| {
        let may_be_direct = site.routes_directly && kind(&route.probe) <= 1;
        Session::start(
            &site.traffic,
            route,
            (route.probe.protocol == Protocol::Udp || may_be_direct) && dice.one_in(2),
        )
    };
    let sessions: Vec<_> = site.routes(model, chosen).iter().map(start).collect::<Result<_>>()?;
    let with_server = |session: Session| {
        let answered = || session.silence().and(session.arrival()).context("no answer");
        let arrival = eventually(&format!("a session {} begins", session.probe), 2 * MAX_GAP, answered);
        Ok((session, arrival.context(Broken::Reachability)?.server))
    };
    sessions.into_iter().map(with_server).collect()
}

/// Sends the probes of one family and protocol in each round, until the watch is dropped.
fn patrol(
    traffic: &Arc<Traffic>,
    hosts: &[Netns],
    router: &Netns,
    orders: &Receiver<Orders>,
    seen: &Sender<Sighting>,
) {
    let mut current = Orders::default();
    let quarters =
        Family::ALL.into_iter().flat_map(|family| Protocol::ALL.map(|protocol| (family, protocol)));
    for quarter in quarters.cycle() {
        let began = Instant::now();
        loop {
            match orders.try_recv() {
                Ok(newer) => current = newer,
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return,
            }
        }
        if current.follows_bgp {
            let announcers = router::bgp_announcers(hosts);
            // If that fails, the next round tries again.
            router::follow_bgp(router, &announcers).ok();
            seen.send(Sighting::Announcers(announcers)).ok();
        }
        let routes =
            current.routes.iter().filter(|route| (route.probe.family, route.probe.protocol) == quarter);
        for outcome in traffic.sweep(&routes.cloned().collect::<Vec<_>>()) {
            if let Some(arrival) = outcome.arrival {
                seen.send(Sighting::Arrival(outcome.probe, arrival)).ok();
            }
        }
        std::thread::sleep(ROUND.saturating_sub(began.elapsed()));
    }
}
