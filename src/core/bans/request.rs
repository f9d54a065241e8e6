//! Decides what a user's request changes: the managers' bans, this node's own, or both.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use overlay_api::model::{Ban, BanTarget, Name, NodeId, Prefix};
use overlay_api::text::{Hinted, items, list};
use overlay_api::{ApiError, BanAdd, BanChange, BanImport, BanRemove, ErrorCode};

use super::list::{CHECK_THE_DOWNLOAD, read_list, without_host_bits};
use super::local::{self, LocalBans};
use super::protected::Protected;
use crate::cluster::facts::MAX_LOCAL_BANS;
use crate::cluster::intent::{BanCommand, Intent, ban_key};

/// How many prefixes or services a message names.
const MAX_NAMED: usize = 5;
/// The addresses by which backends without IPv6 know their IPv6 clients.
const NAT64_ALIASES: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(248, 0, 0, 0)), 6);

/// The node that takes a request.
pub struct Asker<'a> {
    /// Its id.
    pub me: NodeId,
    /// The intent.
    pub intent: &'a Intent,
    /// The bans that nodes have made without the managers.
    pub local: &'a LocalBans,
    /// The services that have a backend on it.
    pub served: BTreeSet<Name>,
    /// The services of the cluster whose containers have ports that Docker publishes.
    pub with_docker_ports: BTreeSet<Name>,
    /// The addresses of all nodes' hosts, and the subnets of their bridges.
    pub of_hosts: Vec<IpNet>,
    /// The user who asks.
    pub user: &'a str,
    /// The time in seconds since the Unix epoch.
    pub now: u64,
}

/// What a request changes.
#[derive(Debug, Default)]
pub struct Decision {
    /// The command for the managers, if they are needed.
    pub command: Option<BanCommand>,
    /// This node's own bans from now on, if they change.
    pub own: Option<Vec<Ban>>,
    /// The response.
    pub change: BanChange,
}

/// What a user names to end bans.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Target<'a> {
    Prefix(IpNet),
    List(&'a str),
}

impl<'a> Target<'a> {
    fn written(text: &'a str) -> Self {
        text.parse::<Prefix>().map_or(Self::List(text), |prefix| Self::Prefix(prefix.canonical()))
    }

    fn of(ban: &'a Ban) -> Self {
        ban.prefix()
            .map_or_else(|| Self::List(ban.list().map_or("", |(name, _)| name.as_str())), Self::Prefix)
    }
}

impl Asker<'_> {
    /// Decides on bans that the managers keep.
    ///
    /// # Errors
    /// A client or a service is invalid, or a ban needs `--force`.
    pub fn add(&self, request: &BanAdd) -> Result<Decision, ApiError> {
        let change = self.draft(request, &self.services(&request.services)?)?;
        let command = BanCommand { add: change.bans.clone(), now: self.now, ..BanCommand::default() };
        Ok(Decision { command: Some(command), own: None, change })
    }

    /// Decides on bans that this node makes without the managers.
    ///
    /// # Errors
    /// As [`Asker::add`], or a worker may not make these bans.
    pub fn add_locally(&self, request: &BanAdd) -> Result<Decision, ApiError> {
        let forbidden = |cause: String| {
            ApiError::new(ErrorCode::Forbidden, cause)
                .hint(format!("run it on a manager: {}", self.intent.describe_managers()))
        };
        let mut services = self.services(&request.services)?;
        if let Some(name) = services.iter().find(|name| !local::may_serve(self.intent, self.me, name)) {
            return Err(forbidden(format!(
                "a worker bans only for the services that it may serve, and constraints keep {name} from this node"
            )));
        }
        if services.is_empty() {
            services = self.served.iter().filter(|name| self.is_published(name)).cloned().collect();
        }
        if services.is_empty() {
            let cause = "by default, a worker bans only for the services that it serves, and none of these is published";
            return Err(ApiError::new(ErrorCode::Forbidden, cause).hint("name a service with --service"));
        }
        if services.len() > local::MAX_SERVICES {
            let cause = format!("a worker bans for at most {} services at once", local::MAX_SERVICES);
            return Err(ApiError::new(ErrorCode::Forbidden, cause).hint("name some with --service"));
        }
        let mut unforced = request.clone();
        unforced.force = false;
        let mut change = self.draft(&unforced, &services).map_err(|error| match error.code {
            ErrorCode::Conflict if request.force => {
                forbidden(format!("{}, and a worker cannot force that", error.error))
            }
            _ => error,
        })?;
        let mut prefixes = change.bans.iter().filter_map(Ban::prefix);
        if let Some(prefix) = prefixes.find(|prefix| prefix.prefix_len() < local::shortest(*prefix)) {
            return Err(forbidden(format!(
                "{prefix} is wider than the /{} that a worker may ban",
                local::shortest(prefix)
            )));
        }
        let latest = self.now + local::MAX_DURATION;
        if change.bans.iter().any(|ban| ban.until.is_none_or(|until| until > latest)) {
            change.bans.iter_mut().for_each(|ban| ban.until = Some(latest));
            change
                .warnings
                .push("the ban ends after 30 days; only a manager can make a longer one".to_owned());
        }
        for ban in &mut change.bans {
            // A manager may have lifted the same ban within this second.
            while self.intent.has_lifted(self.me, ban) {
                ban.since += 1;
            }
        }
        let keys: BTreeSet<_> = change.bans.iter().map(ban_key).collect();
        let kept = self.own().filter(|ban| !keys.contains(&ban_key(ban)));
        let own: Vec<_> = kept.chain(&change.bans).cloned().collect();
        if own.len() > MAX_LOCAL_BANS {
            let error = ApiError::new(
                ErrorCode::Forbidden,
                format!("a worker has at most {MAX_LOCAL_BANS} bans at a time"),
            );
            return Err(error.hint("ban for a shorter time, or import a list on a manager"));
        }
        Ok(Decision { command: None, own: Some(own), change })
    }

    /// Decides which bans end.
    ///
    /// # Errors
    /// There is no such ban, or this node is a worker that has not made any of them.
    pub fn remove(&self, request: &BanRemove) -> Result<Decision, ApiError> {
        let author = request.author.as_ref().map(|name| self.author(name.as_str()));
        let mut found = BTreeMap::from_iter(request.targets().map(|it| (Target::written(it), Vec::new())));
        let of_managers = self.intent.bans.values().map(|ban| (None, ban));
        let of_nodes = self.local.in_force(self.intent, self.now).map(|(node, ban)| (Some(node), ban));
        for (node, ban) in of_managers.chain(of_nodes) {
            if let Some(meant) = found.get_mut(&Target::of(ban))
                && author.as_ref().is_none_or(|author| ban.author == *author)
                && !ban.has_ended(self.now)
            {
                meant.push((node, ban));
            }
        }
        let mut command = BanCommand { now: self.now, ..BanCommand::default() };
        let (mut decision, mut own) = (Decision::default(), BTreeSet::new());
        let is_manager = self.intent.is_manager(self.me);
        for target in request.targets() {
            let Some(mut meant) = found.remove(&Target::written(target)) else { continue };
            let Some((_, first)) = meant.first().copied() else {
                if author.is_some() {
                    continue;
                }
                let cause = format!("there is no ban of {target:?}, and no list of that name");
                return Err(ApiError::new(ErrorCode::NotFound, cause).hint("`overlayctl ban ls` lists them"));
            };
            meant.retain(|(node, _)| is_manager || *node == Some(self.me));
            if meant.is_empty() {
                return Err(ApiError::new(ErrorCode::Forbidden, format!("a worker cannot end {first}"))
                    .hint(format!("run it on a manager: {}", self.intent.describe_managers())));
            }
            for (node, ban) in meant {
                match node {
                    Some(node) if node == self.me => _ = own.insert(ban),
                    Some(node) => command.lift.push((node, ban.clone())),
                    None => command.remove.push(ban_key(ban)),
                }
                decision.change.bans.push(ban.clone());
            }
        }
        decision.own =
            (!own.is_empty()).then(|| self.own().filter(|it| !own.contains(it)).cloned().collect());
        decision.command = (!command.lift.is_empty() || !command.remove.is_empty()).then_some(command);
        Ok(decision)
    }

    /// Returns the prefixes that a new version of a list bans, and the warning about those that it spares.
    ///
    /// # Errors
    /// The file is no list, or looks like a failed download.
    pub fn import(&self, name: &Name, request: &BanImport) -> Result<(Vec<IpNet>, Option<String>), ApiError> {
        let invalid = |flaw: Hinted| ApiError::new(ErrorCode::Invalid, flaw.cause).hint(flaw.hint);
        let protected = self.protected(&self.services(&request.services)?);
        let file = read_list(&request.text).map_err(invalid)?;
        let spared = file.prefixes.iter().filter_map(|prefix| {
            Some(format!("{} ({})", BanTarget::Prefix(*prefix), protected.covered_by(*prefix)?))
        });
        let spared: Vec<_> = spared.collect();
        let mut prefixes: Vec<_> = protected.spare(&file.prefixes).collect();
        prefixes.sort_unstable();
        prefixes.dedup();
        // The page of an error often names the address of whoever has asked.
        if prefixes.is_empty() && !file.is_of_crowdsec {
            let cause =
                format!("the list has only the cluster's own addresses: {}", list(&spared, MAX_NAMED));
            return Err(invalid(Hinted::new(cause, CHECK_THE_DOWNLOAD)));
        }
        if let Some(BanTarget::List { prefixes: former, .. }) =
            self.intent.bans.get(&name.to_string()).map(|it| &it.target)
            && let Some(doubt) = file.doubt.filter(|_| 10 * prefixes.len() < 9 * former)
        {
            let (Hinted { cause, hint, .. }, now) = (doubt, prefixes.len());
            let cause = format!("the file {cause}, and would shrink the list from {former} to {now}");
            return Err(invalid(Hinted::new(cause, hint)));
        }
        let warning =
            || format!("the cluster's own addresses are not banned in {}", list(&spared, MAX_NAMED));
        Ok((prefixes, (!spared.is_empty()).then(warning)))
    }

    /// The names of the services that a request refers to.
    ///
    /// # Errors
    /// One does not exist.
    pub fn services(&self, references: &[String]) -> Result<BTreeSet<Name>, ApiError> {
        references.iter().map(|reference| Ok(self.intent.service(reference)?.name.clone())).collect()
    }

    /// The author of the bans that this user makes here.
    pub fn author(&self, user: &str) -> String {
        format!("{user}@{}", self.intent.hostname(self.me))
    }

    fn is_published(&self, service: &Name) -> bool {
        self.with_docker_ports.contains(service)
            || self.intent.service_named(service).is_some_and(|it| !it.publish.is_empty())
    }

    fn own(&self) -> impl Iterator<Item = &Ban> {
        self.local.in_force(self.intent, self.now).filter(|(node, _)| *node == self.me).map(|(_, ban)| ban)
    }

    fn protected(&self, services: &BTreeSet<Name>) -> Protected {
        let affected =
            self.intent.services.values().filter(|it| services.is_empty() || services.contains(&it.name));
        Protected::new(self.intent, affected, &self.of_hosts)
    }

    fn draft(&self, request: &BanAdd, services: &BTreeSet<Name>) -> Result<BanChange, ApiError> {
        let invalid = |cause: String| {
            ApiError::new(ErrorCode::Invalid, cause)
                .hint("write it as in `overlayctl ban add 203.0.113.7 2001:db8::/48 --for 10m --service web`")
        };
        let read = |client: &str| {
            let prefix = client.parse::<Prefix>().map_err(|error| invalid(error.to_string()))?;
            without_host_bits(prefix).map_err(|flaw| {
                ApiError::new(ErrorCode::Invalid, format!("{client} is {}", flaw.cause)).hint(flaw.hint)
            })
        };
        let clients: BTreeSet<_> = items(&request.clients.join(" ")).map(read).collect::<Result<_, _>>()?;
        if clients.is_empty() || request.duration.is_some_and(|duration| duration.0 == 0) {
            return Err(invalid("a ban needs a client, and a time above 0".to_owned()));
        }
        let (protected, mut change) = (self.protected(services), BanChange::default());
        let author = self.author(request.author.as_ref().map_or(self.user, Name::as_str));
        for prefix in clients {
            let mut ban = Ban::new(BanTarget::Prefix(prefix), &author, self.now);
            if NAT64_ALIASES.contains(&prefix) && !request.force {
                let cause = format!(
                    "{} is an alias for IPv6 clients, and bans judge their own addresses",
                    ban.target
                );
                return Err(ApiError::new(ErrorCode::Conflict, cause).hint(format!(
                    "`overlayctl flow ls --filter address={}` on the backend's node shows the client; \
                     in a network with IPv6, a backend that listens on :: sees the client itself",
                    prefix.addr()
                )));
            }
            if let Some(what) = protected.covered_by(prefix).filter(|_| !request.force) {
                let cause =
                    format!("{} covers {what}, so its ban would shut out more than one client", ban.target);
                return Err(ApiError::new(ErrorCode::Conflict, cause).hint(
                    "if a log has this address, SNAT or a proxy hides the real client; to ban it all the same, add --force on a manager",
                ));
            }
            ban.services.clone_from(services);
            // The present second has begun already.
            ban.until = request.duration.map(|duration| self.now + u64::from(duration.0) + 1);
            change.bans.push(ban);
        }
        let unpublished = services.iter().filter(|name| !self.is_published(name));
        change.warnings.extend(
            unpublished.map(|name| format!("{name} has no published port, so nothing is dropped yet")),
        );
        Ok(change)
    }
}
