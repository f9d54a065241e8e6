//! Busy is not dead.

use std::collections::VecDeque;
use std::net::SocketAddr;

use super::*;

const BACKLOG: usize = 9;
const TICK: Duration = Duration::from_millis(10);

/// A program that serves one client at a time, behind a kernel's accept queue. The client with the port 0 is a check.
#[derive(Default)]
struct Program {
    queue: VecDeque<u16>,
    next_client: u16,
    served: usize,
}

impl Program {
    fn connect(&mut self, client: u16) -> bool {
        let has_room = self.queue.len() < BACKLOG;
        self.queue.extend(has_room.then_some(client));
        has_room
    }

    fn look(&self) -> Option<AcceptQueue> {
        let clients = self.queue.iter().map(|port| SocketAddr::from(([10, 0, 0, 1], *port))).collect();
        Some(AcceptQueue { length: self.queue.len(), clients })
    }
}

/// Runs a program for a minute, with a turn and a new client after so many ticks. Returns the number of clients that it has served,
/// and the second in which it was found unhealthy. `is_checked` is false for the control.
fn run(turn: Option<u32>, arrival: Option<u32>, is_checked: bool) -> (usize, Option<u32>) {
    let (mut program, mut load, mut backend) = (Program::default(), PortLoad::default(), Backend::new());
    backend.pass();
    let (mut opened, mut unhealthy) = (None, None);
    for tick in 1..=6000_u32 {
        let now = TICK * tick;
        if turn.is_some_and(|turn| tick.is_multiple_of(turn)) {
            match program.queue.pop_front() {
                Some(0) => opened.take().into_iter().for_each(|at| load.closed(now - at, now)),
                client => program.served += usize::from(client.is_some()),
            }
        }
        if arrival.is_some_and(|arrival| tick.is_multiple_of(arrival)) {
            program.next_client += 1;
            program.connect(program.next_client);
        }
        if is_checked && tick % 100 == 3 {
            if opened.take().is_some() {
                load.lingers(program.look(), now);
            }
            let result = if program.queue.len() == BACKLOG {
                load.timed_out(program.look(), 3, now)
            } else if load.is_spared(now) {
                load.answered();
                Ok(())
            } else {
                opened = program.connect(0).then_some(now);
                Ok(())
            };
            unhealthy = unhealthy.or((backend.check(result) == HealthState::Unhealthy).then_some(tick / 100));
        }
    }
    (program.served, unhealthy)
}

#[test]
fn an_overloaded_program_stays_healthy_and_loses_few_turns_to_its_checks() {
    for (turn, arrival) in [(10, 10), (10, 7), (10, 1), (2, 1), (50, 20)] {
        let [(served, unhealthy), (control, _)] = [true, false].map(|it| run(Some(turn), Some(arrival), it));
        assert_eq!(unhealthy, None, "{turn} {arrival}");
        assert!(served * 100 >= control * 97, "{turn} {arrival}: {served} of {control}");
    }
}

#[test]
fn a_frozen_program_is_unhealthy_three_checks_after_its_queue_is_full() {
    assert_eq!(run(None, Some(7), true).1, Some(3));
    assert_eq!(run(None, None, true).1, Some(11), "without clients, the checks fill the queue");
}

#[test]
fn a_port_without_waiting_clients_is_not_busy() {
    for queue in [None, Some(AcceptQueue::default())] {
        let mut load = PortLoad::default();
        assert!((0..3).all(|_| load.timed_out(queue.clone(), 3, Duration::ZERO) == Err(Failure::Silent)));
    }
}

#[test]
fn one_look_at_a_full_queue_decides_nothing() {
    let (mut load, program) = (PortLoad::default(), Program { queue: [1, 2].into(), ..Program::default() });
    let results = [0; 2].map(|_| load.timed_out(program.look(), 1, Duration::ZERO));
    assert_eq!(results, [Err(Failure::Unknown), Err(Failure::Stuck)]);
}

#[test]
fn clients_that_give_up_do_not_move_a_queue() {
    let mut load = PortLoad::default();
    let full = Program { queue: [1, 2].into(), ..Program::default() }.look();
    let after_resets = Some(AcceptQueue { length: 2, ..AcceptQueue::default() });
    assert!([full, after_resets].into_iter().all(|queue| load.timed_out(queue, 3, Duration::ZERO).is_err()));
}
