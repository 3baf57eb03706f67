//! Holds the program to the examples in the wire reference of each release from 0.8.0 on.

use std::collections::BTreeMap;

use bytes::BytesMut;
use quorate::internal::messages::wire::Packet;
use quorate::internal::net::codec::Codec;

use crate::compare::same_values;
use crate::messagepack::{from_hex, to_json};
use crate::recorded::{read_json, report, with_interfaces};
use crate::replay::replay_and_inspect;

fn encode_again(frame: &[u8]) -> Result<(), String> {
    let codec = Codec::new(1 << 20);
    let packet = codec.decode(&mut frame.into()).map_err(|error| error.to_string())?;
    let packet = packet.ok_or("the frame is incomplete")?;
    let mut again = BytesMut::new();
    codec.encode(&packet, &mut again).map_err(|error| error.to_string())?;
    let (old, new) = (to_json(&frame[4..]), to_json(&again[4..]));
    // Nodes reject new fields in commands. Everywhere else, they are ignored.
    if matches!(packet, Packet::Request(_)) && again != frame {
        return Err(format!("{old} has become {new}"));
    }
    same_values(&old, &new, "")
}

#[test]
fn example_frames_are_decoded_and_encoded_as_before() {
    for release in with_interfaces() {
        let frames: BTreeMap<String, String> = read_json(&release.join("frames.json"));
        assert!(frames.len() > 30, "only {} frames", frames.len());
        let problem =
            |(name, hex): (_, &String)| Some(format!("{name}: {}", encode_again(&from_hex(hex)).err()?));
        report(&release, &frames.iter().filter_map(problem).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn example_requests_are_answered_as_before() {
    replay_and_inspect("wire", with_interfaces(), async |_| {}).await;
}
