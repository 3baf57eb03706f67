//! Tests of the encoding. `tests/store/remote.rs` has the tests that need a cluster.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::frame::{Envelope, Frame, FrameError, Mode};
use super::value;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Nested {
    Leaf,
    Node(Box<Nested>),
    Fields { inner: Box<Nested> },
}

fn ask(id: u64, body: impl Into<Bytes>) -> Frame {
    Frame::Message(Envelope { id, mode: Mode::Ask, label: "nested".into(), body: body.into() })
}

#[test]
fn each_depth_is_refused_by_the_sender_or_decoded_by_the_receiver() {
    let wrappers: [fn(Box<Nested>) -> Nested; 2] = [Nested::Node, |inner| Nested::Fields { inner }];
    for wrap in wrappers {
        let mut message = Nested::Leaf;
        let mut depth = 1;
        while let Ok(bytes) = value::encode(&message) {
            assert_eq!(value::decode::<Nested>(&bytes).unwrap(), message);
            message = wrap(Box::new(message));
            depth += 1;
        }
        assert_eq!(depth, 101);
    }
}

#[test]
fn frames_have_their_documented_bytes() {
    let page = include_str!("../../docs/reference/remote-protocol.md");
    let mut buffer = BytesMut::new();
    ask(2, value::encode(&Nested::Leaf).unwrap()).encode(&mut buffer);
    let hex: String = buffer.iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(page.replace(' ', "").contains(&hex), "{hex}");

    let length = buffer.len() - 4;
    assert_eq!(
        Frame::decode(&mut buffer, length - 1),
        Err(FrameError::TooLong { length, limit: length - 1 })
    );
    let last = buffer.split_off(length);
    assert_eq!(Frame::decode(&mut buffer, length), Ok(None));
    buffer.unsplit(last);
    assert_eq!(Frame::decode(&mut buffer, length), Ok(Some(ask(2, &b"\xa4Leaf"[..]))));
}

#[test]
fn a_type_that_recurses_without_reading_fails_alone() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Chain(Option<Box<Chain>>);
    assert!(value::decode::<Chain>(&[1]).is_err());
    assert!(value::decode::<Vec<Chain>>(&[0x91, 1]).is_err());
    let chain = Chain(Some(Box::new(Chain(None))));
    assert_eq!(value::decode::<Chain>(&value::encode(&chain).unwrap()).unwrap(), chain);
}

#[test]
fn a_vector_of_bytes_may_fill_a_message() {
    let message = ("name".to_owned(), vec![200_u8; 1_000_000]);
    let bytes = value::encode(&message).unwrap();
    assert!(value::decode::<(String, Vec<u8>)>(&bytes).unwrap() == message);
    assert!(
        rmp_serde::from_slice::<(String, Vec<u8>)>(&bytes).unwrap() == message,
        "as release 0.4.0 reads it"
    );
}
