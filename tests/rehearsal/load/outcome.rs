//! What has become of a request, a datagram or a long connection, and in which column it counts.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use anyhow::Error;

use super::answer::{self, Server, WrongApplication};
use super::stops::Stop;
use crate::application::Application;
use crate::tally::Tally;

pub(super) struct Outcome {
    pub(super) application: &'static Application,
    pub(super) address: SocketAddr,
    pub(super) client: Client,
    pub(super) error: Option<Error>,
}

pub(super) enum Client {
    Request {
        due: SystemTime,
        wait: Duration,
    },
    Datagram,
    /// A long one, with the web servers at which it ends or through which it leads.
    Connection(Vec<Server>),
}

/// A request that takes this long has repeated a packet.
const SLOW: Duration = Duration::from_millis(900);

impl Outcome {
    /// When it was due, if it is a request that has failed or was slow.
    pub(super) fn suffered_at(&self) -> Option<SystemTime> {
        match self.client {
            Client::Request { due, wait } if self.error.is_some() || wait >= SLOW => Some(due),
            _ => None,
        }
    }

    /// A loss counts apart only if the other side has closed the connection, and one of these stops explains that.
    pub(super) fn count(&self, stops: &[Stop], tally: &mut Tally) {
        let Self { application, address, client, error } = self;
        let mut stops = stops.iter().filter(|stop| stop.application == application.name);
        let is_closed = error.as_ref().is_some_and(answer::is_closed);
        let losses = match client {
            Client::Request { due, wait } => {
                let meanwhile: Vec<_> = stops
                    .filter(|stop| due <= stop.time.end() && *due + *wait >= *stop.time.start())
                    .collect();
                let longest = if meanwhile.is_empty() {
                    &mut tally.longest_wait
                } else {
                    &mut tally.longest_wait_at_stop
                };
                *longest = *wait.max(longest);
                tally.requests += 1;
                let is_cut =
                    is_closed && meanwhile.iter().any(|stop| stop.service == application.entrance().0);
                if is_cut { &mut tally.cut_requests } else { &mut tally.failed_requests }
            }
            Client::Datagram => {
                tally.datagrams += 1;
                &mut tally.unanswered_datagrams
            }
            Client::Connection(servers) => {
                // Traefik does not tell which of its containers has a connection.
                let had_it = |stop: &Stop| {
                    stop.service == "proxy" || servers.iter().any(|server| server.container == stop.container)
                };
                if is_closed && stops.any(had_it) {
                    &mut tally.ended_connections
                } else {
                    &mut tally.broken_connections
                }
            }
        };
        let Some(error) = error else { return };
        let losses = if error.is::<WrongApplication>() { &mut tally.wrong_answers } else { losses };
        losses.push(format!("{} at {address}: {error:#}", application.name));
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, ErrorKind::*};
    use std::time::UNIX_EPOCH;

    use anyhow::anyhow;

    use super::*;
    use crate::application::{BLOG, CHAT};

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn request(due: u64) -> Client {
        Client::Request { due: at(due), wait: Duration::from_secs(1) }
    }

    fn failure(kind: io::ErrorKind) -> Error {
        Error::from(io::Error::from(kind)).context("no answer")
    }

    /// The web server `a` of the application `stopped` stops from second 10 to second 12.
    fn count(stopped: &str, application: &'static Application, client: Client, error: Error) -> Tally {
        let time = at(10)..=at(12);
        let stop = Stop { application: stopped.into(), service: "web".into(), container: "a".into(), time };
        let mut tally = Tally::default();
        let address = ([192, 0, 2, 1], 80).into();
        Outcome { application, address, client, error: Some(error) }.count(&[stop], &mut tally);
        tally
    }

    #[test]
    fn a_request_is_cut_only_if_it_was_accepted_while_its_server_stopped() {
        let is_cut = |stopped, application, due, error| {
            let tally = count(stopped, application, request(due), error);
            assert_eq!(tally.cut_requests.len() + tally.failed_requests.len(), 1);
            tally.failed_requests.is_empty()
        };
        assert!(is_cut("chat", &CHAT, 10, failure(ConnectionReset)));
        assert!(is_cut("chat", &CHAT, 9, failure(UnexpectedEof)));
        for error in [failure(ConnectionRefused), failure(TimedOut), failure(WouldBlock), anyhow!("502")] {
            assert!(!is_cut("chat", &CHAT, 10, error));
        }
        assert!(!is_cut("chat", &CHAT, 8, failure(ConnectionReset)), "before the stop");
        assert!(!is_cut("chat", &CHAT, 13, failure(ConnectionReset)), "after the stop");
        assert!(!is_cut("blog", &CHAT, 10, failure(ConnectionReset)), "another application");
        assert!(!is_cut("blog", &BLOG, 10, failure(ConnectionReset)), "the proxy did not stop");
    }

    #[test]
    fn only_the_clients_of_a_stopping_server_wait_at_a_stop() {
        let waits = |stopped| {
            let tally = count(stopped, &CHAT, request(10), failure(TimedOut));
            (tally.longest_wait.as_secs(), tally.longest_wait_at_stop.as_secs())
        };
        assert_eq!((waits("chat"), waits("blog")), ((0, 1), (1, 0)));
    }

    #[test]
    fn a_long_connection_ends_only_with_its_own_server() {
        let has_ended = |server: &str, kind| {
            let tally =
                count("chat", &CHAT, Client::Connection(vec![server.parse().unwrap()]), failure(kind));
            assert_eq!(tally.ended_connections.len() + tally.broken_connections.len(), 1);
            tally.broken_connections.is_empty()
        };
        assert!(has_ended("chat a", UnexpectedEof));
        assert!(!has_ended("chat a", WouldBlock));
        assert!(!has_ended("chat b", UnexpectedEof));
    }

    #[test]
    fn an_answer_of_another_application_is_wrong_for_each_client() {
        for client in [request(10), Client::Datagram, Client::Connection(Vec::new())] {
            let servers = ["chat a", "blog b"].map(|server| server.parse().unwrap()).to_vec();
            let tally = count("chat", &CHAT, client, answer::from("chat", servers).unwrap_err());
            assert_eq!(tally.wrong_answers, ["chat at 192.0.2.1:80: the container b of blog has answered"]);
        }
    }
}
