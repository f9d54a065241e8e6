//! Several managers, some of which fail, lose their log or are demoted.

use super::*;
use crate::follower::candidates::rank;

/// A node that has joined and serves the API. It becomes a manager when it is promoted.
pub(super) struct Member {
    dir: TempDir,
    pub(super) log: Arc<Follower>,
    role: ManagerRole,
    role_task: ManagerRoleTask,
    server: Server,
    pub(super) credentials: Arc<Credentials>,
    tasks: BackgroundTasks,
}

impl Member {
    pub(super) async fn join(manager: &Manager) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let membership = manager.join(node()).await.unwrap();
        membership.save(&Store::open(dir.path()).unwrap()).unwrap();
        Self::start(dir).await
    }

    async fn start(dir: TempDir) -> Self {
        let RunningNode { log, role, role_task, server, credentials, tasks } = start_node(&dir).await;
        wait_until(log.status(), |link| link.reachable).await;
        Self { dir, log, role, role_task, server, credentials, tasks }
    }

    pub(super) async fn stop(self) -> TempDir {
        drop(self.tasks);
        self.server.stop().await;
        self.role_task.stop().await;
        self.dir
    }

    pub(super) fn id(&self) -> NodeId {
        self.credentials.current().identity.node
    }
}

/// Starts three managers, of which the first is the leader.
pub(super) async fn three_managers() -> (Manager, Member, Member) {
    let first = Manager::start().await;
    let (second, third) = (Member::join(&first).await, Member::join(&first).await);
    for member in [&second, &third] {
        first.log.propose(Command::SetRole { node: member.id(), manager: true }).await.unwrap();
    }
    for role in [&first.role, &second.role, &third.role] {
        wait_until(role.status(), |status| status.voters.len() == 3).await;
    }
    (first, second, third)
}

#[tokio::test]
async fn any_manager_forwards_commands_to_the_leader_and_reads_show_them() {
    let (first, second, third) = three_managers().await;
    second.log.propose(network("two")).await.unwrap();
    third.log.propose(network("three")).await.unwrap();
    for log in [&first.log, &second.log, &third.log] {
        let group = log.read().await.unwrap();
        assert_eq!(group.leader, first.cluster.identity.node);
        assert_eq!(group.voters.len(), 3);
        let intent = log.watch().borrow().clone();
        assert!(has_network(&intent, "two") && has_network(&intent, "three"));
        assert!(intent.version >= group.version);
    }
}

#[tokio::test]
async fn workers_spread_over_the_managers_and_return_to_one_that_comes_back() {
    let (first, second, third) = three_managers().await;
    let managers = [
        (first.cluster.identity.node, first.addr()),
        (second.id(), second.server.local_addr()),
        (third.id(), third.server.local_addr()),
    ];
    let (mut workers, mut followed) = (Vec::new(), BTreeSet::new());
    while followed.len() < managers.len() {
        // By chance, 60 workers leave one manager out in one of 10^10 runs.
        assert!(workers.len() < 60, "all workers follow {followed:?}");
        let worker = first.worker().await;
        let me = worker.membership.identity.node;
        let (_, preferred) = managers.into_iter().min_by_key(|(manager, _)| rank(me, *manager)).unwrap();
        wait_until(worker.log.status(), |link| link.reachable && link.addr == preferred).await;
        followed.insert(preferred);
        workers.push(worker);
    }
    let addr = third.server.local_addr();
    workers.retain(|worker| worker.log.status().borrow().addr == addr);
    let dir = third.stop().await;
    for worker in &workers {
        wait_until(worker.log.status(), |link| link.reachable && link.addr != addr).await;
    }
    first.log.propose(network("meanwhile")).await.unwrap();

    let _third = Member::start(dir).await;
    for worker in &workers {
        let link = wait_until(worker.log.status(), |link| link.addr == addr || !link.reachable).await;
        assert!(link.reachable, "a worker was without a manager: {link:?}");
    }
    first.log.propose(network("afterwards")).await.unwrap();
    for worker in &workers {
        wait_until(worker.log.watch(), |intent| has_network(intent, "afterwards")).await;
    }
}

#[tokio::test]
async fn two_of_three_managers_elect_a_new_leader_and_the_old_one_catches_up() {
    let (first, second, third) = three_managers().await;
    second.log.propose(network("before")).await.unwrap();
    let (dir, cluster) = first.stop().await;

    wait_until(second.role.status(), |status| status.leader.is_some_and(|it| it != cluster.identity.node))
        .await;
    third.log.propose(network("meanwhile")).await.unwrap();
    second.log.read().await.unwrap();
    assert!(has_network(&second.log.watch().borrow(), "meanwhile"));

    let first = Manager::restart(dir, cluster).await;
    wait_until(first.log.watch(), |intent| has_network(intent, "before") && has_network(intent, "meanwhile"))
        .await;
    first.log.propose(network("after")).await.unwrap();
}

/// The leader keeps running, so nothing but the handover can end its term.
#[tokio::test]
async fn a_leader_hands_over_among_three_and_among_five_managers() {
    let (first, second, third) = three_managers().await;
    let mut members = vec![second, third];
    for count in [3, 5] {
        while members.len() + 1 < count {
            let member = Member::join(&first).await;
            first.log.propose(Command::SetRole { node: member.id(), manager: true }).await.unwrap();
            members.push(member);
        }
        let roles: Vec<_> = members.iter().map(|member| &member.role).chain([&first.role]).collect();
        for role in &roles {
            wait_until(role.status(), |status| status.voters.len() == count).await;
        }
        let term = first.role.status().borrow().term;
        let handed_over = async {
            // On a busy machine, an attempt may run out of time.
            while first.role.status().borrow().term == term {
                futures_util::future::join_all(roles.iter().map(|role| role.hand_over())).await;
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(30), handed_over).await.unwrap();
        wait_until(first.role.status(), |status| status.leader.is_some()).await;
    }
}

#[tokio::test]
async fn without_a_majority_commands_fail_soon_and_name_the_managers_that_do_not_answer() {
    let (first, second, third) = three_managers().await;
    let worker = first.worker().await;
    let held = first.log.watch().borrow().clone();
    let names: Vec<String> =
        [second.id(), third.id()].iter().map(|id| held.nodes[id].hostname.clone()).collect();
    second.stop().await;
    third.stop().await;

    let error = first.log.propose(network("lost")).await.unwrap_err();
    let text = error.to_string();
    assert!(matches!(error, ProposeError::Unavailable { .. }), "{text}");
    assert!(names.iter().all(|name| text.contains(name.as_str())), "{text}");
    assert!(first.log.read().await.is_err());
    assert_eq!(**first.log.watch().borrow(), *held, "the manager must keep its intent");
    let link = wait_until(worker.log.status(), |link| link.majority.is_lost()).await;
    let Majority::Lost { cause, .. } = &link.majority else { panic!("{link:?}") };
    assert!(names.iter().all(|name| cause.contains(name.as_str())) && cause.contains("1 of 3"), "{cause}");
}

#[tokio::test]
async fn a_demoted_leader_hands_over_and_deletes_the_managers_secrets() {
    let (first, second, third) = three_managers().await;
    let me = first.cluster.identity.node;
    second.log.propose(Command::SetRole { node: me, manager: false }).await.unwrap();

    wait_until(second.role.status(), |status| status.voters.len() == 2 && status.leader.is_some()).await;
    wait_until(first.role.status(), |status| !status.running).await;
    wait_until(first.log.status(), |link| link.reachable).await;
    third.log.propose(network("after")).await.unwrap();
    wait_until(first.log.watch(), |intent| has_network(intent, "after")).await;
    let file = first.dir.path().join("raft.redb");
    let gone = async {
        while file.exists() {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(30), gone).await.expect("the file with the secrets still exists");

    // It is promoted again, and receives the whole log.
    second.log.propose(Command::SetRole { node: me, manager: true }).await.unwrap();
    wait_until(first.role.status(), |status| status.running && status.voters.len() == 3).await;
}

#[tokio::test]
async fn a_demotion_that_would_cost_the_majority_is_refused() {
    let (first, second, third) = three_managers().await;
    let [second_id, third_id] = [second.id(), third.id()];
    third.stop().await;
    wait_until_unreachable(&first, third_id).await;

    let error = first.log.propose(Command::SetRole { node: second_id, manager: false }).await.unwrap_err();
    assert!(matches!(error, ProposeError::Unsafe { .. }), "{error}");
    first.log.propose(Command::SetRole { node: third_id, manager: false }).await.unwrap();
    wait_until(first.role.status(), |status| status.voters.len() == 2).await;
}

#[tokio::test]
async fn a_damaged_log_stops_only_the_manager_role_until_it_is_repaired() {
    let (first, second, third) = three_managers().await;
    let dir = third.stop().await;
    let file = dir.path().join("raft.redb");
    let intact = std::fs::read(&file).unwrap();
    std::fs::write(&file, vec![0xa5; 1 << 20]).unwrap();

    let third = Member::start(dir).await;
    let status = wait_until(third.role.status(), |status| status.last_error.is_some()).await;
    let cause = status.last_error.unwrap();
    assert!(!status.running && cause.contains("raft.redb") && cause.contains("damaged"), "{cause}");
    first.log.propose(network("meanwhile")).await.unwrap();
    wait_until(third.log.watch(), |intent| has_network(intent, "meanwhile")).await;
    third.log.propose(network("from-there")).await.unwrap();

    std::fs::write(&file, intact).unwrap();
    wait_until(third.role.status(), |status| status.running && status.last_error.is_none()).await;
    second.log.propose(network("after")).await.unwrap();
}

#[tokio::test]
async fn an_empty_log_file_counts_as_lost_and_cannot_start_a_new_cluster() {
    let (_first, _second, third) = three_managers().await;
    let dir = third.stop().await;
    let file = dir.path().join("raft.redb");
    std::fs::write(&file, b"").unwrap();
    let third = Member::start(dir).await;
    let status = wait_until(third.role.status(), |status| status.last_error.is_some()).await;
    assert!(status.last_error.unwrap().contains("raft.redb is missing"));
    let dir = third.stop().await;

    std::fs::remove_file(&file).unwrap();
    let store = reopen(&dir).await;
    let error = crate::managers::force_new_cluster(&store, &Default::default()).unwrap_err();
    assert!(error.to_string().contains("is missing"), "{error}");
    assert!(!file.exists(), "a new file would hide the loss");
}

#[tokio::test]
async fn a_manager_that_lost_its_log_does_not_vote_until_it_is_demoted_and_promoted() {
    let (first, _second, third) = three_managers().await;
    let id = third.id();
    let dir = third.stop().await;
    std::fs::remove_file(dir.path().join("raft.redb")).unwrap();

    let third = Member::start(dir).await;
    let status = wait_until(third.role.status(), |status| status.last_error.is_some()).await;
    let cause = status.last_error.unwrap();
    assert!(!status.running && cause.contains("raft.redb is missing") && cause.contains("demote"), "{cause}");
    first.log.propose(Command::SetRole { node: id, manager: false }).await.unwrap();
    wait_until(third.role.status(), |status| status.last_error.is_none()).await;
    first.log.propose(Command::SetRole { node: id, manager: true }).await.unwrap();
    wait_until(third.role.status(), |status| status.running && status.voters.len() == 3).await;
}

#[tokio::test]
async fn a_manager_with_a_damaged_log_can_be_promoted_right_after_its_demotion() {
    let (first, _second, third) = three_managers().await;
    let id = third.id();
    let dir = third.stop().await;
    std::fs::write(dir.path().join("raft.redb"), vec![0xa5; 1 << 20]).unwrap();

    let third = Member::start(dir).await;
    wait_until(third.role.status(), |status| status.last_error.is_some()).await;
    first.log.propose(Command::SetRole { node: id, manager: false }).await.unwrap();
    wait_until(first.role.status(), |status| !status.voters.contains(&id)).await;
    first.log.propose(Command::SetRole { node: id, manager: true }).await.unwrap();
    wait_until(third.role.status(), |status| status.running && status.voters.len() == 3).await;
}

#[tokio::test]
async fn a_manager_whose_role_does_not_run_does_not_count_for_the_majority() {
    let (first, second, third) = three_managers().await;
    let [second_id, third_id] = [second.id(), third.id()];
    let dir = third.stop().await;
    std::fs::write(dir.path().join("raft.redb"), vec![0xa5; 1 << 20]).unwrap();
    let third = Member::start(dir).await;
    wait_until(third.role.status(), |status| status.last_error.is_some()).await;
    wait_until_unreachable(&first, third_id).await;

    let error = first.log.propose(Command::SetRole { node: second_id, manager: false }).await.unwrap_err();
    assert!(matches!(error, ProposeError::Unsafe { .. }), "{error}");
}

#[tokio::test]
async fn of_two_simultaneous_demotions_only_one_succeeds_if_both_would_cost_the_majority() {
    let (first, second, third) = three_managers().await;
    let fourth = Member::join(&first).await;
    let [second_id, third_id, fourth_id] = [second.id(), third.id(), fourth.id()];
    first.log.propose(Command::SetRole { node: fourth_id, manager: true }).await.unwrap();
    wait_until(first.role.status(), |status| status.voters.len() == 4).await;
    fourth.stop().await;
    wait_until_unreachable(&first, fourth_id).await;

    let demote = |node| first.log.propose(Command::SetRole { node, manager: false });
    let (one, other) = tokio::join!(demote(second_id), demote(third_id));
    let refused = |outcome: &Result<_, _>| matches!(outcome, Err(ProposeError::Unsafe { .. }));
    assert!(refused(&one) != refused(&other), "{one:?}, {other:?}");
}

#[tokio::test]
async fn a_raft_library_that_panicked_is_restarted() {
    let (first, _second, third) = three_managers().await;
    third.role.running().unwrap().raft.external_request(|_| panic!("broken on purpose"));
    wait_until(third.role.status(), |status| status.last_error.is_some()).await;
    wait_until(third.role.status(), |status| status.running).await;
    first.log.propose(network("after")).await.unwrap();
}

/// Waits until the leader counts that manager as unreachable.
async fn wait_until_unreachable(leader: &Manager, manager: NodeId) {
    let unreachable = async {
        while leader.log.read().await.unwrap().voters[&manager] {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(30), unreachable).await.expect("the manager still counts as reachable");
}
