//! Tests of the help texts, and of the error messages for wrong arguments.

use clap::builder::Resettable;

use super::*;
use crate::parse;

const HELP_OPTION: &str = "  -h, --help\n          Print help";
const GLOBAL_OPTIONS: &str = "
Global options:
  -H, --host <URL>
          Host whose agent to use, as ssh://[USER@]HOST[:PORT]

          [env: OVERLAY_HOST]

      --socket <PATH>
          Unix socket of the agent, overlayd

          [env: OVERLAY_SOCKET]
          [default: /run/overlay/overlayd.sock]

      --context <NAME>
          Remembered cluster to use, whichever \"context use\" has chosen

          [env: OVERLAY_CONTEXT]
";

/// The reference has the help texts, without what is checked here.
#[test]
fn each_help_shows_the_common_options_and_only_the_first_offers_the_command_help() {
    let mut program = Cli::command().term_width(100);
    program.build();
    assert!(program.find_subcommand("help").is_some());
    let mut pending = vec![program];
    while let Some(command) = pending.pop() {
        for child in command.get_subcommands().filter(|child| child.get_name() != "help") {
            let help = child.clone().render_long_help().to_string();
            let help: String = help.lines().flat_map(|line| [line.trim_end(), "\n"]).collect();
            assert!(help.contains(HELP_OPTION) && help.contains(GLOBAL_OPTIONS), "{help}");
            assert!(child.find_subcommand("help").is_none(), "{help}");
            pending.push(child.clone());
        }
    }
}

/// The reference is also the snapshot of the help texts.
#[test]
fn the_reference_is_current() {
    overlay_reference::check_program(Cli::command());
}

#[test]
fn definition_is_consistent() {
    Cli::command().debug_assert();
}

/// Parses command lines that are wrong, and returns each with its error message.
fn errors_for(lines: &[&str]) -> String {
    let error_for = |line: &&str| {
        let words = std::iter::once("overlayctl").chain(line.split_whitespace());
        let command = Cli::command()
            .term_width(100)
            // The environment of the tests may contain these variables, and clap's usage lines would show them.
            .mut_arg("agent_host", |host| host.env(Resettable::Reset))
            .mut_arg("context", |context| context.env(Resettable::Reset))
            .mut_arg("socket", |socket| socket.env(Resettable::Reset));
        let error = command.try_get_matches_from(words).unwrap_err();
        assert_eq!(error.exit_code(), 2, "{line}");
        format!("$ overlayctl {line}\n{error}\n")
    };
    lines.iter().map(error_for).collect()
}

#[test]
fn wrong_values_of_networks() {
    insta::assert_snapshot!(errors_for(&[
        "network create -x",
        "network create my/net",
        "network create mynet --subnet 10.1.0.0/33",
        "network create mynet --subnet 10.1.0.0",
        "network create mynet --gateway 10.1.0",
        "network create mynet --label =web",
        "network create mynet --opt mtu=big",
        "network create mynet --opt mtu",
        "network create mynet --opt com.docker.network.bridge.name=br0",
        "network create mynet -o encrypted=maybe",
        "network create mynet -d bridge",
        "network rm",
        "network ls -q --format json",
        "network ls --format yaml",
        "network ls --filter web",
        "network ls --filter colour=red",
        "network ls --filter internal=maybe",
        "network ls --filter subnet=10.1",
        "network inspect",
        "network inspect -f {{.Id}} mynet",
    ]));
}

#[test]
fn wrong_values_of_endpoints() {
    insta::assert_snapshot!(errors_for(&[
        "endpoint attach --network mynet --name web",
        "endpoint attach --netns n --network mynet --name web --mac 02:00:00:00:00",
        "endpoint attach --netns n --network mynet --name web --mac 01:00:5e:00:00:01",
        "endpoint attach --netns n --network mynet --name web --ip fd00::1",
        "endpoint attach --netns n --network mynet --name web --alias a/b",
    ]));
}

#[test]
fn wrong_values_of_services() {
    insta::assert_snapshot!(errors_for(&[
        "service create web",
        "service create --network mynet",
        "service create --name web --network mynet nginx",
        "service create we/b --network mynet",
        "service create web --network mynet --publish 80",
        "service create web --network mynet --publish 0:80",
        "service create web --network mynet --publish 80:65536",
        "service create web --network mynet --publish 80:http",
        "service create web --network mynet --publish 80:80/sctp",
        "service create web --network mynet --publish 10.0.0.1.:80:80",
        "service create web --network mynet --publish 8000-8010:80-99",
        "service create web --network mynet --publish 8010-8000:80",
        "service create web --network mynet --publish 1-2:65535",
        "service create web --network mynet --publish published=80",
        "service create web --network mynet --publish target=80",
        "service create web --network mynet --publish published=80,target=80,port=80",
        "service create web --network mynet --publish published=80,target=80,mode=swarm",
        "service create web --network mynet --endpoint-mode dns",
        "service create web --network mynet --affinity cookie",
        "service create web --network mynet --affinity client-ip:0",
        "service create web --network mynet --stop-grace-period 500ms",
        "service update web --publish-rm 8080:80",
        "service drain web.web1 --timeout 5",
        "service stats --interval 5",
        "flow flush",
        "flow flush --all --service web",
        "flow ls --protocol sctp",
        "flow ls --limit many",
        "node update n1",
        "node update n1 --availability off",
        "endpoint attach --netns n --network mynet --name web --weight 5",
        "endpoint attach --netns n --network mynet --name web --service web --weight 1001",
    ]));
}

#[test]
fn wrong_values_of_the_rest() {
    insta::assert_snapshot!(errors_for(&[
        "cluster join 10.0.0.1",
        "cluster join --token T",
        "cluster join --token T fd00::1",
        "cluster join --token T https://manager.example",
        "cluster join --token T 10.0.0.1:70000",
        "status --timeout 5",
        "status --wait --timeout soon",
        "completion cmd",
        "netwrok ls",
        "-H n1 status",
        "-H tcp://n1:2375 status",
        "-H ssh://-oProxyCommand=x status",
    ]));
}

#[test]
fn the_value_of_a_label_may_be_empty_or_contain_an_equals_sign() {
    assert_eq!(parse::label("a="), Ok(("a".to_owned(), String::new())));
    assert_eq!(parse::label("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
}

#[test]
fn only_a_relative_path_to_a_namespace_becomes_absolute() {
    for same in ["blue", "4711", "/proc/4711/ns/net"] {
        assert_eq!(parse::netns(same).as_deref(), Ok(same));
    }
    let here = std::env::current_dir().unwrap();
    assert_eq!(parse::netns("./blue").unwrap(), here.join("blue").to_str().unwrap());
    assert!(parse::netns("").is_err());
}

#[test]
fn wrong_values_of_clusters_and_nodes() {
    insta::assert_snapshot!(errors_for(&[
        "cluster join-token",
        "cluster join-token boss",
        "cluster init --force-new-cluster --advertise-addr 10.0.0.1",
        "cluster init --cert-lifetime soon",
        "cluster ca",
        "cluster backup",
        "node update web-2",
        "node update web-2 --label-add =7",
        "node promote",
        "node rm --force",
    ]));
}

#[test]
fn dockers_spellings_are_understood() {
    for line in [
        "swarm init --advertise-addr eth0:2377 --listen-addr 0.0.0.0:2377 --cert-expiry 2160h0m0s",
        "network create --driver=overlay --attachable=true --scope swarm --label a -o mtu=1400 -o json a",
        "service create --name a --network a -p 80:80/TCP --endpoint-mode DNSRR --health-interval 30",
        "service update a --publish-rm 80/TCP --affinity client-ip:30s",
        "node update a --availability Drain --wait --timeout 30s",
        "status --wait --timeout 1m30s",
        "service stats --watch --interval 500ms",
        "flow ls --protocol TCP",
    ] {
        let parsed = Cli::try_parse_from(std::iter::once("overlayctl").chain(line.split(' ')));
        assert!(parsed.is_ok(), "{line}: {parsed:?}");
    }
}

#[test]
fn a_hint_keeps_the_context_of_its_command() {
    let error = failure("n2 is lost", "run `overlayctl node rm n2`");
    let report = |flag| Cli::parse_from(["overlayctl", flag, "status"]).report(&error);
    assert!(report("--context=test").ends_with("with --context test too\n"));
    assert_eq!(report("--host="), error.report());
}

#[test]
fn the_dashboard_takes_a_port_alone() {
    Cli::from_words(&["overlayctl", "dashboard", "--listen", "7948"].map(Into::into)).unwrap();
}
