//! The commands that a leader has decoded before it proposed them.

use actix::Message;

use crate::logic::ids::LogPosition;
use crate::logic::kv::op::LogCommand;

/// To the applier: the entries at these ascending positions contain these commands, so they need no second decoding.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct DecodedCommands(pub(crate) Vec<(LogPosition, LogCommand)>);
