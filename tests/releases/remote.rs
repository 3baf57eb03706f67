//! Gives a caller and a provider of remote actors the frames of each release, and compares the frames that they send.

use std::path::Path;

use common::Cluster;
use serde::Deserialize;
use serde_json::Value;

use crate::echo;
use crate::messagepack::{from_hex, to_json};
use crate::recorded::{read_json, releases_after, with_recording};
use crate::relay::{self, HEADER_BYTES};

const FAILURE: u8 = 8;
const DEADLINE: u8 = 11;

/// The contents of `remote-frames-2.json`: what each side has sent, in hexadecimal.
#[derive(Deserialize)]
struct Frames {
    caller: Vec<String>,
    provider: Vec<String>,
}

/// Describes all of a frame except the text of a failure and the exact time of a deadline, which may change.
fn describe(frame: &[u8]) -> String {
    let (header, body) = frame.split_at(HEADER_BYTES);
    if header[0] == FAILURE
        && let Value::Object(failure) = to_json(body)
    {
        return format!("{} {:?}", header.escape_ascii(), failure.keys().collect::<Vec<_>>());
    }
    if header[0] == DEADLINE {
        let left_ms = u64::from_be_bytes(header[1..9].try_into().expect("an ID has eight bytes"));
        let share = left_ms as f64 / echo::DEADLINE.as_millis() as f64;
        return format!("{share:.0} times the deadline, {}", frame[9..].escape_ascii());
    }
    frame.escape_ascii().to_string()
}

/// Checks that a frame matches the next recorded one, and returns the recorded one.
fn replace(frame: &[u8], recorded: &mut Vec<String>, path: &Path) -> Vec<u8> {
    assert!(!recorded.is_empty(), "{} lacks the frame {}", path.display(), describe(frame));
    let old = from_hex(&recorded.remove(0));
    assert_eq!(describe(frame), describe(&old), "a frame is no longer as in {}", path.display());
    old
}

#[actix::test]
async fn deadlines_credits_and_receipts_have_the_same_frames() {
    let name = "remote-frames-2";
    for release in with_recording(name, releases_after("2bb2aa3")) {
        let path = release.join(name).with_extension("json");
        let Frames { mut caller, mut provider } = read_json(&path);
        let cluster = Cluster::start(1, "");
        relay::run(
            &cluster.client().await,
            |frame| replace(&frame, &mut caller, &path),
            |frame| replace(&frame, &mut provider, &path),
        )
        .await;
        let unsent = [caller, provider].concat();
        assert!(unsent.is_empty(), "these frames of {} were not sent: {unsent:?}", path.display());
    }
}
