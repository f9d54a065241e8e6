//! Seeded histories of `up` and `rollback`, in which each command may fail at each step. A rollback must give what last worked.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::files::{CONF, sums};
use super::*;

/// All that a user can change in `web`.
#[derive(Debug, Clone, Default, PartialEq)]
struct Sources {
    command: u8,
    image: u8,
    /// The variable of a secret, which arrives only with a new container.
    token: u8,
    /// The files in a writable mount.
    files: FileSums,
}

/// The last thing that a command achieves.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Reached {
    Lock,
    History,
    Edits,
    Containers,
    End,
}

const ATTEMPT: Attempt<'_> = Attempt { project: "shop" };

const STEPS: [Reached; 5] =
    [Reached::Lock, Reached::History, Reached::Edits, Reached::Containers, Reached::End];

struct World {
    stage: Stage,
    history: History,
    /// What the container has started with.
    running: Sources,
    /// The sums of the replaced files that the host keeps.
    kept: BTreeSet<String>,
}

impl World {
    fn new(first: &Sources) -> Self {
        let mut stage =
            Stage::new(json!({"web": {"volumes": [bind(CONF, false)], "secrets": [{"source": "token"}]}}));
        stage.document["secrets"] = json!({"token": {"environment": "TOKEN"}});
        let mut world =
            Self { stage, history: History::default(), running: Sources::default(), kept: BTreeSet::new() };
        world.write_files(&first.files);
        world.up(first, false, Reached::End);
        world
    }

    fn up(&mut self, sources: &Sources, force_recreate: bool, reached: Reached) {
        self.label(true);
        self.stage.set("web", "command", json!([sources.command.to_string()]));
        self.stage.cluster.seeds =
            [(CONF.into(), Seed { sums: Some(sources.files.clone()), ..Seed::default() })].into();
        self.stage.host(1).images.insert("app".into(), numbered(sources.image));
        let (project, cluster) = (self.stage.project().unwrap(), self.stage.cluster.clone());
        let options = UpOptions { services: ["web".into()].into(), force_recreate, ..UpOptions::default() };
        let plan = plan(&project, &cluster, &options).unwrap();
        let mut part = ReleasePart::new(&project, &cluster, &plan);
        part.variables.insert("TOKEN".into(), sources.token.to_string());
        let histories = self.history.around_up(&cluster.hosts, &plan, &options.removed, part);
        self.deploy(&plan, histories, sources, reached);
        self.label(reached != Reached::End);
    }

    /// It knows only what the history has. Returns whether that has a release to go to.
    fn roll_back(&mut self, reached: Reached) -> bool {
        let hosts = &self.stage.cluster.hosts;
        let has_failed = ATTEMPT.is_open(hosts);
        let history = if has_failed { self.history.after_failed_up() } else { self.history.clone() };
        let Some(target) = history.target(hosts) else { return false };
        let part = &target.release.parts[0];
        let project = part.project().unwrap();
        let sources = Sources {
            command: project.services["web"].setting("command")[0].as_str().unwrap().parse().unwrap(),
            image: (0..9)
                .find(|it| part.images().first().unwrap().fingerprint == numbered(*it).fingerprint())
                .unwrap(),
            token: part.variables["TOKEN"].parse().unwrap(),
            ..Sources::default()
        };
        self.stage.host(1).images.insert("app".into(), numbered(sources.image));
        let cluster =
            ClusterSurvey { seeds: target.release.edited.seeds(&project), ..self.stage.cluster.clone() };
        let options = UpOptions {
            services: part.services(),
            recreated: history.recreated(target),
            ..UpOptions::default()
        };
        self.deploy(
            &plan(&project, &cluster, &options).unwrap(),
            history.around_rollback(target),
            &sources,
            reached,
        );
        if reached == Reached::End {
            self.label(false);
        }
        true
    }

    fn deploy(
        &mut self,
        plan: &ProjectPlan<'_>,
        [begun, done]: [History; 2],
        sources: &Sources,
        reached: Reached,
    ) {
        let stored = |history| serde_json::from_value(serde_json::to_value(history).unwrap()).unwrap();
        let service = &plan.services[0];
        if reached >= Reached::History {
            let footprint = &mut self.stage.cluster.hosts[0].footprint;
            plan.record_start(0, footprint);
            footprint.history = begun.serial;
            self.history = stored(begun);
        }
        let edits = service.hosts[&0].folders.iter().flat_map(|folder| &folder.edit);
        for edit in edits.filter(|_| reached >= Reached::Edits) {
            assert!(!edit.is_of_release || edit.files.contents().all(|(_, sum)| self.kept.contains(sum)));
            self.kept.extend(edit.replaced.contents().map(|(_, sum)| sum.to_owned()));
            self.stage.host(1).stale.extend(edit.containers.clone());
            self.write_files(&edit.record);
        }
        if reached >= Reached::Containers && service.has_changes() {
            self.stage.made += 1;
            let (number, host) = (self.stage.made, self.stage.host(1));
            host.containers.clear();
            start(host, service, number);
            self.running = Sources { files: host.copied[Path::new(CONF)].found.clone(), ..sources.clone() };
        }
        if reached == Reached::End {
            self.kept.retain(|sum| done.releases().flat_map(|it| it.edited.contents()).any(|it| it == sum));
            self.history = stored(done);
        }
    }

    fn write_files(&mut self, files: &FileSums) {
        let copied = Copied {
            record: Some(files.clone()),
            found: files.clone(),
            count: files.paths().count(),
            is_locked: false,
        };
        self.stage.host(1).copied.insert(CONF.into(), copied);
    }

    fn label(&mut self, is_wanted: bool) {
        let hosts = &mut self.stage.cluster.hosts;
        for (host, change) in ATTEMPT.changes(hosts, is_wanted) {
            hosts[host].change(change);
        }
    }
}

fn numbered(number: u8) -> Image {
    image(&number.to_string(), json!({}))
}

fn with_files(files: &str) -> Sources {
    Sources { files: sums(files), ..Sources::default() }
}

#[test]
fn a_rollback_gives_what_last_worked() {
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut sources = with_files("a=1");
        let mut world = World::new(&sources);
        let (mut current, mut previous, mut has_failed) = (sources.clone(), None, false);
        let mut log = Vec::new();
        for _ in 0..16 {
            let reached = STEPS[random.random_range(0..8).min(4)];
            if random.random_bool(0.4) {
                log.push(format!("rollback until {reached:?}"));
                let has_target = world.roll_back(reached);
                assert_eq!(has_target, has_failed || previous.is_some(), "seed {seed}: {log:#?}");
                if has_target && reached == Reached::End {
                    if !std::mem::take(&mut has_failed) {
                        current = previous.replace(current).unwrap();
                    }
                    assert_eq!(world.running, current, "seed {seed}: {log:#?}");
                }
                continue;
            }
            let value = random.random_range(0..3);
            match random.random_range(0..6) {
                0 => sources.command = value,
                1 => sources.image = value,
                2 => sources.token = value,
                3 => sources.files = sums(&format!("a={value}")),
                4 => sources.files = sums(&format!("a=1 new{value}=7")),
                _ => {}
            }
            // No release has a token that only a failed command has delivered, so the user replaces that container.
            let has_stray_token =
                !world.history.recreated(world.history.after_failed_up().target(&[]).unwrap()).is_empty()
                    && world.running.token != sources.token;
            let is_forced = has_stray_token || random.random_bool(0.2);
            log.push(format!("up until {reached:?}, forced: {is_forced}, {sources:?}"));
            world.up(&sources, is_forced, reached);
            has_failed = reached != Reached::End;
            if !has_failed && world.running != current {
                previous = Some(std::mem::replace(&mut current, world.running.clone()));
            }
        }
    }
}

#[test]
fn a_rollback_leaves_a_folder_that_a_container_has_written_to_and_says_so() {
    let mut world = World::new(&with_files("a=1"));
    world.up(&with_files("a=2"), false, Reached::End);
    world.stage.host(1).copied.values_mut().for_each(|copied| copied.found = sums("a=3"));
    assert!(world.roll_back(Reached::End));
    assert_eq!(world.stage.host(1).copied[Path::new(CONF)].found, sums("a=3"));
    world.stage.cluster.seeds =
        world.history.releases().next().unwrap().edited.seeds(&world.stage.project().unwrap());
    let notes = world.stage.with_plan(|_, plan| plan.notes.concat()).unwrap();
    assert!(notes.contains("the edit of ./conf/a is NOT taken back"), "{notes}");
}

#[test]
fn an_attempt_lapses_when_an_older_client_deploys_and_goes_with_the_project() {
    let mut world = World::new(&with_files("a=1"));
    world.up(&with_files("a=2"), false, Reached::Lock);
    let hosts = &mut world.stage.cluster.hosts;
    assert!(ATTEMPT.is_open(hosts));
    hosts[0].footprint.history += 2;
    assert!(!ATTEMPT.is_open(hosts));
    assert_eq!(obsolete_marks("shop", &hosts[0], &Footprint::default()), [HostChange::Attempt(None)]);
}

#[test]
fn the_history_tells_of_a_new_secret_for_a_container_without_the_label() {
    let world = World::new(&with_files("a=1"));
    let release = world.history.releases().next().unwrap();
    for (value, is_new) in [(Some("0"), false), (None, false), (Some("1"), true)] {
        let mut project = world.stage.project().unwrap();
        project.variables.extend(value.map(|value| ("TOKEN".to_owned(), value.to_owned())));
        assert_eq!(release.with_former_secrets(&project, &world.stage.cluster.hosts).contains("web"), is_new);
    }
}
