//! Records the operations of the managers' clients and the responses to them, and checks that this history is
//! linearizable: a single machine that executes one operation after the other could have given the same responses.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, ensure};
use stateright::semantics::{ConsistencyTester as _, LinearizabilityTester, SequentialSpec};

/// The sequential specification of a network or service: it may exist, and then has a label value that clients set.
/// Objects with different names are independent, so each name has its own history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LabelledObject(Option<u64>);

/// A client's operation on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    /// Creates the object with this label.
    Create(u64),
    /// Replaces the label of the object.
    SetLabel(u64),
    /// Removes the object.
    Remove,
    /// Reads the label of the object.
    Read,
}

/// The response to an [`Operation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Response {
    /// The object was created, changed or removed.
    Done,
    /// An object of this name already exists.
    AlreadyExists,
    /// The object does not exist.
    NotFound,
    /// The object has this label.
    Label(u64),
}

impl SequentialSpec for LabelledObject {
    type Op = Operation;
    type Ret = Response;

    fn invoke(&mut self, operation: &Operation) -> Response {
        match (*operation, self.0) {
            (Operation::Create(_), Some(_)) => Response::AlreadyExists,
            (Operation::Create(label), None) | (Operation::SetLabel(label), Some(_)) => {
                self.0 = Some(label);
                Response::Done
            }
            (Operation::Remove, Some(_)) => {
                self.0 = None;
                Response::Done
            }
            (Operation::Read, Some(label)) => Response::Label(label),
            (Operation::SetLabel(_) | Operation::Remove | Operation::Read, None) => Response::NotFound,
        }
    }
}

/// An event in the history of one object.
enum HistoryEvent {
    Invocation(Operation),
    Response(Response),
}

/// The events of all objects, in the order in which they happened.
#[derive(Default)]
pub(super) struct OperationHistory {
    /// By the object's name: the events, each with the id of its operation.
    objects: BTreeMap<String, Vec<(u64, HistoryEvent)>>,
    invoked: u64,
    completed: u64,
}

/// An operation that was invoked. It gets at most one response.
pub(super) struct PendingOperation {
    object: String,
    id: u64,
}

impl OperationHistory {
    /// Records that a client invokes an operation. The checker treats each operation as one of a separate client; this
    /// keeps the order of a response and a later invocation.
    pub(super) fn invoke(&mut self, object: &str, operation: Operation) -> PendingOperation {
        self.invoked += 1;
        let id = self.invoked;
        self.objects.entry(object.to_owned()).or_default().push((id, HistoryEvent::Invocation(operation)));
        PendingOperation { object: object.to_owned(), id }
    }

    /// Records the response to an operation. An operation without a response may be executed at any later time, or
    /// never.
    pub(super) fn complete(&mut self, pending: &PendingOperation, response: Response) {
        self.completed += 1;
        self.objects
            .entry(pending.object.clone())
            .or_default()
            .push((pending.id, HistoryEvent::Response(response)));
    }

    /// Removes an operation that was certainly not executed.
    pub(super) fn discard(&mut self, pending: &PendingOperation) {
        self.objects.entry(pending.object.clone()).or_default().retain(|(id, _)| *id != pending.id);
    }

    /// How many operations were invoked, and how many of them got a response.
    pub(super) const fn size(&self) -> (u64, u64) {
        (self.invoked, self.completed)
    }

    /// Checks that the history of every object is linearizable.
    ///
    /// # Errors
    /// The first object whose history is not linearizable, with this history.
    pub(super) fn check(&self) -> Result<()> {
        for (name, events) in &self.objects {
            let mut tester = LinearizabilityTester::new(LabelledObject::default());
            for (id, event) in events {
                let outcome = match event {
                    HistoryEvent::Invocation(operation) => tester.on_invoke(*id, *operation),
                    HistoryEvent::Response(response) => tester.on_return(*id, *response),
                };
                outcome.map_err(|error| anyhow!("{name}: {error}"))?;
            }
            ensure!(tester.is_consistent(), "{name} is not linearizable:\n{}", describe(events));
        }
        Ok(())
    }
}

fn describe(events: &[(u64, HistoryEvent)]) -> String {
    let line = |(id, event): &(u64, HistoryEvent)| match event {
        HistoryEvent::Invocation(operation) => format!("{id}: {operation:?}\n"),
        HistoryEvent::Response(response) => format!("{id}:     {response:?}\n"),
    };
    events.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A history in which each operation gets its response before the next one is invoked.
    fn sequential_history(steps: &[(Operation, Response)]) -> OperationHistory {
        let mut history = OperationHistory::default();
        for (operation, response) in steps {
            let pending = history.invoke("x", *operation);
            history.complete(&pending, *response);
        }
        history
    }

    #[test]
    fn a_correct_sequential_history_is_linearizable() {
        let steps = [
            (Operation::Read, Response::NotFound),
            (Operation::Create(1), Response::Done),
            (Operation::Create(2), Response::AlreadyExists),
            (Operation::SetLabel(3), Response::Done),
            (Operation::Read, Response::Label(3)),
            (Operation::Remove, Response::Done),
            (Operation::Remove, Response::NotFound),
        ];
        sequential_history(&steps).check().unwrap();
    }

    #[test]
    fn lost_changes_and_stale_reads_are_not_linearizable() {
        for steps in [
            &[(Operation::Create(1), Response::Done), (Operation::Read, Response::NotFound)][..],
            &[
                (Operation::Create(1), Response::Done),
                (Operation::SetLabel(2), Response::Done),
                (Operation::Read, Response::Label(1)),
            ],
            &[(Operation::Create(1), Response::Done), (Operation::Create(2), Response::Done)],
        ] {
            assert!(sequential_history(steps).check().is_err(), "{steps:?}");
        }
    }

    #[test]
    fn an_operation_without_a_response_may_be_executed_once_but_not_twice() {
        let mut history = OperationHistory::default();
        history.invoke("x", Operation::Create(1));
        let pending = history.invoke("x", Operation::Read);
        history.complete(&pending, Response::Label(1));
        history.check().unwrap();
        for response in [Response::NotFound, Response::Label(1)] {
            let pending = history.invoke("x", Operation::Read);
            history.complete(&pending, response);
        }
        assert!(history.check().is_err(), "the object was created twice by one operation");
    }
}
