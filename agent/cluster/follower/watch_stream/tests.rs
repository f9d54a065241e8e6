use overlay_core::cluster::intent::{Command, State, apply};
use overlay_core::cluster::model::Node;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::follower::testing::{initial, network, node};

/// A manager that publishes its state, and one follower.
struct Manager {
    state: State,
    intents: watch::Sender<Arc<Intent>>,
    published: watch::Receiver<Arc<PublishedIntent>>,
    majority: watch::Sender<Majority>,
    follower: Node,
}

impl Manager {
    fn new() -> Self {
        let follower = node();
        let mut state = initial();
        apply(&mut state, &Command::PutNode(follower.clone())).unwrap();
        let intents = watch::Sender::new(Arc::new(state.intent.clone()));
        let published = publish(intents.subscribe());
        Self { state, intents, published, majority: watch::Sender::new(Majority::Answers), follower }
    }

    /// Applies a command, and waits until its result is published.
    async fn apply(&mut self, command: &Command) {
        apply(&mut self.state, command).unwrap();
        self.publish().await;
    }

    async fn publish(&mut self) {
        let revision = Revision::of(&self.state.intent);
        self.intents.send_replace(Arc::new(self.state.intent.clone()));
        self.published.wait_for(|published| published.revision == revision).await.unwrap();
    }

    fn writer(&self, held: Option<Revision>) -> StreamWriter {
        StreamWriter::new(self.published.clone(), self.majority.subscribe(), self.follower.id, held)
    }

    fn revision(&self) -> Revision {
        Revision::of(&self.state.intent)
    }
}

fn lines(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
}

/// Passes `bytes` to the reader, in pieces of up to `piece` bytes.
fn receive(reader: &mut StreamReader, bytes: &[u8], piece: usize) -> Result<Arc<Intent>, StreamError> {
    for piece in bytes.chunks(piece) {
        reader.receive(piece)?;
    }
    Ok(Arc::clone(&reader.intent))
}

#[tokio::test]
async fn the_first_line_is_the_whole_intent_and_later_lines_are_changes() {
    let mut manager = Manager::new();
    for number in 0..50 {
        manager.apply(&network(&format!("net{number}"))).await;
    }
    let mut writer = manager.writer(None);
    let mut reader = StreamReader::new(Arc::default());
    let whole = writer.next().await.unwrap();
    assert_eq!(*receive(&mut reader, &whole, 7).unwrap(), manager.state.intent);

    manager.apply(&network("another")).await;
    let change = writer.next().await.unwrap();
    assert!(change.len() < whole.len() / 20, "{} of {} bytes", change.len(), whole.len());
    assert_eq!(*receive(&mut reader, &change, 1000).unwrap(), manager.state.intent);
}

#[tokio::test]
async fn a_line_is_serialized_once_for_all_followers() {
    let mut manager = Manager::new();
    let mut writers = [manager.writer(None), manager.writer(None)];
    for round in 0..2 {
        let [one, other] = &mut writers;
        let (one, other) = (one.next().await.unwrap(), other.next().await.unwrap());
        assert_eq!(one.as_ptr(), other.as_ptr(), "the line was serialized twice");
        manager.apply(&network(&format!("net{round}"))).await;
    }
}

#[tokio::test]
async fn a_follower_that_reconnects_is_sent_only_what_it_missed() {
    let mut manager = Manager::new();
    let held = Arc::new(manager.state.intent.clone());
    for number in 0..3 {
        manager.apply(&network(&format!("net{number}"))).await;
    }
    let missed = manager.writer(Some(Revision::of(&held))).next().await.unwrap();
    assert_eq!(lines(&missed), 3);
    let mut reader = StreamReader::new(held);
    assert_eq!(*receive(&mut reader, &missed, 100).unwrap(), manager.state.intent);

    assert_eq!(manager.writer(Some(manager.revision())).next().await.unwrap(), KEEPALIVE);
    let unknown = Revision { epoch: 0, version: 2 };
    let whole = manager.writer(Some(unknown)).next().await.unwrap();
    assert_eq!(*receive(&mut StreamReader::new(Arc::default()), &whole, 100).unwrap(), manager.state.intent);
}

#[tokio::test]
async fn a_follower_that_is_behind_the_kept_changes_is_sent_the_whole_intent() {
    let mut manager = Manager::new();
    let mut writer = manager.writer(Some(manager.revision()));
    let mut reader = StreamReader::new(Arc::new(manager.state.intent.clone()));
    writer.next().await.unwrap();
    for number in 0..=MAX_KEPT_CHANGES {
        manager.apply(&network(&format!("net{number}"))).await;
    }
    let sent = writer.next().await.unwrap();
    assert_eq!(lines(&sent), 1);
    assert_eq!(*receive(&mut reader, &sent, 1000).unwrap(), manager.state.intent);
}

#[tokio::test]
async fn the_size_of_kept_changes_is_limited() {
    let mut manager = Manager::new();
    let text = "x".repeat(MAX_KEPT_BYTES / 4);
    for number in 0..10 {
        let Command::CreateNetwork(mut request) = network(&format!("net{number}")) else { panic!() };
        request.labels.insert("text".to_owned(), text.clone());
        manager.apply(&Command::CreateNetwork(request)).await;
        let kept: usize = manager.published.borrow().changes.iter().map(|change| change.line.len()).sum();
        assert!(kept <= MAX_KEPT_BYTES, "{kept} bytes are kept");
    }
    assert!(!manager.published.borrow().changes.is_empty());
}

#[tokio::test]
async fn a_removed_node_is_sent_nothing_more() {
    let mut manager = Manager::new();
    let mut writer = manager.writer(None);
    writer.next().await.unwrap();
    apply(&mut manager.state, &Command::RemoveNode { id: manager.follower.id, force: true }).unwrap();
    let key = Command::AddGossipKey { id: 1, key: "ab".repeat(32).into(), at: 1 };
    apply(&mut manager.state, &key).unwrap();
    manager.publish().await;
    assert_eq!(writer.next().await, None);
    assert_eq!(manager.writer(None).next().await, None);
}

#[tokio::test]
async fn followers_are_told_when_the_majority_is_lost_and_regained() {
    let manager = Manager::new();
    let lost = Majority::Lost { since: 7, cause: "n2 does not".to_owned() };
    let mut writers = [manager.writer(None), manager.writer(Some(manager.revision()))];
    let mut followers = [(); 2].map(|()| StreamReader::new(Arc::new(manager.state.intent.clone())));
    for majority in [Majority::Answers, Majority::Unknown, lost.clone(), Majority::Answers] {
        manager.majority.send_replace(majority.clone());
        for (writer, reader) in writers.iter_mut().zip(&mut followers) {
            receive(reader, &writer.next().await.unwrap(), 7).unwrap();
            assert_eq!(*reader.majority(), majority);
        }
    }
    manager.majority.send_replace(lost.clone());
    let mut reader = StreamReader::new(Arc::default());
    receive(&mut reader, &manager.writer(None).next().await.unwrap(), 1000).unwrap();
    assert_eq!(*reader.majority(), lost, "a new follower is told at once");
}

#[tokio::test(start_paused = true)]
async fn an_idle_stream_carries_keepalives() {
    let manager = Manager::new();
    let mut writer = manager.writer(None);
    assert_ne!(writer.next().await.unwrap(), KEEPALIVE);
    for _ in 0..3 {
        assert_eq!(writer.next().await.unwrap(), KEEPALIVE);
    }
}

#[tokio::test]
async fn followers_of_any_speed_reach_the_managers_intent() {
    let mut rng = SmallRng::seed_from_u64(7);
    let mut manager = Manager::new();
    let begin = |manager: &Manager| (manager.writer(None), StreamReader::new(Arc::default()));
    let mut followers: Vec<_> = (0..5).map(|_| begin(&manager)).collect();
    for number in 0..400 {
        let some = manager.state.intent.networks.keys().nth(rng.random_range(0..20)).copied();
        let command =
            some.map_or_else(|| network(&format!("net{number}")), |id| Command::RemoveNetwork { id });
        manager.apply(&command).await;
        let (writer, reader) = &mut followers[rng.random_range(0..5)];
        if rng.random_bool(0.1) {
            // This follower reconnects.
            *writer = manager.writer(Some(Revision::of(&reader.intent)));
        }
        let bytes = writer.next().await.unwrap();
        let piece = rng.random_range(1..2000);
        assert_eq!(*receive(reader, &bytes, piece).unwrap(), manager.state.intent);
    }
}

#[test]
fn malformed_streams_are_rejected_with_their_cause() {
    let follow = |bytes: &[u8]| receive(&mut StreamReader::new(Arc::default()), bytes, 1000).unwrap_err();
    for bad in ["{}\n", "nonsense\n", "{\"whole\":{}}\n", "{\"change\":{\"from\":\"1\",\"version\":1}}\n"] {
        assert!(matches!(follow(bad.as_bytes()), StreamError::Malformed(_)), "{bad}");
    }
    let gap = follow(b"{\"change\":{\"from\":\"1.5\",\"version\":6}}\n");
    assert!(
        matches!(gap, StreamError::Gap(WrongBase { from: Revision { epoch: 1, version: 5 }, .. })),
        "{gap}"
    );
    assert!(matches!(follow(&vec![b' '; MAX_RESPONSE + 1]), StreamError::TooLarge));
}

#[test]
fn an_intent_of_an_unsupported_level_is_refused() {
    let mut intent = initial().intent;
    intent.cluster.as_mut().unwrap().level.0 = u8::MAX;
    let outcome =
        StreamReader::new(Arc::default()).receive(&Line::Whole(Cow::Borrowed(&intent)).serialize_line());
    assert!(matches!(outcome, Err(StreamError::Level(_))), "{outcome:?}");
}
