//! Lists the recorded names of `overlay::api`. `build.rs` has written code that uses each, so the compiler has found them all.
//!
//! A program cannot ask for the names of a package. To promise a new one, write its line into `recorded/unreleased.txt`.

use crate::Lines;

#[allow(unused_imports, unused_qualifications, clippy::all, reason = "the code only names things")]
pub(crate) fn lines() -> Lines {
    Lines::from(include!(concat!(env!("OUT_DIR"), "/names.rs")))
}

fn any<T>() -> T {
    unreachable!("the calls are only compiled")
}
