//! Judges the pings of several sizes that measure a path to the outside.

/// How many pings of each size measure a path.
pub const PINGS: u8 = 3;

/// What pings have shown about a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Packets of full size pass.
    Full,
    /// The size in bytes of the largest packets that pass.
    Narrow(u16),
}

impl Reach {
    /// The sizes of the pings for a path with full packets of this size. The largest come first, so that a rate limit does not
    /// look like a limit of the size.
    pub fn sizes(full: u16) -> Vec<u16> {
        [full]
            .into_iter()
            .chain([1400, 1280, 1000, 576, 100].into_iter().filter(|size| *size < full))
            .collect()
    }

    /// Judges the numbers of replies to [`PINGS`] pings of each of these sizes. Silence and random loss show nothing.
    pub fn of(replies: &[(u16, u8)]) -> Option<Self> {
        let largest = replies.iter().position(|(_, count)| *count > 0)?;
        let is_sharp = replies[largest..].iter().all(|(_, count)| *count >= PINGS);
        if largest == 0 { Some(Self::Full) } else { is_sharp.then_some(Self::Narrow(replies[largest].0)) }
    }
}
