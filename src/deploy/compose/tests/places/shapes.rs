//! Plays the histories of `tests/fixtures/compose-shapes.yaml` on the model. A lab plays the same ones on Docker.

use overlay_core::services::yaml;

use super::super::*;
use super::history::rendered;
use super::world::{World, place_at};
use crate::compose::json::{entries, items, text};

const SHAPES: &str = include_str!("../../../../../tests/fixtures/compose-shapes.yaml");
const DIRECTORY: &str = "/root/shop";

#[test]
fn files_in_common_shapes_keep_their_hosts_their_data_and_their_refusals() {
    let mut differences = Vec::new();
    for file in SHAPES.split("---\n").skip(1) {
        let mut world = World::default();
        for (step, expected) in file.lines().filter_map(|line| line.strip_prefix("# $ ")?.split_once(" =>")) {
            let outcome = play(&mut world, file, step);
            if outcome.as_deref().unwrap_or("refused") != expected.trim() {
                differences.push(format!("{file}`{step}` gives {outcome:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

fn play(world: &mut World, file: &str, step: &str) -> Result<String, ComposeError> {
    let variables: BTreeMap<_, _> = step.split(' ').filter_map(|word| word.split_once('=')).collect();
    let words: Vec<_> = step.split(' ').skip(variables.len()).collect();
    let project = read(file, &variables, words[0] == "run")?;
    let cluster = survey(world, &project);
    let project = project.settled(&cluster.hosts)?;
    let name = project.name.as_str();
    match words[..] {
        ["kill", service] => {
            world.hosts.iter_mut().for_each(|it| it.set_running(&it.containers_of(name, service), false));
        }
        ["down"] => {
            let teardown =
                Teardown { project: name, file: &KnownFile::Missing, services: &[], volumes: false };
            for (index, host) in cluster.hosts.iter().enumerate() {
                let inventory = Inventory::default();
                let plan = teardown.on_host(&host.footprint, host.survey().unwrap(), &inventory);
                world.hosts[index].remove(host.containers());
                world.record(name, index, &teardown.footprint_after(&host.footprint, &plan));
            }
        }
        ["run", _, service] => {
            let one_off = OneOff { service, node: None };
            deploy(
                world,
                &project,
                &UpOptions { services: one_off.readers(&project, &cluster), ..UpOptions::default() },
            )?;
            let input = one_off.input(&project, &survey(world, &project))?;
            let (host, plan) = input.plan()?;
            world.record(name, host, &input.footprint(&plan, host));
        }
        _ => {
            let named: Vec<_> =
                words[1..].iter().filter(|word| !word.starts_with('-')).map(ToString::to_string).collect();
            let with =
                |flag| if words.contains(&flag) { project.select(&named, false).unwrap() } else { [].into() };
            let (start_empty, renew_volumes) = (with("--start-empty"), with("--renew-anon-volumes"));
            deploy(
                world,
                &project,
                &UpOptions {
                    services: project.select(&[], true)?,
                    start_empty,
                    renew_volumes,
                    ..UpOptions::default()
                },
            )?;
        }
    }
    Ok(read_and_write(world, name))
}

pub(crate) fn survey(world: &World, project: &Project) -> ClusterSurvey {
    let mut cluster = world.survey(&project.name);
    for host in &mut cluster.hosts {
        host.node.hostname = host.name().replace("host-", "n");
        let answers = host.idle_volume_paths(project).into_iter().map(|key| (key.clone(), key.1 == "/libs"));
        if let Access::Answered(survey) = &mut host.access {
            survey.has_image_files = answers.collect();
        }
    }
    cluster
}

fn deploy(world: &mut World, project: &Project, options: &UpOptions) -> Result<(), ComposeError> {
    let cluster = survey(world, project);
    let plan = plan(project, &cluster, options)?;
    let mut rollout = Rollout::new(project, &cluster, &plan, &options.removed, None);
    let mut open = rollout.start();
    while let Some(operation) = open.pop() {
        let mut answer = Answer::Done;
        match &operation {
            Operation::Host(host, HostAction::Record(footprint)) => {
                world.record(&project.name, *host, footprint);
            }
            Operation::Containers { host, action: ContainerAction::Remove(gone), .. } => {
                world.hosts[*host].remove(gone);
            }
            Operation::Containers { action: ContainerAction::Await(..), .. } => {
                answer = Answer::Progress(Progress::Serves);
            }
            Operation::Containers { service, host, action: ContainerAction::Create { creation, .. } } => {
                let service = &plan.services[*service];
                let list =
                    |world: &World| world.hosts[*host].containers_of(&project.name, &service.service.name);
                let file = with_volumes(
                    &rendered(project, &cluster, service, *host),
                    &service.hosts[host].anonymous,
                )
                .unwrap();
                let (count, former) = match *creation {
                    Creation::Add(count) => (count, Vec::new()),
                    Creation::Recreate(count) => (count, list(world)),
                };
                world.hosts[*host].remove(&former);
                for _ in 0..count {
                    let container = world.create(
                        &project.name,
                        *host,
                        &file,
                        if service.renews_volumes { &[] } else { &former },
                    );
                    world.hosts[*host].containers.push(container);
                }
                let created = list(world);
                world.hosts[*host].set_running(&created, true);
                answer = Answer::Containers(list(world));
            }
            _ => {}
        }
        open.extend(rollout.step(Event { operation, answer }));
    }
    assert!(rollout.has_succeeded());
    Ok(())
}

/// Describes the running containers, which then write to their mounts.
pub(crate) fn read_and_write(world: &mut World, project: &str) -> String {
    let (row, mut described) = (world.tick(), Vec::new());
    for (number, host) in (1..).zip(&mut world.hosts) {
        for container in host.containers.iter().filter(|it| it.runs() && it.label(PROJECT_LABEL) == project) {
            let mut has_found = false;
            for mount in container.written_mounts() {
                let rows = host.places.get_mut(&place_at(container, &mount.destination).unwrap()).unwrap();
                has_found |= rows.iter().any(|earlier| *earlier < row);
                rows.insert(row);
            }
            described.push(format!("{}@{number}{}", container.service(), if has_found { "*" } else { "" }));
        }
    }
    described.sort();
    described.join(" ")
}

/// Does what `docker compose config` does with these files.
fn read(file: &str, variables: &BTreeMap<&str, &str>, has_tools: bool) -> Result<Project, ComposeError> {
    let mut parts = file.split("${");
    let mut file = parts.next().unwrap().to_owned();
    for (variable, rest) in parts.map(|part| part.split_once('}').unwrap()) {
        let (name, default) = variable.split_once(":-").unwrap();
        file.extend([variables.get(name).unwrap_or(&default), rest]);
    }
    let name = variables.get("COMPOSE_PROJECT_NAME").unwrap_or(&"shop");
    let resolve = |path: &str| match path.split_at(1) {
        (".", rest) => format!("{DIRECTORY}{rest}"),
        ("~", rest) => format!("{}{rest}", variables.get("HOME").unwrap_or(&"/root")),
        _ => path.to_owned(),
    };
    let written = to_json(&yaml::read(file.as_bytes()).unwrap());
    let mut config = long_form(&written, name, &resolve);
    config["services"]
        .as_object_mut()
        .unwrap()
        .retain(|_, service| has_tools || service["profiles"].is_null());
    Project::read(
        &config.to_string(),
        &long_form(&written, name, &str::to_owned).to_string(),
        Path::new(DIRECTORY),
    )
}

pub(crate) fn long_form(file: &Value, name: &str, resolve: &dyn Fn(&str) -> String) -> Value {
    let mount = |short: &Value| match Vec::from_iter(text(short).split(':'))[..] {
        [source, target, ref options @ ..] => {
            let kind = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
            json!({"type": kind, "source": resolve(source), "target": target, "read_only": options == ["ro"]})
        }
        _ => json!({"type": "volume", "target": short}),
    };
    let mut document = json!({"name": name, "networks": {"default": {"name": format!("{name}_default")}}});
    for (key, short) in entries(&file["services"]) {
        let mut service = short.clone();
        service["networks"] = json!({"default": null});
        service["volumes"] = items(&short["volumes"]).iter().map(mount).collect();
        service["secrets"] =
            items(&short["secrets"]).iter().map(|source| json!({"source": source})).collect();
        service["depends_on"] =
            items(&short["depends_on"]).iter().map(|other| (text(other), json!({}))).collect();
        document["services"][key] = service;
    }
    entries(&file["volumes"])
        .for_each(|(key, _)| document["volumes"][key]["name"] = format!("{name}_{key}").into());
    entries(&file["secrets"])
        .for_each(|(key, it)| document["secrets"][key]["file"] = resolve(text(&it["file"])).into());
    document
}

fn to_json(value: &yaml::Value) -> Value {
    match value {
        yaml::Value::List(items) => items.iter().map(to_json).collect(),
        yaml::Value::Map(_) => value.entries().map(|(key, value)| (key, to_json(value))).collect(),
        _ => value.text().map_or(Value::Null, |text| text.parse::<u64>().map_or(text.into(), Value::from)),
    }
}
