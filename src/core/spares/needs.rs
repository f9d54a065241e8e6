//! A service survives a host only if all services that it needs do.

use std::collections::{BTreeMap, BTreeSet};

use crate::projects::Projects;

/// The services that one needs, directly or through others. A job passes its needs on: a service that waits for a migration
/// uses its database.
pub fn all_needs<'a, I: IntoIterator<Item = &'a str>>(
    service: &'a str,
    needs_of: impl Fn(&'a str) -> I,
) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut open = vec![service];
    while let Some(next) = open.pop() {
        open.extend(needs_of(next).into_iter().filter(|it| *it != service && found.insert(*it)));
    }
    found
}

/// For each `PROJECT/SERVICE` with a spare: the services that it needs, and that have one host and no spare. Each comes with
/// the name of that host.
pub fn uncovered_needs<'a>(projects: &Projects<'a>) -> BTreeMap<String, Vec<(String, &'a str)>> {
    let covered = BTreeSet::from_iter(
        projects.hosts().flat_map(|(_, host)| host.assignments()).map(|(service, _)| service),
    );
    let records = projects.records();
    let of_service = |name: &String| {
        let (project, service) = name.split_once('/')?;
        let services = &records.get(project)?.services;
        let needs = all_needs(service, |it| {
            services.get(it).into_iter().flat_map(|it| &it.needs).map(String::as_str)
        });
        let on_one_host = |need: &str| {
            let wanted = services
                .get(need)
                .filter(|it| it.count() > 0 && !covered.contains(&format!("{project}/{need}")))?;
            let (home, _) = wanted.homes.iter().find(|(_, count)| usize::from(**count) == wanted.count())?;
            Some((need.to_owned(), projects.members.get(home).copied()?.hostname.as_str()))
        };
        Some((name.clone(), needs.into_iter().filter_map(on_one_host).collect()))
    };
    covered.iter().filter_map(of_service).collect()
}
