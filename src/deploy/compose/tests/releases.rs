//! Which image counts, what is pulled and built, and where a rollback goes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;

const DAY: i64 = 24 * 3600 * 1000;

/// An image that was made and named on these days of January 1970.
fn dated(layer: &str, made: u8, named: u8, mut more: Value) -> Image {
    let day = |day: u8| format!("1970-01-{day:02}T00:00:00Z");
    more["Id"] = layer.into();
    more["Created"] = day(made).into();
    more["Metadata"] = json!({"LastTagTime": day(named)});
    image(layer, more)
}

fn deployed() -> Value {
    json!({"RepoTags": ["app:latest", ImageTags::of("shop").kept("1")]})
}

fn pulled() -> Value {
    json!({"RepoDigests": ["app@sha256:1"]})
}

/// What the containerd store says of any image.
fn of_containerd(identity: Value) -> Value {
    let mut image = json!({"RepoDigests": ["app@sha256:1"], "Descriptor": {"size": 1}});
    image["Identity"] = identity;
    image
}

fn built(settings: &Value) -> Stage {
    let mut stage = Stage::new(json!({"web": settings}));
    stage.set("web", "build", json!({"context": "."}));
    stage
}

fn make_arm(stage: &mut Stage, host: usize) {
    stage.host(host).engine = serde_json::from_value(json!({"Architecture": "aarch64"})).unwrap();
}

fn first_source(stage: &Stage) -> ImageSource {
    stage.with_plan(|_, plan| plan.services[0].hosts[&0].image.clone()).unwrap()
}

fn all_of(project: &Project) -> UpOptions {
    UpOptions { services: project.select(&[], true).unwrap(), ..UpOptions::default() }
}

/// The hosts that `up` lets pull on the 10th of January, and whether it then builds if the pulls fail.
fn renewal(stage: &Stage, request: ImageRequest) -> (Vec<Vec<usize>>, bool) {
    let project = stage.project().unwrap();
    let renewal = Renewal::new(&project, &stage.cluster, &all_of(&project));
    let groups = renewal.pulls_of_up(&stage.cluster, request, 9 * DAY).into_iter().flat_map(|it| it.groups);
    (groups.map(|group| group.hosts).collect(), !renewal.builds(&stage.cluster, request).is_empty())
}

fn builds(stage: &Stage) -> bool {
    renewal(stage, ImageRequest::default()).1
}

const OF_USER: ImageSource = ImageSource::Copy { from: Holder::User, digest: None };

#[test]
fn an_older_image_of_the_user_does_not_replace_a_deployed_one() {
    for mut stage in [built(&json!({})), Stage::new(json!({"web": {}}))] {
        stage.cluster.images.insert("app".into(), dated("old", 2, 2, json!({})));
        stage.host(1).images.insert("app".into(), dated("new", 3, 4, json!({})));
        assert_eq!(first_source(&stage), OF_USER, "the host has its image by chance");

        stage.host(1).images.insert("app".into(), dated("new", 3, 4, deployed()));
        assert_eq!((first_source(&stage), builds(&stage)), (ImageSource::Present, false));
        let notes = stage.with_plan(|project, plan| passed_over(project, &stage.cluster, plan)).unwrap();
        assert!(notes.first().unwrap().starts_with("host-1 has a newer app"), "{notes:?}");

        stage.cluster.choose(Holder::User, "app", &dated("old", 2, 2, json!({})));
        assert_eq!(first_source(&stage), OF_USER, "it was built a moment ago, from the cache");
        stage.cluster.images.insert("app".into(), dated("newest", 5, 5, json!({})));
        assert_eq!((first_source(&stage), builds(&stage)), (OF_USER, false));
    }
}

#[test]
fn the_sources_decide_if_the_times_disagree() {
    let mut stage = built(&json!({}));
    stage.host(1).images.insert("app".into(), dated("running", 3, 6, deployed()));
    stage.cluster.images.insert("app".into(), dated("rolled back", 4, 4, json!({})));
    assert!(builds(&stage));
    stage.cluster.images.insert("app".into(), dated("named again", 2, 7, json!({})));
    assert!(builds(&stage));

    let marked = json!({"RepoTags": [ImageTags::of("shop").built("app", true)]});
    stage.cluster.images.insert("app".into(), dated("with arguments", 2, 7, marked));
    assert_eq!((first_source(&stage), builds(&stage)), (OF_USER, false));
}

#[test]
fn the_containerd_store_has_digests_also_for_the_users_own_images() {
    let mut stage = Stage::new(json!({"web": {}}));
    stage.cluster.images.insert("app".into(), dated("a", 2, 2, of_containerd(json!({"Build": [{}]}))));
    assert_eq!(first_source(&stage), OF_USER);
    make_arm(&mut stage, 1);
    assert!(stage.refusal().contains("app is for amd64"));
    for identity in [json!({"Pull": [{}]}), json!(null)] {
        stage.cluster.images.insert("app".into(), dated("a", 2, 2, of_containerd(identity)));
        assert_eq!(first_source(&stage), ImageSource::Registry);
    }

    // Before version 1.53 of the API, nothing tells that the image was loaded.
    let mut stage = Stage::new(json!({"web": {}}));
    stage.cluster.images.insert("app".into(), dated("new", 4, 4, of_containerd(json!(null))));
    stage.host(1).images.insert("app".into(), dated("old", 2, 5, of_containerd(json!(null))));
    assert!(matches!(first_source(&stage), ImageSource::Copy { from: Holder::User, .. }));
}

#[test]
fn a_pull_reaches_each_architecture_that_runs_the_service() {
    let mut stage = Stage::new(json!({"web": {"deploy": {"mode": "global"}}}));
    make_arm(&mut stage, 2);
    let always = ImageRequest { pull: true, ..ImageRequest::default() };
    assert_eq!(renewal(&stage, always).0, [vec![0, 2], vec![1]]);
    stage.set("web", "deploy", on(2));
    assert_eq!(renewal(&stage, always).0, [vec![1]]);
    stage.set("web", "pull_policy", json!("never"));
    assert!(renewal(&stage, always).0.is_empty());
}

#[test]
fn an_image_that_can_be_built_is_pulled_first() {
    let mut stage = built(&json!({}));
    let plain = ImageRequest::default();
    assert_eq!(renewal(&stage, plain), (vec![vec![0]], true));
    assert_eq!(renewal(&stage, ImageRequest { build: true, pull: true, ..plain }), (vec![], true));
    stage.host(1).images.insert("app".into(), dated("of a colleague", 2, 2, deployed()));
    assert_eq!(renewal(&stage, plain), (vec![], true));

    stage.host(1).images.insert("app".into(), dated("a", 2, 7, pulled()));
    let policies =
        [("missing", 0), ("always", 1), ("daily", 1), ("weekly", 0), ("every_2d", 1), ("every_3d1h", 0)];
    for (policy, pulls) in policies {
        stage.set("web", "pull_policy", json!(policy));
        assert_eq!(renewal(&stage, plain), (vec![vec![0]; pulls], false), "{policy}");
    }
    assert_eq!(PullPolicy::read("every_1w30s"), PullPolicy::Every(Duration::from_secs(604_830)));
    assert_eq!(PullPolicy::read("every_99999999999w"), PullPolicy::Missing);
}

/// What `up` builds, as in `amd64:web`.
fn planned_builds(stage: &Stage) -> String {
    let project = stage.project().unwrap();
    let builds = Renewal::new(&project, &stage.cluster, &all_of(&project))
        .builds(&stage.cluster, ImageRequest::default());
    let words = builds
        .iter()
        .flat_map(|build| build.services.iter().map(|it| format!("{}:{}", build.architecture, it.name)));
    Vec::from_iter(words).join(" ")
}

#[test]
fn an_image_is_built_for_the_hosts_that_run_it() {
    let mut stage = built(&json!({"deploy": on(2)}));
    make_arm(&mut stage, 2);
    assert_eq!(planned_builds(&stage), "arm64:web");
    stage.cluster.images.insert("app".into(), dated("of plain Compose", 4, 4, json!({})));
    assert_eq!(planned_builds(&stage), "arm64:web");
    stage.host(2).images.insert("app".into(), dated("deployed", 2, 2, json!({"Architecture": "arm64"})));
    assert_eq!(planned_builds(&stage), "arm64:web", "the user's build is not ignored");

    stage.document["services"]["tool"] =
        json!({"image": "tool", "build": {}, "platform": "linux/x86_64", "deploy": on(2)});
    assert_eq!(planned_builds(&stage), "amd64:tool arm64:web");
    stage.document["services"]["worker"] = json!({"deploy": on(3)});
    assert_eq!(planned_builds(&stage), "amd64:tool amd64:web arm64:web");
}

#[test]
fn what_was_just_pulled_is_not_built_over_for_the_users_other_architecture() {
    let mut stage = built(&json!({}));
    stage.cluster.images.insert("app".into(), dated("own", 4, 4, json!({"Architecture": "arm64"})));
    stage.cluster.choose(Holder::Host(0), "app", &dated("a", 2, 5, pulled()));
    assert!(!builds(&stage));
}

#[test]
fn each_architecture_gets_its_own_build() {
    let mut stage = built(&json!({"deploy": {"mode": "global"}}));
    make_arm(&mut stage, 2);
    let tag = |architecture| ImageTags::of("shop").sibling("app", architecture);
    let [amd, mut arm] =
        ["amd64", "arm64"].map(|it| dated(it, 2, 2, json!({"Architecture": it, "RepoTags": [tag(it)]})));
    arm.siblings.push(amd);
    stage.cluster.images.insert("app".into(), arm);
    // The host that has built both has the later one under the name.
    stage.host(1).images.insert(
        "app".into(),
        dated("arm64", 3, 3, json!({"Architecture": "arm64", "RepoTags": [tag("arm64")]})),
    );
    assert_eq!(planned_builds(&stage), "");
    let sent = stage.with_plan(|project, plan| {
        Vec::from_iter(deliveries(project, &stage.cluster, plan).into_iter().map(|it| it.reference))
    });
    assert_eq!(sent.unwrap(), ["amd64", "arm64", "amd64"].map(tag));
}

#[test]
fn compose_builds_only_one_of_the_files_platforms() {
    let file = |platforms: &[&str], architecture: &str| {
        let build = json!({"platforms": platforms, "args": {"A": "$b"}});
        let project = Stage::new(json!({"web": {"build": build}})).project().unwrap();
        let build =
            Build { architecture: architecture.to_owned(), services: project.services.values().collect() };
        build.file(&project).map(|file| file.map(|it| serde_json::from_str::<Value>(&it).unwrap()))
    };
    let both = ["linux/amd64", "linux/arm64/v8"];
    let narrowed = file(&both, "arm64").unwrap().unwrap();
    assert_eq!(narrowed["services"]["web"]["build"], json!({"platforms": [both[1]], "args": {"A": "$$b"}}));
    assert!(file(&both, "riscv64").unwrap_err().to_string().contains("lack linux/riscv64"));
    assert_eq!(file(&[], "arm64"), Ok(None));
}

#[test]
fn the_command_pull_leaves_out_what_compose_does() {
    let pulls = |name: &str, policy: &str| {
        let mut stage = Stage::new(json!({"web": {"image": name, "pull_policy": policy}}));
        stage.host(1).images.insert(name.into(), dated("a", 2, 9, pulled()));
        let project = stage.project().unwrap();
        Renewal::new(&project, &stage.cluster, &all_of(&project)).pulls_of_pull(&stage.cluster, None).len()
    };
    assert_eq!([pulls("app:1", ""), pulls("app:1", "weekly"), pulls("host:5000/app", "missing")], [1; 3]);
    assert_eq!([pulls("app:1", "missing"), pulls("app", "never"), pulls("app", "build")], [0; 3]);
}

#[test]
fn the_images_of_hooks_and_mounts_reach_the_host() {
    let mount = json!({"type": "image", "source": "assets", "target": "/www"});
    let mut stage = Stage::new(
        json!({"web": {"pre_start": [{"image": "tool", "command": ["true"]}], "volumes": [mount]}}),
    );
    stage.host(1).images.insert("app".into(), image("a", json!({})));
    stage.cluster.images.insert("tool".into(), image("b", json!({})));
    let needs = stage.with_plan(|project, plan| {
        Vec::from_iter(
            deliveries(project, &stage.cluster, plan).into_iter().map(|it| (it.name.to_owned(), it.source)),
        )
    });
    assert_eq!(needs.unwrap(), [("assets".to_owned(), ImageSource::Registry), ("tool".to_owned(), OF_USER)]);
}

#[test]
fn a_copy_leaves_out_the_lowest_layers_that_one_image_of_the_host_has() {
    let ids = |layers: &str| Vec::from_iter(layers.chars().map(String::from));
    for (layers, on_host, known) in [
        ("abc", "a abx xbc", "ab"),
        ("abc", "axc", "a"),
        ("abca", "ab", "b"),
        ("ab", "abc", "ab"),
        ("ab", "", ""),
    ] {
        let manifest: ArchiveManifest =
            serde_json::from_value(json!({"Config": "", "Layers": ids(layers)})).unwrap();
        let files = manifest.known_files(&ids(layers), &Vec::from_iter(on_host.split(' ').map(ids)));
        assert_eq!(String::from_iter(files), known, "{layers} to {on_host}");
    }
}

#[test]
fn only_the_projects_unneeded_tags_go() {
    let (shop, other) = (ImageTags::of("shop"), ImageTags::of("shop2"));
    let all = [
        shop.kept("1"),
        shop.twin("1", "id"),
        shop.kept("2"),
        shop.pulled("2"),
        shop.built("app", true),
        other.kept("2"),
    ];
    let listed = all.join("\n");
    assert_eq!(shop.unneeded(&listed, &BTreeSet::from(["1".to_owned()])), all[2..4]);
    assert_eq!(shop.own(&listed), all[..5]);
}

/// A project with its history. Each release has its name as its time.
struct Releases {
    stage: Stage,
    history: History,
}

impl Releases {
    fn new() -> Self {
        Self { stage: Stage::new(json!({"db": {}, "web": {}})), history: History::default() }
    }

    /// The histories around an `up` of these services, or of all. The containers of `web` get the name as their command.
    fn around(&mut self, name: &str, services: &[String]) -> [History; 2] {
        self.stage.set("web", "command", json!([name]));
        let (project, cluster) = (self.stage.project().unwrap(), &self.stage.cluster);
        let options = UpOptions { services: project.select(services, true).unwrap(), ..UpOptions::default() };
        let plan = plan(&project, cluster, &options).unwrap();
        let mut part = ReleasePart::new(&project, cluster, &plan);
        part.time = name.to_owned();
        self.history.around_up(&cluster.hosts, &plan, &options.removed, part)
    }

    fn up(&mut self, name: &str, services: &[String]) {
        let [_, done] = self.around(name, services);
        self.history = serde_json::from_str(&serde_json::to_string(&done).unwrap()).unwrap();
        self.stage.up();
    }

    fn target(&self) -> Option<RollbackTarget<'_>> {
        self.history.target(&self.stage.cluster.hosts)
    }

    /// The names of the target's parts.
    fn goal(&self) -> String {
        let parts = self.target().into_iter().flat_map(|target| &target.release.parts);
        Vec::from_iter(parts.map(|part| part.time.as_str())).join("+")
    }

    fn roll_back(&mut self, succeeds: bool) {
        let (name, [begun, done]) = (self.goal(), self.history.around_rollback(self.target().unwrap()));
        self.history = if succeeds { done } else { begun };
        self.stage.set("web", "command", json!([name]));
        self.stage.up();
    }
}

#[test]
fn a_rollback_goes_to_the_release_before_and_a_second_one_forth() {
    let mut releases = Releases::new();
    releases.up("one", &[]);
    assert_eq!(releases.goal(), "");
    releases.up("two", &[]);
    assert!(releases.around("two", &[]).iter().all(|it| it.says_the_same(&releases.history)));
    releases.up("two", &[]);
    assert_eq!(releases.goal(), "one");
    releases.roll_back(false);
    assert_eq!(releases.goal(), "one", "it was interrupted");
    releases.roll_back(true);
    assert_eq!(releases.goal(), "two");
}

#[test]
fn after_a_change_that_is_no_release_a_rollback_goes_to_the_last_one() {
    let mut releases = Releases::new();
    releases.up("one", &[]);
    releases.up("two", &[]);
    [releases.history, _] = releases.around("failed", &[]);
    releases.up("two", &["db".to_owned()]);
    assert!(releases.target().unwrap().is_current, "that `up` has not mended web");
    releases.up("two", &[]);
    assert_eq!(releases.goal(), "one");

    releases.stage.set("web", "command", json!(["by 0.2.0"]));
    releases.stage.up();
    assert_eq!(releases.goal(), "two");
    releases.roll_back(false);
    assert_eq!(releases.goal(), "two");
    releases.roll_back(true);
    assert_eq!(releases.goal(), "one");
}

#[test]
fn a_release_has_the_other_services_from_the_one_before() {
    let mut releases = Releases::new();
    releases.up("one", &[]);
    releases.up("two", &["web".to_owned()]);
    releases.stage.document["services"]["later"] = json!({});
    releases.up("three", &[]);
    assert_eq!(releases.goal(), "one+two");
    let release = releases.target().unwrap().release;
    assert_eq!(Vec::from_iter(release.parts.iter().flat_map(ReleasePart::services)), ["db", "web"]);
    assert_eq!(release.parts[1].project().unwrap().services["web"].setting("command"), &json!(["two"]));
    assert_eq!(release.later_services(&releases.stage.cluster.hosts), ["later".to_owned()].into());
}

#[test]
fn a_rollback_leaves_the_services_that_ran_before_there_was_a_record() {
    let mut releases = Releases::new();
    releases.stage.up();
    releases.up("one", &["web".to_owned()]);
    releases.up("two", &[]);
    let release = releases.target().unwrap().release;
    assert!(release.later_services(&releases.stage.cluster.hosts).is_empty());
}

#[test]
fn a_host_that_is_off_may_have_the_newest_history() {
    let mut releases = Releases::new();
    releases.up("one", &[]);
    let older = releases.history.clone();
    let [begun, done] = releases.around("two", &[]);
    let hosts = &mut releases.stage.cluster.hosts;
    hosts[1].footprint.history = begun.serial;
    let (history, ahead) = History::newest(hosts, &[Some(&older), None, None]);
    assert_eq!((history.has_release(), history.serial, ahead), (false, done.serial, Some(1)));
    assert_eq!(History::newest(hosts, &[Some(&older), None, Some(&done)]), (done, None));
}

#[test]
fn a_rollback_starts_nothing_on_empty_data() {
    let mut stage =
        Stage::new(json!({"db": {"volumes": [volume("data"), bind("/home/ann/shop/state", false)]}}));
    let check =
        |stage: &Stage| stage.with_plan(|project, plan| check_data(project, &stage.cluster, plan)).unwrap();
    assert!(check(&stage).unwrap_err().to_string().contains("host-1 does not have shop_data"));
    stage.up();
    stage.set("db", "command", json!(["older"]));
    assert_eq!(check(&stage), Ok(()));
}

#[test]
fn a_move_is_no_release_and_a_rollback_leaves_the_service_with_its_data() {
    let mut releases = Releases::new();
    releases.stage.set("db", "volumes", json!([volume("data")]));
    releases.stage.set("db", "deploy", on(2));
    releases.up("one", &[]);
    releases.up("two", &[]);
    releases.stage.set("db", "deploy", json!({}));
    releases.up("two", &[]);
    assert_eq!(releases.goal(), "one");

    releases.stage.set("db", "deploy", on(1));
    let (mut project, cluster) = (releases.stage.project().unwrap(), &releases.stage.cluster);
    let options = all_of(&project);
    assert!(plan(&project, cluster, &options).is_err());
    assert!(follow_data(&mut project, &cluster.hosts)[0].starts_with("db stays with the data on host-2"));
    assert!(!plan(&project, cluster, &options).unwrap().services.iter().any(ServicePlan::has_changes));
}

#[test]
fn a_release_without_volumes_keeps_its_constraints_whatever_data_a_later_one_has() {
    let mut releases = Releases::new();
    releases.stage.set("db", "volumes", json!([volume("data")]));
    releases.stage.set("db", "deploy", on(2));
    releases.up("one", &[]);

    releases.stage.set("db", "volumes", json!([]));
    releases.stage.set("db", "deploy", on(1));
    let (mut project, cluster) = (releases.stage.project().unwrap(), &releases.stage.cluster);
    assert_eq!(follow_data(&mut project, &cluster.hosts), [""; 0]);
    let options = all_of(&project);
    let planned = plan(&project, cluster, &options).unwrap();
    let db = planned.services.iter().find(|it| it.service.name == "db").unwrap();
    let homes = db.hosts.iter().filter(|(_, it)| it.count > 0).map(|(host, _)| cluster.hosts[*host].name());
    assert_eq!(Vec::from_iter(homes), ["host-1"]);
}

#[test]
fn a_copy_of_a_pulled_image_is_not_built_over() {
    let mut stage = built(&json!({}));
    stage.cluster.hosts[1].node.manager = true;
    stage.host(2).images.insert("app".into(), dated("a", 2, 2, pulled()));
    assert!(stage.with_plan(|project, plan| deliveries(project, &stage.cluster, plan)[0].is_pulled).unwrap());
    let copy = dated("a", 2, 3, json!({"RepoTags": [ImageTags::of("shop").pulled("1")]}));
    stage.host(1).images.insert("app".into(), copy);
    assert!(!builds(&stage));
}
