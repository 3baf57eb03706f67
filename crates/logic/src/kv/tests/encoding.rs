//! What the log and the snapshots store as arrays is read as it was written, whichever fields are omitted.

use std::fmt::Debug;

use seeds::values::check_round_trips;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::clients::ClientName;
use crate::kv::Successor;
use crate::kv::op::{Changes, LeaseStatus, LoadStatus};
use crate::messagepack::from_slice;

pub(in crate::kv) fn check_as_array<T: Serialize + DeserializeOwned + Debug>() {
    check_round_trips(5000, |value: &T| from_slice(&rmp_serde::to_vec(value).expect("it can be written")));
}

#[test]
fn each_command_is_read_as_it_was_written() {
    check_round_trips(20_000, |command: &LogCommand| LogCommand::decode(&command.encode()));
}

#[test]
fn each_item_of_a_snapshot_is_read_as_it_was_written() {
    check_as_array::<Outcome>();
    check_as_array::<(bool, Option<Successor>)>();
    check_as_array::<(Option<String>, ClientName)>();
}

fn check_with_names<T: Serialize + DeserializeOwned + Debug>() {
    check_round_trips(500, |value: &T| {
        from_slice(&rmp_serde::to_vec_named(value).expect("it can be written"))
    });
    check_round_trips(500, |value: &T| serde_json::from_value(serde_json::json!(value)));
}

/// The catalog, the status and the files of backups all store an identity with the names of its fields.
#[test]
fn an_identity_survives_the_formats_with_names() {
    check_with_names::<crate::cluster::Identity>();
}

#[test]
fn several_optional_fields_survive_each_format() {
    fn check<T: Serialize + DeserializeOwned + Debug>() {
        check_as_array::<T>();
        check_with_names::<T>();
    }
    check::<Range>();
    check::<Changes>();
    check::<Select>();
    check::<Restrictions>();
    check::<LeaseStatus>();
    check::<LoadStatus>();
}

/// Replicas hash what they store, so they must encode a selection as 0.8.0 does wherever that can be decoded.
#[test]
fn a_selection_keeps_its_bytes_and_one_with_a_misplaced_field_is_read() {
    let fields = b"\x95\xc4\x00\xc4\x00\x00\x00\xc2\x00\xc2\xc2\xa3key\xc2\x00\x92\x00\x00\x92\x00\x00";
    let stored = |optional: &[u8]| [&[0x99 + optional.len() as u8], &fields[..], optional].concat();
    let select = |sizes, value_bytes| Select { sizes, value_bytes, ..Select::default() };
    let written = |select| rmp_serde::to_vec(&select).expect("it can be written");
    assert_eq!(written(select(false, 0)), stored(b""));
    assert_eq!(written(select(true, 0)), stored(b"\xc3"));
    assert_eq!(written(select(true, 5)), stored(b"\xc3\x05"));
    assert_eq!(written(select(false, 5)), stored(b"\xc2\x05"));
    assert_eq!(from_slice(&stored(b"\x05")), Ok(select(false, 5)));
    assert!(serde_json::from_str::<Select>(r#"{"sizes": 5}"#).is_err());
}
