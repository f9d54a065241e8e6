//! The order of the steps of a move, and what follows each failure. The command may be killed after any step, so each one leaves
//! the hosts in a state from which `up` and another `move` can go on.

/// How often a write of the switch is tried. Until both have succeeded, the services can run nowhere.
const SWITCH_ATTEMPTS: u8 = 3;

/// One operation of a move. An operation that fails may have had its effect, or a part of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStep {
    /// Marks the target's volumes and folders before they exist.
    Reserve,
    /// Creates them, deletes what earlier moves have left in them, and checks that they are empty.
    Create,
    /// Records that whatever they have from now on is this move's.
    Claim,
    /// Makes new connections wait.
    Hold,
    /// Stops the old containers.
    Stop,
    /// Copies the data.
    Copy,
    /// Compares both copies.
    Verify,
    /// Keeps Docker from restarting the old containers, and checks that nothing has run on the data since they stopped.
    Seal,
    /// Marks the source's copy as old. This is the switch.
    MarkOld,
    /// Takes the mark off the target's copy.
    MarkCurrent,
    /// Starts the new containers, and lets the connections go on.
    Start,
    /// Removes the old containers.
    RemoveOld,
    /// Records that nothing is left to start.
    Close,
    /// After a failure, starts the old containers again, and lets the connections go on.
    Restart,
    /// After a failure, empties the target's copy.
    Discard,
}

impl MoveStep {
    /// Whether the step comes before the pause.
    pub const fn is_preparation(self) -> bool {
        matches!(self, Self::Reserve | Self::Create | Self::Claim)
    }
}

/// How a step has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveEvent {
    /// It has succeeded.
    Done,
    /// It has failed.
    Failed,
    /// Another command has changed the project meanwhile, so nothing that this one knows still holds.
    LockLost,
}

/// Which copy counts when a move has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveOutcome {
    /// The source's.
    Stayed,
    /// Only the cluster's records can tell.
    Unknown,
    /// The target's.
    Moved,
}

/// How far a move is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveState {
    /// A step is due, and has failed so often.
    At(MoveStep, u8),
    /// No step is left.
    Ended(MoveOutcome),
}

impl MoveState {
    /// The state in which a step is due for the first time.
    pub const fn at(step: MoveStep) -> Self {
        Self::At(step, 0)
    }

    /// The state after the step that was due.
    pub const fn after(self, event: MoveEvent) -> Self {
        use MoveEvent::{Done, Failed, LockLost};
        use MoveStep::{
            Claim, Close, Copy, Create, Discard, Hold, MarkCurrent, MarkOld, RemoveOld, Reserve, Restart,
            Seal, Start, Stop, Verify,
        };
        let Self::At(step, failures) = self else { return self };
        Self::at(match (step, event) {
            (_, LockLost) => return Self::Ended(MoveOutcome::Unknown),
            (Reserve, Done) => Create,
            (Create, Done) => Claim,
            (Claim, Done) => Hold,
            (Hold, Done) => Stop,
            (Stop, Done) => Copy,
            (Copy, Done) => Verify,
            (Verify, Done) => Seal,
            (Seal, Done) => MarkOld,
            (MarkOld, Done) => MarkCurrent,
            (MarkCurrent, Done) => Start,
            // A new container that has failed may have written, so the old ones go in either case.
            (Start, _) => RemoveOld,
            (RemoveOld, Done) => Close,
            (RemoveOld, Failed) | (Close, _) => return Self::Ended(MoveOutcome::Moved),
            (Hold | Stop | Copy | Verify | Seal, Failed) => Restart,
            (Restart, _) => Discard,
            (Reserve | Create | Claim, Failed) | (Discard, _) => return Self::Ended(MoveOutcome::Stayed),
            (MarkOld | MarkCurrent, Failed) if failures + 1 < SWITCH_ATTEMPTS => {
                return Self::At(step, failures + 1);
            }
            // The write may have arrived without an answer, so neither copy may be started or emptied.
            (MarkOld | MarkCurrent, Failed) => return Self::Ended(MoveOutcome::Unknown),
        })
    }
}
