//! The machine whose initial state and digest the releases have stored.

use std::collections::BTreeMap;

use quorate::rsm::{Meta, StateMachine};
use serde::{Deserialize, Serialize};

pub const NAME: &str = "sample";
/// `Some(None)` needs the exact encoding.
pub const COMMANDS: [Option<Option<u8>>; 3] = [None, Some(None), Some(Some(7))];

/// Each `INITIAL` gives the same type another initial state. The fields cover the forms that a digest tells apart.
#[derive(Serialize, Deserialize)]
pub struct Sample<const INITIAL: u8> {
    pub initial: u8,
    pub commands: Vec<Option<Option<u8>>>,
    scalars: (bool, i64, u64, f64, char, ()),
    map: BTreeMap<u8, Result<Option<u8>, String>>,
    list: Vec<u8>,
}

impl<const INITIAL: u8> Default for Sample<INITIAL> {
    fn default() -> Self {
        Self {
            initial: INITIAL,
            commands: Vec::new(),
            scalars: (true, -7, u64::MAX, 0.5, 'ß', ()),
            map: [(1, Ok(None)), (2, Ok(Some(3))), (4, Err("größer".to_owned()))].into(),
            list: vec![3, 1, 2],
        }
    }
}

impl<const INITIAL: u8> StateMachine for Sample<INITIAL> {
    type Command = Option<Option<u8>>;
    type Reply = ();

    fn apply(&mut self, command: Self::Command, _: &Meta) {
        self.commands.push(command);
    }
}
