//! Lets a node join a cluster by itself, with the settings `join_managers` and `join_token_file`. It does so only once in the
//! life of its state directory: a node that has left stays out.

use std::path::Path;
use std::time::Duration;

use overlay_api::model::ManagerHost;
use overlay_api::{ApiError, ClusterJoin, ErrorCode};
use overlay_core::backoff::Backoff;
use overlay_core::config::{JoinFile, SizeLimit};
use overlay_core::text::decode_lossy;
use overlayd_cluster::identity::{Token, TokenError};
use overlayd_cluster::store::Key;
use overlayd_kernel::netlink::Netlink;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{addresses, membership};
use crate::error::internal;
use crate::files;
use crate::localapi::Context;

/// The pause after a failure.
const RETRY: Backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(8) };
/// The pause before a token is shown again to a manager that has refused it. Managers count wrong tokens, and would lock other
/// nodes out too.
const REFUSED_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until this node is a member of a cluster, in whichever way, and records that.
pub(crate) async fn run(context: Context) {
    match context.store.get::<bool>(Key::WasMember) {
        Ok(None) => {}
        Ok(Some(_)) => return explain_leave(&context),
        Err(error) => return warn!(%error, "cannot tell whether this node has been in a cluster"),
    }
    let mut state = context.state.clone();
    // An attempt must not be dropped halfway, so it ends by itself.
    join(&context).await;
    if state.wait_for(|state| state.member.is_some()).await.is_err() {
        return;
    }
    explain_leave(&context);
    let store = context.store.clone();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store.put(Key::WasMember, &true)).await {
        warn!(%error, "cannot record that this node has been in a cluster");
    }
}

/// What `status` says while the node is in no cluster.
pub(crate) fn waiting_for(context: &Context) -> String {
    let progress = context.first_join.borrow();
    format!(
        "a cluster: {}",
        progress.as_deref().unwrap_or("run `overlayctl cluster init` or `overlayctl cluster join`")
    )
}

fn explain_leave(context: &Context) {
    let text = "this node has left one, so it does not join by itself; run `overlayctl cluster join`";
    context.first_join.send_replace((!managers(context).is_empty()).then(|| text.to_owned()));
}

/// Returns the managers to join through: those of the setting, or else the one in the token's file.
fn managers(context: &Context) -> Vec<ManagerHost> {
    if !context.config.join_managers.is_empty() {
        return context.config.join_managers.clone();
    }
    let content = files::read(&context.config.join_token_file, SizeLimit::TOKEN).unwrap_or_default();
    JoinFile::parse(&decode_lossy(&content)).manager.into_iter().collect()
}

async fn join(context: &Context) {
    let mut attempts = Vec::<Attempt>::new();
    let (mut pause, mut state) = (RETRY.min, context.state.clone());
    while context.member().is_err() {
        // The file may arrive later, as a secret of Kubernetes does.
        let managers = managers(context);
        if !attempts.iter().map(|attempt| &attempt.manager).eq(&managers) {
            attempts = managers.into_iter().map(|manager| Attempt { manager, refused: None }).collect();
            context.first_join.send_replace(Some("this node is joining by itself".to_owned()));
        }
        if attempts.is_empty() {
            let file = &context.config.join_token_file;
            context.first_join.send_replace(file.exists().then(|| format!(
                "{} names no manager; save the whole output of `overlayctl cluster join-token worker` there, or run \
                 `overlayctl cluster join`",
                file.display()
            )));
        } else {
            let Err(causes) = ask_managers(context, &mut attempts).await else { return };
            let progress = Some(format!("this node tries to join by itself: {causes}"));
            if context.first_join.send_replace(progress.clone()) != progress {
                warn!(causes, "cannot join the cluster yet");
            }
        }
        tokio::select! {
            () = sleep(pause) => pause = RETRY.after(pause),
            _ = state.wait_for(|state| state.member.is_some()) => return,
        }
    }
}

/// Asks one manager after the other. The token is read each time, since it may arrive later or be replaced.
async fn ask_managers(context: &Context, attempts: &mut [Attempt]) -> Result<(), String> {
    let describe = |error: ApiError| match &error.hint {
        Some(hint) => format!("{error} (hint: {hint})"),
        None => error.error,
    };
    let token = read_token(&context.config.join_token_file).map_err(describe)?;
    let mut causes = Vec::new();
    for attempt in attempts {
        match attempt.run(context, &token).await {
            Err(error) if context.member().is_err() => causes.push(describe(error)),
            _ => return Ok(()),
        }
    }
    causes.dedup();
    Err(causes.join("; "))
}

/// The attempts to join through one manager.
struct Attempt {
    manager: ManagerHost,
    /// The token that it has refused last, when, and why.
    refused: Option<(Token, Instant, ApiError)>,
}

impl Attempt {
    async fn run(&mut self, context: &Context, token: &Token) -> Result<(), ApiError> {
        if let Some((refused, at, error)) = &self.refused
            && refused == token
            && at.elapsed() < REFUSED_INTERVAL
        {
            return Err(error.clone());
        }
        // These fail until the host's network is up, which is no refusal.
        let manager = addresses::of_manager(&self.manager).await?;
        let peer = Some(manager.ip());
        let listen_addr =
            addresses::of_setting(context, context.config.join_listen_addr.as_ref(), peer).await?;
        let advertise_addr =
            addresses::of_setting(context, context.config.advertise_addr.as_ref(), peer).await?;
        let route = Netlink::open().map_err(internal)?.source_towards(peer).await;
        route.map_err(|error| ApiError::new(ErrorCode::Unavailable, format!("{error:#}")))?;
        let request = ClusterJoin { token: token.to_string(), manager, advertise_addr, listen_addr };
        match membership::join(context.clone(), request).await {
            Ok(joined) => {
                info!(%manager, role = %joined.role, "joined the cluster");
                Ok(())
            }
            Err(error) => {
                self.refused = (error.code == ErrorCode::Invalid)
                    .then(|| (token.clone(), Instant::now(), error.clone()));
                Err(error)
            }
        }
    }
}

pub(super) fn read_token(file: &Path) -> Result<Token, ApiError> {
    let invalid = |cause: &dyn std::fmt::Display| {
        ApiError::new(ErrorCode::Invalid, format!("{}: {cause}", file.display()))
            .hint("save the output of `overlayctl cluster join-token -q worker` there")
    };
    let content = files::read(file, SizeLimit::TOKEN).map_err(|error| invalid(&error))?;
    let text = decode_lossy(&content);
    JoinFile::parse(&text).token.parse().map_err(|error: TokenError| invalid(&error))
}
