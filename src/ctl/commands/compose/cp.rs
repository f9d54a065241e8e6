//! `compose cp`. This machine's `docker cp` does the work, so paths mean what they mean there.

use std::io::{self, Read as _, Write};
use std::num::NonZeroUsize;
use std::process::{Child, Stdio};

use clap::Args;
use overlay_deploy::compose::{Access, SurveyedHost};

use super::hosts::{Logins, Placed, check_access, containers};
use super::{Invocation, count};
use crate::error::{Error, failure};
use crate::steps::{self, Reporter};

#[derive(Debug, Args)]
pub(super) struct CpArgs {
    /// NAME:PATH in a service, a path of this machine, or "-" for a tar archive on the standard input
    #[arg(value_name = "SOURCE")]
    from: String,
    /// NAME:PATH in a service, a path of this machine, or "-" for a tar archive on the standard output
    #[arg(value_name = "TARGET")]
    to: String,
    /// Use only containers on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Use only this one of the containers, in the order of "compose ps"
    #[arg(long, value_name = "NUMBER")]
    index: Option<NonZeroUsize>,
    /// Also use the containers of "compose run"
    #[arg(long)]
    all: bool,
    /// Keep the owners of the files
    #[arg(short, long)]
    archive: bool,
    /// Copy what SOURCE leads to, if it is a link
    #[arg(short = 'L', long)]
    follow_link: bool,
}

/// The service and the path that a word names, unless it is a path of this machine. As with Compose, that may have a colon if it
/// starts with `/` or `.`.
fn in_service(word: &str) -> Option<(&str, &str)> {
    word.split_once(':').filter(|(service, _)| !service.is_empty() && !word.starts_with(['/', '.']))
}

pub(super) fn run(invocation: Invocation<'_>, args: &CpArgs) -> Result<(), Error> {
    let Invocation { client, source, progress, .. } = invocation;
    let project = &source.project_name()?;
    let (service, is_inward) = match (in_service(&args.from), in_service(&args.to)) {
        (Some((service, _)), None) => (service, false),
        (None, Some((service, _))) => (service, true),
        (Some(_), Some(_)) => {
            let hint = "copy to this machine first; write a path of this machine that has a colon as ./PATH";
            return Err(failure("both sides name a service", hint));
        }
        (None, None) => {
            return Err(failure("neither side names a service", "write one as in web:/etc/hosts"));
        }
    };
    let logins = Logins::new(client)?;
    let hosts = logins.find(project)?;
    let mut placed = candidates(&logins, &hosts, project, service, args, progress)?;
    let number = placed.len();
    if let Some(index) = args.index.or((!is_inward).then_some(NonZeroUsize::MIN)) {
        placed = Vec::from_iter(placed.into_iter().nth(index.get() - 1));
    }
    let missed = hosts.iter().filter(|_| is_inward && args.index.is_none() || number == 0);
    let mut errors = Vec::new();
    for (host, error) in missed.filter_map(|host| Some((host, absence(host, service, args)?))) {
        check_access(std::slice::from_ref(host), None, &[])?;
        errors.push(error);
    }
    if placed.is_empty() && errors.is_empty() {
        let place = args.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let cause = format!("{service} has {}{place}", count(number, "container"));
        return Err(failure(cause, "`overlayctl compose ps` lists them"));
    }
    let results = Reporter::show(progress, |reporter| match args.from == "-" {
        true => copy_input(&placed, args, reporter),
        false => steps::map(&placed, |one| finish(one, start(one, args, Stdio::null(), reporter)?)),
    });
    errors.extend(results.into_iter().filter_map(Result::err));
    if errors.is_empty() { Ok(()) } else { Err(Error::Several(errors)) }
}

/// The containers of a service, also the stopped ones.
fn candidates(
    logins: &Logins<'_>,
    hosts: &[SurveyedHost],
    project: &str,
    service: &str,
    args: &CpArgs,
    progress: &mut dyn Write,
) -> Result<Vec<Placed>, Error> {
    let mut one_offs = Vec::new();
    for index in (0..hosts.len()).filter(|index| args.all && hosts[*index].survey().is_some()) {
        let host = logins.host(index)?;
        let own = host.one_offs(project)?.into_iter().filter(|it| it.service() == service);
        one_offs.extend(own.map(|container| (host.clone(), container)));
    }
    let mut placed = match containers(logins, hosts, &[service.to_owned()], progress) {
        Err(_) if !one_offs.is_empty() => Vec::new(),
        placed => placed?,
    };
    // What a move has left behind has an old or incomplete copy of the data.
    let is_left = |name: &str| {
        hosts.iter().any(|it| it.name() == name && it.footprint.mark_of_service(service).is_some())
    };
    placed.extend(one_offs);
    placed
        .retain(|(host, _)| !is_left(&host.name) && args.node.as_ref().is_none_or(|node| *node == host.name));
    Ok(placed)
}

/// The error for a host that does not answer, if the copy concerns it.
fn absence(host: &SurveyedHost, service: &str, args: &CpArgs) -> Option<Error> {
    let Access::Absent { cause, hint, .. } = &host.access else { return None };
    let is_meant =
        host.footprint.services.contains(service) && args.node.as_ref().is_none_or(|it| it == host.name());
    is_meant.then(|| failure(format!("the copy has not reached {service} on {}: {cause}", host.name()), hint))
}

/// Gives the archive on the standard input to all containers at once, because it can be read only once.
fn copy_input(placed: &[Placed], args: &CpArgs, reporter: &Reporter) -> Vec<Result<(), Error>> {
    let mut children = Vec::from_iter(placed.iter().map(|one| start(one, args, Stdio::piped(), reporter)));
    let mut inputs = Vec::from_iter(children.iter_mut().flatten().filter_map(|child| child.stdin.take()));
    let mut buffer = vec![0; 64 << 10];
    let mut results = Vec::new();
    while !inputs.is_empty() {
        match io::stdin().read(&mut buffer) {
            Ok(0) => inputs.clear(),
            // A copy that reads no more says why when it ends.
            Ok(length) => inputs.retain_mut(|input| input.write_all(&buffer[..length]).is_ok()),
            Err(source) => {
                results.push(Err(Error::File { file: "the standard input".to_owned(), source }));
                inputs.clear();
            }
        }
    }
    results.extend(placed.iter().zip(children).map(|(one, child)| finish(one, child?)));
    results
}

fn start(
    (host, container): &Placed,
    args: &CpArgs,
    input: Stdio,
    reporter: &Reporter,
) -> Result<Child, Error> {
    let sides = |name: &str| {
        [&args.from, &args.to]
            .map(|word| in_service(word).map_or(word.clone(), |(_, path)| format!("{name}:{path}")))
    };
    reporter.say(&host.name, format!("copying {}", sides(container.name()).join(" to ")));
    let mut command = host.docker(&["cp"])?;
    command.args(args.archive.then_some("--archive")).args(args.follow_link.then_some("--follow-link"));
    command.arg("--").args(sides(&container.id)).stdin(input).stderr(Stdio::piped());
    command.spawn().map_err(|error| host.error("run docker on this machine", &error.to_string()))
}

fn finish((host, container): &Placed, child: Child) -> Result<(), Error> {
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(host.silence().unwrap_or_else(|| {
        let cause = String::from_utf8_lossy(&output.stderr).trim().replace(&container.id, container.name());
        failure(
            format!("{}: the copy has failed for {}: {cause}", host.name, container.name()),
            "check both paths",
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::in_service;

    #[test]
    fn a_path_of_this_machine_may_have_a_colon() {
        assert_eq!(in_service("web:/a:b"), Some(("web", "/a:b")));
        assert_eq!(["./a:b", "../a:b", "/a:b", "a", "-"].map(in_service), [None; 5]);
    }
}
