//! Every ordinary edit deploys. For each pair of a file and an edit, `up` and then `rollback` must give what a first `up` of their
//! file gives, with the data kept. Or they refuse before anything changes, and their hint works.
//!
//! | module | content |
//! |---|---|
//! | `agents` | the cluster's networks and services, and the health of backends, by the agents' own rules |
//! | `docker` | the containers and their programs, and the operations of a rollout in simulated time |
//! | `failures` | releases that crash |
//! | `keys` | an edit of each key that is obeyed |

mod agents;
mod docker;
mod failures;
#[path = "../../../../../tests/fixtures/compose_pairs.rs"]
mod files;
mod keys;

use std::fmt::Write as _;
use std::time::Duration;

use self::docker::{Data, Model, Report};
use self::files::Pair;
use super::*;
use crate::compose::json::entries;

/// No sound deployment waits for a time limit, and none lets its clients wait for long.
const MAX_TIME: Duration = Duration::from_secs(59);
const MAX_HOLD: Duration = Duration::from_secs(15);

/// The record has a letter for each shape, which the lab compares with Docker. `.` deploys and rolls back. `u` and `r` say that `up`
/// or `rollback` refuses, and then works as its hint says. `-` is a pair with a file that a first `up` refuses too.
#[test]
fn each_edit_of_each_shape_deploys_and_rolls_back_or_is_refused_with_a_way_that_works() {
    let pairs = files::all();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let ends: Vec<_> = std::thread::scope(|scope| {
        let shares = pairs.chunks(pairs.len().div_ceil(threads));
        let players =
            Vec::from_iter(shares.map(|share| scope.spawn(|| Vec::from_iter(share.iter().map(play)))));
        players.into_iter().flat_map(|player| player.join().unwrap()).collect()
    });
    let mut record = String::new();
    let mut faults = Vec::new();
    for (pair, end) in pairs.iter().zip(ends) {
        if pair.shape == 0 {
            write!(record, "\n{:62}", pair.edit).unwrap();
        }
        record.push(end.unwrap_or_else(|fault| {
            faults.push(format!("{}, shape {}: {fault}", pair.edit, pair.shape));
            '!'
        }));
    }
    assert!(faults.is_empty(), "{record}\n\n{}", faults.join("\n\n"));
    insta::assert_snapshot!("pairs", record);
}

/// Each start and each wait of a rollout fails in turn. Each edit is played with every sixth shape.
#[test]
fn whichever_step_fails_the_ports_stay_open_and_a_rollback_gives_the_former_release() {
    let pairs = files::all();
    let of_edits = pairs.chunk_by(|one, other| one.edit == other.edit).enumerate();
    let sample = of_edits.flat_map(|(number, pairs)| pairs.iter().skip(number % 6).step_by(6));
    let fault =
        |pair: &Pair| Some(format!("{}, shape {}: {}", pair.edit, pair.shape, fail_each_step(pair).err()?));
    let faults = Vec::from_iter(sample.filter_map(fault));
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

fn fail_each_step(pair: &Pair) -> Result<(), String> {
    for step in 0.. {
        let Some(mut model) = first_up(&pair.before)? else { break };
        let first = model.outcome();
        model.failing_step = Some(step);
        let Ok(report) = model.up(&pair.after, UpOptions::default()) else { break };
        if model.failing_step.take().is_some() {
            break;
        }
        let left = model.outcome();
        let (before, after) = (open_ports(&first), open_ports(&left));
        let is_down = before.values().any(|answers| *answers) && !after.values().any(|answers| *answers)
            || after.iter().any(|(port, answers)| !answers && before.get(port) == Some(&true));
        if report.has_succeeded || is_down && !report.needs_rollback {
            return Err(format!("step {step} leaves\n{left}\n{report:?}"));
        }
        change(&mut model, &pair.before, true, first, &Data::new())
            .map_err(|fault| format!("rollback after step {step}: {fault}"))?;
    }
    Ok(())
}

/// The published ports in an outcome, each with whether a backend answers there.
fn open_ports(outcome: &str) -> BTreeMap<&str, bool> {
    let ports = outcome.split("Publish {").skip(1).filter_map(|text| text.split_once(" by "));
    ports.map(|(port, count)| (port, !count.starts_with('0'))).collect()
}

fn play(pair: &Pair) -> Result<char, String> {
    let (Some(mut model), Some(mut fresh)) = (first_up(&pair.before)?, first_up(&pair.after)?) else {
        return Ok('-');
    };
    let first = model.outcome();
    let mut data = model.write_data();
    let is_up_refused = change(&mut model, &pair.after, false, fresh.outcome(), &data)?;
    // If the edit has left data behind, the rollback returns to it.
    data.extend(model.write_data());
    let is_rollback_refused =
        change(&mut model, &pair.before, true, first, &data).map_err(|it| format!("rollback: {it}"))?;
    Ok(if is_up_refused {
        'u'
    } else if is_rollback_refused {
        'r'
    } else {
        '.'
    })
}

fn first_up(file: &Value) -> Result<Option<Model>, String> {
    let mut model = Model::new();
    let Ok(report) = model.up(file, UpOptions::default()) else { return Ok(None) };
    check(&report).map_err(|it| format!("first up: {it}"))?;
    Ok(Some(model))
}

/// Deploys a file with `--remove-orphans`, and returns whether that was refused at first.
fn change(
    model: &mut Model,
    file: &Value,
    is_rollback: bool,
    mut expected: String,
    data: &Data,
) -> Result<bool, String> {
    let mut options = UpOptions { is_rollback, ..UpOptions::default() };
    let mut edited = file.clone();
    let mut hints = Vec::new();
    let report = loop {
        match model.up(&edited, options.clone()) {
            Ok(report) => break report,
            Err(error) if hints.contains(&error.hint().to_owned()) => {
                return Err(format!("{error}\nhint: {}", error.hint()));
            }
            Err(error) => {
                follow_hint(model, &mut options, &mut edited, &error);
                hints.push(error.hint().to_owned());
            }
        }
    };
    check(&report)?;
    if edited != *file {
        expected = first_up(&edited)?.ok_or("the hint's edit is refused")?.outcome();
    }
    let outcome = model.outcome();
    if outcome != expected {
        return Err(format!("it gives\n{outcome}\nand a first `up` gives\n{expected}"));
    }
    match model.lost_data(data).filter(|_| options.start_empty.is_empty()) {
        Some(place) => Err(format!("a container runs without the data in {place}")),
        None => Ok(!hints.is_empty()),
    }
}

fn check(report: &Report) -> Result<(), String> {
    let is_sound = report.faults.is_empty()
        && report.has_succeeded
        && report.time < MAX_TIME
        && report.longest_hold < MAX_HOLD;
    if is_sound { Ok(()) } else { Err(format!("{report:?}")) }
}

/// Runs the commands that a hint names, adds its flags, and gives the service its first constraint.
fn follow_hint(model: &mut Model, options: &mut UpOptions, file: &mut Value, error: &ComposeError) {
    let hint = error.hint();
    for command in hint.split('`').skip(1).step_by(2) {
        match Vec::from_iter(command.split(' '))[..] {
            ["overlayctl", "compose", "down", ref services @ ..] => model.down(services),
            ["overlayctl", "network", "rm", name] => model.agents.remove_network(name),
            _ => {}
        }
    }
    let words = Vec::from_iter(hint.split([' ', '`', ',', ';']));
    options
        .start_empty
        .extend(words.windows(2).filter(|it| it[0] == "--start-empty").map(|it| it[1].to_owned()));
    if let Some(constraint) = words.iter().find(|word| word.starts_with("node.hostname==")) {
        let cause = error.to_string();
        let service = cause.split('.').nth(1).unwrap();
        file["services"][service]["deploy"]["placement"] = json!({"constraints": [constraint]});
        // Only `up` reads an edited file.
        options.is_rollback = false;
    }
}

/// Does what `docker compose config` does with these files.
fn read(file: &Value) -> Result<Project, ComposeError> {
    const DIRECTORY: &str = "/root/shop";
    let long_form = |resolve: &dyn Fn(&str) -> String| {
        let mut document = places::shapes::long_form(file, "shop", resolve);
        for (name, written) in entries(&file["services"]) {
            let service = &mut document["services"][name];
            service["depends_on"] = written["depends_on"].clone();
            if !written["networks"].is_null() || !written["network_mode"].is_null() {
                service["networks"] = written["networks"].clone();
            }
        }
        for (key, network) in entries(&file["networks"]) {
            document["networks"][key] = network.clone();
            document["networks"][key]["name"] =
                network.get("name").cloned().unwrap_or(format!("shop_{key}").into());
        }
        document
    };
    let mut config = long_form(&|path| match path.split_at(1) {
        (".", rest) => format!("{DIRECTORY}{rest}"),
        ("~", rest) => format!("/root{rest}"),
        _ => path.to_owned(),
    });
    config["services"].as_object_mut().unwrap().retain(|_, service| service["profiles"].is_null());
    Project::read(&config.to_string(), &long_form(&str::to_owned).to_string(), Path::new(DIRECTORY))
}
