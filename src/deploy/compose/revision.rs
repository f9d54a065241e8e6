//! A revision is the digest of a service's settings, and a random id behind it. Only the id [leaves the service's hosts](revision_id).

use overlay_core::cluster::model::release::{DIGEST_LEN, revision_id};

use super::{ClusterSurvey, sha256};

const ID_LEN: usize = 16;

/// Returns the revision for the settings with this digest. Containers that have them keep theirs, first those of hosts without a mark.
pub(super) fn choose(project: &str, service: &str, digest: &str, cluster: &ClusterSurvey) -> String {
    let mut hosts = Vec::from_iter(&cluster.hosts);
    hosts.sort_by_cached_key(|host| host.project(project).current.contains_key(service));
    let all = hosts.into_iter().flat_map(|host| host.containers_of(service).chain(host.spares_of(service)));
    // A host may say anything, and the revision names a file on the others.
    let is_id = |id: &&str| id.len() <= ID_LEN && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let known = all.filter_map(|it| it.revision().strip_prefix(digest)).find(is_id);
    digest.to_owned() + known.unwrap_or(&sha256(format!("{}{digest}", cluster.seed))[..ID_LEN])
}

/// Whether two revisions are known to have the same settings. Of each, there may only be the id.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    let digests = one.get(..DIGEST_LEN).zip(other.get(..DIGEST_LEN));
    digests.map_or(revision_id(one) == revision_id(other), |(one, other)| one == other)
}
