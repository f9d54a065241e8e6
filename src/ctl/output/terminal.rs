//! The terminal that shows the standard output, if there is one.

use std::io::{self, IsTerminal as _};
use std::sync::atomic::{AtomicBool, Ordering};

use terminal_size::{Height, Width, terminal_size_of};

static SHOWS_OUTPUT: AtomicBool = AtomicBool::new(false);

/// A terminal's size in characters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    pub(crate) columns: usize,
    pub(crate) lines: usize,
}

/// Says that commands write to the standard output. Tests collect the output, and do not call this.
pub(crate) fn detect() {
    SHOWS_OUTPUT.store(io::stdout().is_terminal(), Ordering::Relaxed);
}

/// The current size. A pipe has none, nor has a terminal that does not know it.
pub(crate) fn size() -> Option<Size> {
    let (Width(columns), Height(lines)) =
        SHOWS_OUTPUT.load(Ordering::Relaxed).then(|| terminal_size_of(io::stdout()))??;
    Some(Size { columns: columns.into(), lines: lines.into() })
}
