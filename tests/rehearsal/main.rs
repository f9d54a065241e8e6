//! `make rehearsal`. The only argument names a step that runs alone.

fn main() -> std::process::ExitCode {
    overlay_rehearsal::run(std::env::args().nth(1).as_deref())
}
