//! Supervises the long-lived tasks and threads. Without one of them, the process would look healthy and do only a part of its
//! work. So it exits and is started again, which the data path survives. To abort a task is no failure.
//!
//! A task that serves one request is not supervised: its panic costs only that request.

use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::SetOnce;
use tokio::task::JoinHandle;

/// The first failure. Later ones mostly follow from it.
static FAILURE: SetOnce<String> = SetOnce::const_new();

/// Runs `work`, and exits the process if a task fails before `work` completes.
pub async fn supervise<T>(work: impl Future<Output = T>) -> T {
    let failure = tokio::select! {
        output = work => return output,
        failure = FAILURE.wait() => failure,
    };
    let hint = "traffic goes on; start overlayd again unless systemd or Docker does, and report this bug with the \
                archive of `overlayctl support`";
    drop(writeln!(io::stderr(), "error: {failure}\nhint: {hint}"));
    // An orderly stop would wait for the task that has failed.
    std::process::exit(1)
}

/// Starts a task that must neither end nor panic.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(name: &'static str, task: F) -> JoinHandle<F::Output> {
    tokio::spawn(endless(name, task))
}

/// Starts a task that ends with its owner or its work, and must not panic.
pub fn spawn_finite<F: Future<Output: Send> + Send + 'static>(
    name: &'static str,
    task: F,
) -> JoinHandle<F::Output> {
    tokio::spawn(finite(name, task))
}

/// Starts a task that is not supervised.
pub fn detach<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// As [`spawn_finite`], for a thread.
pub(crate) fn spawn_thread(name: &'static str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let work = move || report_panic(name, catch_unwind(AssertUnwindSafe(work)));
    thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

/// As [`spawn`], for a task that the caller starts, as in a `JoinSet`.
pub fn endless<'a, T: 'a>(name: &'static str, task: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    let ended = move |_: &T| drop(FAILURE.set(format!("the task {name:?} has ended")));
    watch(name, Box::pin(task.inspect(ended)))
}

/// As [`spawn_finite`], for a task that the caller starts.
pub fn finite<'a, T: 'a>(name: &'static str, task: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    watch(name, Box::pin(task))
}

/// With the boxes, the program has this and tokio's code for a task once for each `T`, and not for each task.
fn watch<'a, T: 'a>(name: &'static str, task: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    let task = async move {
        #[cfg(debug_assertions)]
        assert!(
            !std::env::var("OVERLAY_PANIC_IN").is_ok_and(|task| task == name),
            "a lab has asked for this"
        );
        task.await
    };
    Box::pin(AssertUnwindSafe(task).catch_unwind().map(move |outcome| report_panic(name, outcome)))
}

fn report_panic<T>(name: &str, outcome: thread::Result<T>) -> T {
    outcome.unwrap_or_else(|panic| {
        drop(FAILURE.set(format!("the task {name:?} has panicked")));
        resume_unwind(panic)
    })
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::process::Command;
    use std::time::Duration;

    use super::*;

    /// Runs the calling test again in a process of its own, where `start` starts the tasks.
    async fn expect_exit(start: impl Future<Output = ()>, error: &str) {
        const IS_CHILD: &str = "OVERLAY_TEST_CHILD";
        if std::env::var_os(IS_CHILD).is_some() {
            start.await;
            return supervise(tokio::time::sleep(Duration::from_secs(30))).await;
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output =
            child.args(["--exact", thread::current().name().unwrap()]).env(IS_CHILD, "1").output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
    }

    #[tokio::test]
    async fn only_the_end_of_an_endless_task_ends_the_process() {
        let start = async {
            spawn_finite("done", async {}).await.unwrap();
            let aborted = spawn("aborted", pending::<()>());
            aborted.abort();
            aborted.await.unwrap_err();
            spawn("endless", async {});
        };
        expect_exit(start, "error: the task \"endless\" has ended\nhint: ").await;
    }

    #[tokio::test]
    async fn a_panic_of_a_thread_ends_the_process() {
        let start = async { spawn_thread("keeper", || panic!("broken on purpose")).unwrap() };
        expect_exit(start, "\"keeper\" has panicked").await;
    }
}
