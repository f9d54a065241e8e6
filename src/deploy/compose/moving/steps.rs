//! The order of the steps of a move, and what follows each failure. The command may be killed after any step, so each one leaves
//! the hosts in a state from which `up` and another `move` can go on.

/// How often a step is tried that may be repeated. Until both writes of the switch have succeeded, the services can run nowhere.
const ATTEMPTS: u8 = 3;

/// One operation of a move. An operation that fails may have had its effect, or a part of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStep {
    /// Marks the target's volumes and directories before they exist.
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
    /// After a failed start, removes the new containers. It succeeds only if both copies are still the same then.
    Withdraw,
    /// Takes back [`Self::MarkCurrent`].
    UnmarkCurrent,
    /// Takes back [`Self::MarkOld`].
    UnmarkOld,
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

    /// Whether the step is part of the pause, and comes before the switch.
    pub const fn can_be_cancelled(self) -> bool {
        matches!(self, Self::Hold | Self::Stop | Self::Copy | Self::Verify | Self::Seal)
    }
}

/// How a step has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveEvent {
    /// It has succeeded.
    Done,
    /// It has failed.
    Failed,
    /// A signal or a lost connection has cut it short, and the source answers again.
    Cut,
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
    /// A step is due, and has failed this number of times.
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
        use MoveEvent::{Cut, Done, Failed, LockLost};
        use MoveStep::{
            Claim, Close, Copy, Create, Discard, Hold, MarkCurrent, MarkOld, RemoveOld, Reserve, Restart,
            Seal, Start, Stop, UnmarkCurrent, UnmarkOld, Verify, Withdraw,
        };
        let Self::At(step, failures) = self else { return self };
        Self::at(match (step, event) {
            (_, LockLost) => return Self::Ended(MoveOutcome::Unknown),
            // Docker goes on with a stop, and would end a container that `Restart` has found running.
            (Stop | Withdraw | Restart | Discard | RemoveOld | Close, Cut)
            | (MarkOld | MarkCurrent | UnmarkCurrent | UnmarkOld, Failed | Cut)
                if failures + 1 < ATTEMPTS =>
            {
                return Self::At(step, failures + 1);
            }
            (_, Cut) => return self.after(Failed),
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
            (Start, Failed) => Withdraw,
            (Withdraw, Done) => UnmarkCurrent,
            (UnmarkCurrent, Done) => UnmarkOld,
            // If a new container may have written, the old ones must never start again.
            (Start, Done) | (Withdraw, Failed) => RemoveOld,
            (RemoveOld, Done) => Close,
            (RemoveOld, Failed) | (Close, _) => return Self::Ended(MoveOutcome::Moved),
            (Hold | Stop | Copy | Verify | Seal, Failed) | (UnmarkOld, Done) => Restart,
            (Restart, _) => Discard,
            (Reserve | Create | Claim, Failed) | (Discard, _) => return Self::Ended(MoveOutcome::Stayed),
            // The write may have arrived without an answer, so neither copy may be started or emptied.
            (MarkOld | MarkCurrent | UnmarkCurrent | UnmarkOld, Failed) => {
                return Self::Ended(MoveOutcome::Unknown);
            }
        })
    }
}
