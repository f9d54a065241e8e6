//! Three backends on three nodes manage 10 requests a second each, and their published port gets 45.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use overlay_harness::{Lab, Topology};

use super::{NAMES, wait_until_all_are_active};
use crate::services::long_busy::Backend;
use crate::services::mesh::cluster_with_client;

const REQUESTS_A_SECOND: u32 = 45;
const PATIENCE: Duration = Duration::from_secs(5);
const SECONDS: usize = 40;
/// The answers of so many seconds are compared.
const WINDOW: usize = 20;

/// The control asks its backends in turn. They are no backends of a service, and run at the same time, so that a busy machine
/// slows both alike.
#[test]
fn an_overloaded_service_answers_as_many_requests_as_its_backends_in_turn() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let [n1, _, _] = lab.nodes();
        let external = cluster_with_client(lab)?;
        n1.ctl(&["service", "create", "web", "--network", "blue", "--publish", "8080:80"])?;
        let client = lab.attach(n1, "blue", "client", &[])?;
        let mut in_turn = Vec::new();
        let mut servers = Vec::new();
        for (node, name) in lab.all_nodes().iter().zip(NAMES) {
            let control = Backend::start(lab, node, &format!("{name}-control"), &[])?;
            in_turn.push(SocketAddr::new(control.address, 80));
            servers.extend([control, Backend::start(lab, node, name, &["--service", "web"])?]);
        }
        wait_until_all_are_active(n1)?;
        let published = [SocketAddr::new(n1.addr(), 8080)];
        let [balanced, control] = thread::scope(|scope| {
            let clients = [(external.client(), &published[..]), (&client.netns, &in_turn[..])];
            let loads = clients.map(|(client, to)| scope.spawn(move || client.run(|| Ok(load(to)))));
            loads.map(|load| load.join().expect("no client panics"))
        });
        let sums =
            |answers: Vec<u32>| Vec::from_iter(answers.windows(WINDOW).map(|it| it.iter().sum::<u32>()));
        let (balanced, control) = (sums(balanced?), sums(control?));
        println!("answers in each {WINDOW} s: {balanced:?}, and in turn: {control:?}");
        let is_enough = |(balanced, control): (&u32, &u32)| 100 * balanced >= 95 * control && *control > 0;
        ensure!(balanced.iter().zip(&control).all(is_enough), "{balanced:?}, but in turn {control:?}");
        ensure!(lab.all_nodes().iter().all(|node| !node.log().contains("ejecting")), "a backend was ejected");
        Ok(())
    });
}

/// Asks the targets in turn, and returns the number of answers in each second.
fn load(targets: &[SocketAddr]) -> Vec<u32> {
    let answers = Mutex::new(vec![0; SECONDS]);
    let start = Instant::now();
    let request = |target: &SocketAddr| {
        let mut stream = TcpStream::connect_timeout(target, PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(b"?")?;
        stream.read_exact(&mut [0])?;
        let mut answers = answers.lock().expect("no client panics");
        if let Some(count) = answers.get_mut(start.elapsed().as_secs() as usize) {
            *count += 1;
        }
        std::io::Result::Ok(())
    };
    thread::scope(|scope| {
        for (number, target) in (0..SECONDS as u32 * REQUESTS_A_SECOND).zip(targets.iter().cycle()) {
            thread::sleep(
                (Duration::from_secs(number.into()) / REQUESTS_A_SECOND).saturating_sub(start.elapsed()),
            );
            scope.spawn(|| drop(request(target)));
        }
    });
    answers.into_inner().expect("no client panics")
}
