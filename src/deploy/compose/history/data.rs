//! A rollback leaves data as it is, and where it is.

use std::collections::BTreeMap;

use crate::compose::{ClusterSurvey, ComposeError, ComposeService, Project, ProjectPlan, SurveyedHost};

/// Frees the services from the constraints of an earlier file if their data has moved since, and those that are joined to them.
/// Returns a note for each.
pub fn follow_data(project: &mut Project, hosts: &[SurveyedHost]) -> Vec<String> {
    let home = |service: &ComposeService| {
        // The data may be a later release's, for which this one has no use.
        let mounts_any = !service.stores.is_empty() || service.anonymous_volume.is_some();
        let has_it = |host: &&SurveyedHost| {
            host.footprint.data.contains_key(&service.name)
                && host.containers_of(&service.name).any(|it| mounts_any || it.anonymous_volume().is_some())
        };
        let homes = Vec::from_iter(hosts.iter().filter(has_it));
        (homes.len() == 1 && !service.deploy.is_spread()).then(|| homes[0])
    };
    let mut homes = BTreeMap::new();
    for service in project.services.values() {
        let mut joined = project
            .services
            .values()
            .filter(|other| service.joins.contains(&other.name) || other.joins.contains(&service.name));
        homes
            .extend(home(service).or_else(|| joined.find_map(home)).map(|host| (service.name.clone(), host)));
    }
    let mut notes = Vec::new();
    for (name, service) in &mut project.services {
        let constraints = &mut service.deploy.constraints;
        if let Some(host) = homes.get(name).filter(|host| !constraints.iter().all(|it| it.is_met_by(host))) {
            constraints.clear();
            notes.push(format!(
                "{name} stays with the data on {}, which its constraints of then exclude",
                host.name()
            ));
        }
    }
    notes
}

/// Checks that the plan of a rollback finds the data that its services had. Without the sources, nothing could fill a new directory.
///
/// # Errors
/// A service would start on new data.
pub fn check_data(
    project: &Project,
    cluster: &ClusterSurvey,
    plan: &ProjectPlan<'_>,
) -> Result<(), ComposeError> {
    for service in &plan.services {
        for (host, on_host) in &service.hosts {
            let needs_content = on_host.folders.iter().any(|folder| folder.existing.is_none());
            if let Some(store) =
                on_host.new_data.first().filter(|_| needs_content || !service.has_data_per_host)
            {
                let cause =
                    format!("{} does not have {}", cluster.hosts[*host].name(), project.describe(store));
                let hint = "a rollback starts nothing on empty data; restore it, or run `up` with that release's file";
                return Err(service.service.error("volumes", cause, hint));
            }
        }
    }
    Ok(())
}
