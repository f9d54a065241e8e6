//! The task that resolves names for the containers, and keeps the data path's addresses of names as the core's [`Upkeep`] wants them.
//! It stores nothing: an agent that starts finds in the map which names the containers have asked for.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::NetnsRef;
use overlay_core::containers::names::DockerContainers;
use overlay_core::datapath::reconcile::desired::container_id;
use overlay_core::policies::{
    Answer, Answers, NameRules, Question, Selection, Upkeep, Upstream, has_exact_names,
};
use overlayd_kernel::bpf::NamedAddresses;
use overlayd_kernel::clock;
use tokio::sync::watch;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::resolve;
use crate::containers::gateway::clients::{Client, Clients};
use crate::containers::gateway::resolver::Live;
use crate::policies::enforcement::{NameInput, NameLink, NameProgress};

/// The time between two upkeeps if nothing happens.
const INTERVAL: Duration = Duration::from_secs(60);
/// The pause after an upkeep is so many times as long as that has taken, within a limit.
const REST: u32 = 10;
const MAX_REST: Duration = Duration::from_secs(1);

/// The task. Its times count from the host's boot.
pub(crate) struct Renewal {
    link: NameLink,
    docker: watch::Receiver<Arc<DockerContainers>>,
    named: Arc<NamedAddresses>,
    resolv_conf: PathBuf,
    clients: Clients,
    answers: Answers,
    asking: JoinSet<(Question, Option<Answer>)>,
    /// How often a new name was opened. It is published as [`NameProgress::new_names`].
    new_names: u64,
    next_upkeep: Duration,
    rested: Duration,
}

impl Renewal {
    pub(crate) fn new(link: NameLink, live: &Live, resolv_conf: PathBuf) -> Self {
        Self {
            link,
            docker: live.docker.clone(),
            named: Arc::clone(&live.named),
            resolv_conf,
            clients: Clients::new(),
            answers: Answers::default(),
            asking: JoinSet::new(),
            new_names: 0,
            next_upkeep: clock::since_boot() + INTERVAL,
            rested: Duration::ZERO,
        }
    }

    /// Runs as long as the event loop.
    pub(crate) async fn run(mut self) {
        // Before the first pass, all containers would seem to have gone.
        if self.link.input.changed().await.is_err() {
            return;
        }
        self.link.input.mark_changed();
        loop {
            let wake = self.answers.next_due().map_or(self.next_upkeep, |due| due.min(self.next_upkeep));
            let has_news = tokio::select! {
                changed = self.link.input.changed() => match changed {
                    Ok(()) => true,
                    Err(_) => return,
                },
                Some(Ok((question, answer))) = self.asking.join_next() => {
                    self.answers.note(&question, answer, clock::since_boot())
                }
                () = sleep(wake.saturating_sub(clock::since_boot())) => false,
            };
            if has_news {
                self.next_upkeep = self.next_upkeep.min(self.rested);
            }
            if self.next_upkeep <= clock::since_boot() {
                self.upkeep();
            }
            for question in self.answers.take_due(clock::since_boot()) {
                self.ask(question);
            }
        }
    }

    fn upkeep(&mut self) {
        let start = clock::since_boot();
        let input = self.link.input.borrow_and_update().clone();
        let intent = input.as_ref().map(|it| Arc::clone(&it.intent)).unwrap_or_default();
        let is_written = block_in_place(|| {
            self.follow(input.as_ref());
            self.write(&intent, start)
        });
        let end = clock::since_boot();
        self.rested = end + ((end - start) * REST).min(MAX_REST);
        self.next_upkeep = if is_written { end + INTERVAL } else { self.rested };
        if is_written {
            let version = self.answers.has_tried_rules().then_some(intent.version);
            self.link.progress.send_replace(NameProgress { version, new_names: self.new_names });
        }
    }

    fn follow(&mut self, input: Option<&NameInput>) {
        let Some(NameInput { me, intent, attachments }) = input else {
            self.clients = Clients::new();
            return;
        };
        let docker = Arc::clone(&self.docker.borrow());
        self.clients.update(*me, attachments, intent, &docker);
    }

    /// Returns false if it must be repeated, because a lookup or a connection has come in between.
    fn write(&mut self, intent: &Intent, now: Duration) -> bool {
        let rules = |client: &Client| match &client.watched {
            Some(identity) => NameRules::of(&Selection::of(identity, intent), upstream(client)),
            None => NameRules::default(),
        };
        let observed = self.named.observe();
        // Without exact names, a container has only the addresses that it has looked up.
        let concerns_all = has_exact_names(intent);
        let clients = self.clients.all().map(|it| (container_id(&it.netns), it));
        let concerned = clients.filter(|(id, _)| concerns_all || observed.contains_key(id));
        let containers = BTreeMap::from_iter(concerned.map(|(id, it)| (id, rules(it))));
        let upkeep =
            Upkeep { containers: &containers, observed: &observed, intent, now: now.as_secs() as u32 };
        self.answers.want(upkeep.questions(), now);
        let desired = upkeep.desired(&self.answers);
        self.new_names += u64::from(upkeep.opens_new_name(&desired));
        self.named.change(&observed, &desired).unwrap_or_else(|error| {
            warn!(error = format!("{error:#}"), "cannot open the addresses of names");
            true
        })
    }

    fn ask(&mut self, question: Question) {
        let docker = self.docker_of(&question);
        let conf = self.resolv_conf.clone();
        self.asking.spawn(async move {
            let answer = resolve::ask(&question, &conf, docker.as_ref()).await;
            debug!(name = question.name, is_ipv6 = question.is_ipv6, ?answer, "resolved a name for policies");
            (question, answer)
        });
    }

    /// The container in which Docker's resolver is to be asked.
    fn docker_of(&self, question: &Question) -> Option<NetnsRef> {
        let Upstream::Docker(container) = question.upstream else { return None };
        self.clients.all().map(|client| &client.netns).find(|netns| container_id(netns) == container).cloned()
    }
}

/// Who gets the client's own queries.
fn upstream(client: &Client) -> Option<Upstream> {
    if client.has_egress && !client.has_own_resolvers {
        Some(Upstream::Host)
    } else {
        client.is_of_docker.then(|| Upstream::Docker(container_id(&client.netns)))
    }
}
