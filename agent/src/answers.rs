//! Names the handler of each request of other nodes that the agent answers. [`overlayd_cluster::peers::table`] declares the
//! requests and who may ask, and the wings have the handlers.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use overlayd_cluster::peers::{Answers, table};
use overlayd_cluster::store::{Store, ban_lists};
use overlayd_kernel::bpf::NamedAddresses;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;

use crate::addresses::{inspection, moving};
use crate::containers::deployments::{self, ProjectLocks};
use crate::containers::network_users;
use crate::datapath::connections::Connections;
use crate::datapath::encryption::Readiness;
use crate::datapath::events::Events;
use crate::datapath::firewall;
use crate::diagnosis::dashboard::Meter;
use crate::diagnosis::doctor::{Examine, backends_answer};
use crate::diagnosis::trace::questions;
use crate::eventloop::Request;
use crate::node::state::{AgentState, STARTING};
use crate::policies::recorder::Ledger;
use crate::policies::{delivery, open, quarantine};
use crate::{bans, cover};

/// What the handlers answer from. It outlives each membership.
pub(crate) struct Context {
    pub(crate) state: watch::Receiver<Arc<AgentState>>,
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) store: Store,
    pub(crate) events: Arc<Events>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) meter: Arc<Meter>,
    pub(crate) examine: Examine,
    pub(crate) ledger: Ledger,
    pub(crate) named: Arc<NamedAddresses>,
    pub(crate) readiness: Readiness,
    pub(crate) locks: ProjectLocks,
}

impl Context {
    /// The agent's state. Other nodes can ask before the event loop has published one, and must not take that for an empty node.
    fn started(&self) -> Result<Arc<AgentState>> {
        let state = Arc::clone(&self.state.borrow());
        ensure!(state.member.is_some(), STARTING);
        Ok(state)
    }
}

/// All handlers of the agent.
pub(crate) fn all(context: Context) -> Answers {
    let context = &Arc::new(context);
    let mut answers = Answers::default();
    add_cluster(&mut answers, context);
    add_bans(&mut answers, context);
    add_diagnosis(&mut answers, context);
    add_trace(&mut answers, context);
    answers
}

fn add_cluster(answers: &mut Answers, context: &Arc<Context>) {
    answers.add(table::TUNNEL, context, |context, asked, _| async move {
        Ok(context.readiness.check(asked).await.err())
    });
    answers.add(table::POLICIES, context, |context, request, asker| async move {
        Ok(delivery::answer(context.state.clone(), request, &asker).await?)
    });
    answers.add(table::REMEMBERED, context, |context, questions, asker| async move {
        let asker = asker.node()?.id;
        Ok(quarantine::answer(&context.requests, asker, questions).await?)
    });
    answers.add(table::FIREWALL, context, |context, ports, _| async move {
        let state = context.started()?;
        let ports =
            ports.unwrap_or_else(|| firewall::judged_ports(&state).into_iter().map(|it| it.1).collect());
        Ok(firewall::of_this_node(ports).await?)
    });
    answers.add(table::NEED, context, |context, network, _| async move {
        Ok(network_users::of_this_node(context.store.clone(), network).await)
    });
    answers.add(table::KNOWS_ENDPOINTS, context, |context, request, _| async move {
        Ok(deployments::knows_endpoints(&*context.started()?, &request)?)
    });
    answers.add(table::LOCK, context, |context, request, _| async move {
        context.started()?;
        Ok(context.locks.change(&request))
    });
    answers.add(table::COVER, context, |context, (), _| async move {
        cover::of_this_node(&context.requests, context.state.clone()).await;
        Ok(())
    });
    answers.add(table::INSPECT_LAN, context, |context, request, _| async move {
        context.started()?;
        Ok(inspection::inspect_lan(&request.ips).await?)
    });
    answers.add(table::MOVE_ADDRESS, context, |context, request, _| async move {
        Ok(moving::accept(&*context.started()?, request)?)
    });
    answers.add(table::CONNECTION_RECORDS, context, |context, request, _| async move {
        context.started()?;
        Ok(context.ledger.lock().report(&request.selector))
    });
    answers.add(table::OPEN_CONNECTIONS, context, |context, request, _| async move {
        let state = context.started()?;
        Ok(open::report(&state, &context.named, &request.selectors).await?)
    });
}

fn add_bans(answers: &mut Answers, context: &Arc<Context>) {
    answers.add(table::BAN_LIST, context, |context, (name, digest), _| async move {
        Ok(spawn_blocking(move || ban_lists::read(context.store.dir(), &name, &digest))
            .await
            .map_err(anyhow::Error::new)?)
    });
    answers.add(table::STORE_BAN_LIST, context, |context, (name, text), _| async move {
        let written = spawn_blocking(move || ban_lists::write(context.store.dir(), &name, &text)).await;
        Ok(written.map_err(anyhow::Error::new)?.map(drop).context("it cannot write the file")?)
    });
    answers.add(table::ENFORCES_BAN_LIST, context, |context, digest, _| async move {
        Ok(bans::wait_until_enforced(context.state.clone(), &digest).await)
    });
}

fn add_diagnosis(answers: &mut Answers, context: &Arc<Context>) {
    answers.add(table::TRAFFIC, context, |context, (), _| async move {
        Ok(spawn_blocking(move || context.connections.traffic())
            .await
            .map_err(anyhow::Error::new)
            .flatten()?)
    });
    answers.add(table::REPORT, context, |context, (), _| async move {
        let state = context.started()?;
        Ok(spawn_blocking(move || context.meter.report(&state))
            .await
            .map_err(anyhow::Error::new)
            .flatten()?)
    });
    answers.add(table::EXAMINE, context, |context, request, _| async move {
        Ok((context.examine)(request).await.context("the agent is stopping")?)
    });
    answers.add(table::BACKENDS_ANSWER, context, |context, request, _| async move {
        let state = context.started()?;
        Ok(backends_answer(&state, &request).await)
    });
    answers.add(table::EVENTS, context, |context, request, asker| async move {
        context.started()?;
        Ok(context.events.poll((asker.node()?.id, request.session), request.filter)?)
    });
}

fn add_trace(answers: &mut Answers, context: &Arc<Context>) {
    answers.add(table::TRACE_INSPECT, context, |context, request, _| async move {
        let state = context.started()?;
        Ok(questions::inspect(&state, request.endpoint).await?)
    });
    answers.add(table::TRACE_LOOK_UP, context, |context, request, _| async move {
        let state = context.started()?;
        Ok(questions::look_up(&state, request).await?)
    });
    answers.add(table::TRACE_WATCH, context, |context, request, asker| async move {
        context.started()?;
        Ok(questions::watch(&context.events, request.probe, &asker)?)
    });
    answers.add(table::TRACE_SEND, context, |context, request, asker| async move {
        let state = context.started()?;
        Ok(questions::send(&context.events, &state, request, &asker).await?)
    });
    answers.add(table::TRACE_COLLECT, context, |context, request, asker| async move {
        context.started()?;
        Ok(questions::collect(&context.events, request.port, &asker)?)
    });
    answers.add(table::TRACE_WAY_OUT, context, |context, request, _| async move {
        context.started()?;
        Ok(questions::way_out(request.address).await?)
    });
    answers.add(table::TRACE_OWN_ADDRESS, context, |context, request, _| async move {
        context.started()?;
        Ok(questions::own_address(request.address).await?)
    });
}
