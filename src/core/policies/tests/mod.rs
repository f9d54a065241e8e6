mod impact;
mod learning;
mod names;
mod selection;

use overlay_api::model::{Direction, Endpoint, IDENTITY_LABEL, Policy, PolicyMode};

use super::Identity;
use crate::cluster::intent::Intent;
use crate::fixtures::{World, attachment};

/// A policy with the rules of each direction, which semicolons separate. `-` leaves a direction alone.
fn policy(name: &str, selector: &str, mode: PolicyMode, rules: [&str; 2]) -> Policy {
    let mut policy = Policy::new(name.parse().unwrap(), selector.parse().unwrap(), mode);
    for (direction, rules) in [Direction::In, Direction::Out].into_iter().zip(rules) {
        let parsed = || rules.split_terminator(';').map(|rule| rule.parse().unwrap()).collect();
        *policy.rules_mut(direction) = (rules != "-").then(parsed);
    }
    policy
}

fn intent_with(policies: impl IntoIterator<Item = Policy>) -> Intent {
    Intent { policies: policies.into_iter().map(|it| (it.name.clone(), it)).collect(), ..World::new().intent }
}

/// Endpoint `n` of a Compose service, given as `project/service`.
fn endpoint(n: u8, service: &str) -> Endpoint {
    let mut endpoint = attachment(n, &World::new().network("mynet"), [10, 1, 0, n]).endpoint;
    endpoint.labels.insert(IDENTITY_LABEL.to_owned(), service.to_owned());
    endpoint
}

fn identity(n: u8, service: &str) -> Identity {
    Identity::of([&endpoint(n, service)], &World::new().intent)
}
