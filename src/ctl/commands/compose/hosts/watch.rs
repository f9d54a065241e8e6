//! Ends the work on a host whose Docker shows no life. Work such as a pull may rightly be quiet for minutes, so it has no time
//! limit. Instead, a probe asks Docker for its version meanwhile, and only that has one.
//!
//! Time is counted in ticks of this process. So a host is not blamed while this machine sleeps, or the command is suspended.

use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use crate::shell::{Job, Program, RunError, Shell};
use crate::steps;

#[derive(Clone, Copy)]
pub(super) struct Limits {
    tick: Duration,
    /// How long work may be quiet before a probe.
    probe_interval: Duration,
    /// How long a host may take to show its first sign of life. Its shell and its Docker each get this time.
    pub(super) first_answer: Duration,
    /// How long a host that has answered before may take for a sign of life. The work that it has been given may well slow it down.
    pub(super) later_answer: Duration,
    /// How long a question may take, although the probes are answered.
    pub(super) question: Duration,
    /// For how long all work on a silent host fails at once.
    pub(super) retry_after: Duration,
}

pub(super) const LIMITS: Limits = Limits {
    tick: Duration::from_millis(250),
    probe_interval: Duration::from_secs(3),
    first_answer: Duration::from_secs(10),
    later_answer: Duration::from_secs(30),
    question: Duration::from_secs(40),
    retry_after: Duration::from_secs(20),
};

pub(super) struct Watch {
    host: String,
    shell: Shell,
    probe: &'static [&'static str],
    limits: Limits,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    now: Duration,
    jobs: Vec<Watched>,
    probe: Option<Probe>,
    last_answer: Option<Duration>,
    /// When and why the host was given up.
    silence: Option<(Duration, String)>,
    is_closed: bool,
}

struct Watched {
    job: Weak<Job>,
    start: Duration,
    last_traffic: Duration,
    limit: Option<Duration>,
    _awaited: Arc<str>,
}

struct Probe {
    job: Job,
    program: Program,
    start: Duration,
    /// When another host's shell has started it.
    running_since: Option<Duration>,
}

impl Watch {
    pub(super) fn start(
        host: &str,
        shell: Shell,
        probe: &'static [&'static str],
        limits: Limits,
    ) -> Arc<Self> {
        let watch = Arc::new(Self { host: host.to_owned(), shell, probe, limits, state: Mutex::default() });
        let ticking = Arc::clone(&watch);
        thread::spawn(move || {
            loop {
                thread::sleep(limits.tick);
                let mut state = ticking.state.lock();
                if state.is_closed {
                    return;
                }
                ticking.tick(&mut state);
            }
        });
        watch
    }

    /// Watches a job for as long as the result is kept. Fails if the host is silent.
    pub(super) fn begin(&self, limit: Option<Duration>) -> Result<Arc<Job>, RunError> {
        let job = Arc::new(Job::default());
        let mut state = self.state.lock();
        if let Some((_, cause)) = &state.silence {
            return Err(RunError::TimedOut(cause.clone()));
        }
        let start = state.now;
        let _awaited = steps::awaiting(&self.host);
        state.jobs.push(Watched { job: Arc::downgrade(&job), start, last_traffic: start, limit, _awaited });
        Ok(job)
    }

    /// Records that Docker has answered a question.
    pub(super) fn note_answer(&self) {
        let mut state = self.state.lock();
        state.last_answer = Some(state.now);
    }

    /// Why the host has just been given up.
    pub(super) fn silence(&self) -> Option<String> {
        self.state.lock().silence.as_ref().map(|(_, cause)| cause.clone())
    }

    /// Ends the watch, and the jobs that are left.
    pub(super) fn close(&self) {
        const CAUSE: &str = "the login has ended";
        let mut state = self.state.lock();
        state.jobs.iter().filter_map(|it| it.job.upgrade()).for_each(|job| job.give_up(CAUSE));
        *state = State { is_closed: true, silence: Some((state.now, CAUSE.to_owned())), ..State::default() };
    }

    fn tick(&self, state: &mut State) {
        state.now += self.limits.tick;
        let now = state.now;
        let interval = self.limits.probe_interval;
        state.silence.take_if(|(since, _)| now - *since > self.limits.retry_after);
        state.jobs.retain_mut(|watched| {
            let Some(job) = watched.job.upgrade() else { return false };
            if job.signs.has_traffic.swap(false, Ordering::Relaxed) {
                watched.last_traffic = now;
            }
            let overdue = watched.limit.filter(|limit| now - watched.start > *limit);
            overdue.inspect(|limit| self.give_up(&[&job], &no_answer("its Docker", *limit))).is_none()
        });
        if state.probe.take_if(|probe| probe.program.has_ended()).is_some() {
            // A Docker that refuses makes the jobs fail by themselves.
            state.last_answer = Some(now);
        }
        if state.probe.is_some() {
            self.judge(state);
        } else if state.jobs.iter().any(|job| now - job.last_traffic >= interval)
            && state.last_answer.is_none_or(|answer| now - answer >= interval)
        {
            state.probe = self.start_probe(now);
        }
    }

    fn start_probe(&self, start: Duration) -> Option<Probe> {
        let job = Job::default();
        let (ours, theirs) = UnixStream::pair().ok()?;
        job.own(&ours).ok()?;
        let program = self.shell.start(&job, self.probe, theirs, || ()).ok()?;
        Some(Probe { job, program, start, running_since: None })
    }

    /// Gives the host up if the probe is overdue.
    fn judge(&self, state: &mut State) {
        let Some(probe) = &mut state.probe else { return };
        let now = state.now;
        let limits = self.limits;
        let is_local = matches!(self.shell.session(), Ok(None));
        if is_local || probe.job.signs.process.get().is_some() {
            probe.running_since.get_or_insert(now);
        }
        let who = if probe.running_since.is_some() { "its Docker" } else { "the SSH connection" };
        if state.last_answer.is_none() && now - probe.start == limits.tick * 8 {
            steps::tell_of_wait(&self.host, who);
        }
        let limit = if state.last_answer.is_some() { limits.later_answer } else { limits.first_answer };
        // On a slow link, the probe may wait behind the bytes of a copy.
        let is_copying =
            |it: &Watched| it.start < probe.start && now - it.last_traffic < limits.probe_interval;
        let since = probe.running_since.unwrap_or(probe.start).max(state.last_answer.unwrap_or_default());
        if now - since < limit || state.jobs.iter().any(is_copying) {
            return;
        }
        let cause = no_answer(who, limit);
        let jobs = Vec::from_iter(state.jobs.drain(..).filter_map(|it| it.job.upgrade()));
        self.give_up(&Vec::from_iter(jobs.iter().map(|job| &**job).chain([&probe.job])), &cause);
        state.probe = None;
        state.last_answer = None;
        state.silence = Some((now, cause));
    }

    fn give_up(&self, jobs: &[&Job], cause: &str) {
        jobs.iter().for_each(|job| job.give_up(cause));
        self.shell.kill(&Vec::from_iter(jobs.iter().filter_map(|job| job.signs.process.get().copied())));
    }
}

fn no_answer(who: &str, limit: Duration) -> String {
    format!("{who} has not answered for {} s", limit.as_secs())
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    const NEVER: Duration = Duration::from_secs(3600);
    const SOON: Duration = Duration::from_millis(100);

    fn watch(probe: &'static [&'static str], answer: Duration) -> Arc<Watch> {
        let tick = Duration::from_millis(20);
        let limits = Limits {
            tick,
            probe_interval: tick,
            first_answer: answer,
            later_answer: answer,
            question: NEVER,
            retry_after: NEVER,
        };
        Watch::start("n1", Shell::of(None), probe, limits)
    }

    fn run(watch: &Watch, limit: Option<Duration>, script: &str) -> Result<String, RunError> {
        let mut endless_input = |input: &mut dyn io::Write| io::copy(&mut io::repeat(b'y'), input).map(drop);
        watch.shell.capture(&*watch.begin(limit)?, &["sh", "-c", script], &mut endless_input)
    }

    #[test]
    fn quiet_work_goes_on_while_the_probes_are_answered_but_a_question_does_not() {
        let watch = watch(&["true"], NEVER);
        assert_eq!(run(&watch, None, "sleep 0.3; echo done").unwrap(), "done\n");
        assert!(run(&watch, Some(SOON), "sleep 3600").unwrap_err().to_string().contains("has not answered"));
        assert_eq!(run(&watch, None, "echo oops >&2; exit 3").unwrap_err().to_string(), "oops");
        watch.close();
    }

    #[test]
    fn work_on_a_silent_host_fails_and_leaves_no_process() {
        let watch = watch(&["sleep", "3600"], SOON);
        let job = watch.begin(None).unwrap();
        let mut grandchild = String::new();
        let result = watch.shell.converse(&job, &["sh", "-c", "sleep 3600 & echo $!; wait"], |mut socket| {
            io::Read::read_to_string(&mut socket, &mut grandchild)
        });
        assert!(result.unwrap_err().to_string().contains("its Docker has not answered"));
        assert!(watch.begin(None).is_err());
        // On a slow machine, the host may be given up before the program has printed anything.
        let stat = format!("/proc/{}/stat", grandchild.trim());
        let start = std::time::Instant::now();
        while !grandchild.is_empty() && std::fs::read_to_string(&stat).is_ok_and(|it| !it.contains(") Z ")) {
            assert!(start.elapsed() < Duration::from_secs(30), "the child of the program still runs");
            thread::yield_now();
        }
        watch.close();
    }
}
