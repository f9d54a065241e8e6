//! Asks this node's resolvers about the names in a command, so that the command can say where a rule by name does not help.

use std::net::SocketAddr;

use overlay_api::model::Peer;
use overlay_api::{ApiError, PolicyCheck, TraceQuery, Verdict};
use overlay_core::cluster::intent::Intent;
use overlay_core::diagnosis::trace::{Host, Target};
use overlay_core::policies::{ResolvedNames, WILDCARD_CAVEAT, new_exact_names};

use crate::containers::gateway::resolve_names;
use crate::localapi::Context;

/// Resolves the exact names to which a change newly allows connections.
pub(super) async fn resolve_new(context: &Context, old: &Intent, new: &Intent) -> ResolvedNames {
    resolve_names(&context.config.resolv_conf, new_exact_names(old, new)).await
}

/// Has a connection judged. If a rule by name allows it, the result also says why it may fail all the same. A name that opens none of
/// its addresses is judged as such an address.
pub(super) async fn check(
    context: &Context,
    intent: &Intent,
    query: &TraceQuery,
    judge: impl Fn(&TraceQuery) -> Result<PolicyCheck, ApiError>,
) -> Result<PolicyCheck, ApiError> {
    let mut check = judge(query)?;
    let allowing = check.ends.iter().filter(|end| end.verdict == Verdict::Allowed);
    let patterns = Vec::from_iter(allowing.filter_map(|end| match &end.rule.as_ref()?.peer {
        Peer::Dns(pattern) => Some(pattern.clone()),
        _ => None,
    }));
    let target = query.to.parse::<Target>().ok().filter(|_| !patterns.is_empty());
    let Some(Target { host: Host::Name(name), port }) = target else { return Ok(check) };
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let resolved = resolve_names(&context.config.resolv_conf, [name.as_str()].into()).await;
    if let Some(address) = resolved.only_closed(&name, intent) {
        let to = match port {
            Some((protocol, port)) => format!("{}/{protocol}", SocketAddr::new(address, port)),
            None => address.to_string(),
        };
        check = judge(&TraceQuery { from: query.from.clone(), to }).unwrap_or(check);
    } else if patterns.iter().any(|pattern| pattern.as_str() != name) {
        check.warnings.push(WILDCARD_CAVEAT.to_owned());
    }
    check.warnings.extend(resolved.warnings(intent));
    Ok(check)
}
