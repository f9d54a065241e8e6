use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{Record, RecordKey};

use super::*;
use crate::gossip::samples::signer;

/// A handle without a node. The tests below fail before they need one.
fn no_node() -> NodeHandle {
    let (commands, _) = mpsc::unbounded_channel();
    NodeHandle::new(commands.downgrade())
}

/// The responder's error when the initiator sends these bytes and then closes the stream.
async fn response_error(bytes: &[u8]) -> io::Error {
    let (mut near, mut far) = tokio::io::duplex(1 << 16);
    near.write_all(bytes).await.unwrap();
    near.shutdown().await.unwrap();
    respond(&mut far, &no_node()).await.unwrap_err()
}

#[tokio::test]
async fn a_malformed_or_unexpected_frame_ends_the_exchange() {
    assert_eq!(response_error(&[]).await.kind(), io::ErrorKind::UnexpectedEof);
    assert_eq!(response_error(&[0, 0, 0, 9, 1]).await.kind(), io::ErrorKind::UnexpectedEof);
    assert_eq!(response_error(&[0, 0, 0, 1, 99]).await.kind(), io::ErrorKind::InvalidData);
    let mut out_of_turn = Vec::new();
    write(&mut out_of_turn, &Frame::End).await.unwrap();
    assert_eq!(response_error(&out_of_turn).await.to_string(), "an unexpected frame");
    let too_long = response_error(&[0xff; 4]).await.to_string();
    assert!(too_long.contains("longer than"), "{too_long}");
}

/// A delta with one record, whose body has this length.
fn delta(length: usize) -> Frame {
    let owner = NodeId::from_bytes([1; 16]);
    let key = RecordKey { kind: 1, id: [1; 16] };
    let records = vec![Record { key, version: 1, body: Some(vec![0; length]) }];
    let delta = Delta { owner, generation: 1, head: 1, floor: 0, from: 0, to: 1, records };
    Frame::Delta(delta, signer(owner).sign(&[0; 32], [0; 32]))
}

/// Reads an offer of `count` deltas, each with a record of `length` bytes, while other exchanges have buffered
/// `buffered` bytes.
async fn read_deltas(count: usize, length: usize, buffered: usize) -> io::Result<Offer> {
    let mut one = Vec::new();
    write(&mut one, &delta(length)).await.unwrap();
    let mut end = Vec::new();
    write(&mut end, &Frame::EndSettled).await.unwrap();
    let (mut near, mut far) = tokio::io::duplex(1 << 16);
    let sending = async {
        // The reader closes the stream when a limit is exceeded.
        for _ in 0..count {
            if near.write_all(&one).await.is_err() {
                return;
            }
        }
        let _ = near.write_all(&end).await;
    };
    let free = (MAX_BUFFERED - buffered) / BUFFER_UNIT;
    let buffer = Arc::new(Semaphore::new(free));
    let reading = async {
        let read = read_offer(&mut far, &buffer).await;
        drop(far);
        read
    };
    let ((), read) = tokio::join!(sending, reading);
    let left = read.is_ok().then(|| buffer.available_permits());
    let outcome = read.map(|(offer, _permit)| offer);
    assert!(left.is_none_or(|left| left < free), "the buffered deltas were not counted");
    assert_eq!(buffer.available_permits(), free, "the permit was not returned");
    outcome
}

#[tokio::test]
async fn the_data_that_a_member_can_make_this_node_buffer_is_limited() {
    const MIB: usize = 1 << 20;
    let offer = read_deltas(3, MIB, 0).await.unwrap();
    assert!(offer.deltas.len() == 3 && offer.settled);
    let too_long = read_deltas(MAX_EXCHANGE / MIB, MIB, 0).await.unwrap_err().to_string();
    assert!(too_long.contains("or the exchange"), "{too_long}");
    let full = read_deltas(3, MIB, MAX_BUFFERED - 2 * MIB).await.unwrap_err();
    assert_eq!(full.kind(), io::ErrorKind::OutOfMemory);
    let too_many = read_deltas(MAX_DELTAS + 1, 0, 0).await.unwrap_err();
    assert_eq!(too_many.to_string(), "an unexpected frame");
}

#[tokio::test]
async fn frames_can_be_written_and_read() {
    let digest = StateDigest { buckets: vec![1, 2, u64::MAX], members: 7 };
    let comparison = Comparison { buckets: 5, versions: vec![], members: Some(vec![]) };
    for frame in [Frame::Digest(digest), Frame::Comparison(comparison), Frame::End, Frame::EndSettled] {
        let mut bytes = Vec::new();
        write(&mut bytes, &frame).await.unwrap();
        assert_eq!(read(&mut &bytes[..]).await.unwrap(), frame);
    }
}
