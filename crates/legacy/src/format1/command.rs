//! Decodes the command in a log entry.
//!
//! ```text
//! command := 1(u8) stamped(u8) time_ms [group index seq acked_below] tag(u8) fields
//! change  := tag(u8) key fields
//! ```
//!
//! Numbers are LEB128, and bytes follow their length.

use bytes::Bytes;

use super::reader::{DecodeError, Decoded, Reader, invalid};
use crate::types::{Change, Command, Expect, Id, Lifetime, Stamp};

/// Returns the log time, the stamp and the command of an entry.
pub(super) fn decode(data: Bytes) -> Decoded<(u64, Option<Stamp>, Command)> {
    let input = &mut Reader(data);
    let format = input.u8()?;
    let stamped = input.u8()?;
    if format != 1 || stamped > 1 {
        return Err(unknown("format"));
    }
    let time_ms = input.varint()?;
    let stamp = match stamped {
        0 => None,
        _ => Some(Stamp { session: id(input)?, seq: input.varint()?, acked_below: input.varint()? }),
    };
    let command = command(input)?;
    if input.is_empty() { Ok((time_ms, stamp, command)) } else { Err(unknown("end")) }
}

fn command(input: &mut Reader) -> Decoded<Command> {
    Ok(match input.u8()? {
        0 => Command::Change(change(input)?),
        1 => Command::Batch((0..input.varint()?).map(|_| change(input)).collect::<Decoded<_>>()?),
        2 => Command::OpenSession,
        3 => Command::OpenSessionAs { ttl_ms: input.varint()?, window: small(input)? },
        4 => Command::KeepAlive,
        5 => Command::CloseSession,
        6 => Command::GrantLease { ttl_ms: input.varint()? },
        7 => Command::RenewLease { lease: id(input)? },
        8 => Command::RevokeLease { lease: id(input)? },
        9 => Command::Advance,
        10 => Command::Claim {
            lock: bytes(input)?,
            owner: bytes(input)?,
            ttl_ms: input.varint()?,
            queue: input.u8()? != 0,
        },
        _ => return Err(unknown("kind")),
    })
}

fn change(input: &mut Reader) -> Decoded<Change> {
    let tag = input.u8()?;
    let key = bytes(input)?;
    Ok(match tag {
        0 => Change::Put { key, value: bytes(input)?, expect: expect(input)?, lifetime: lifetime(input)? },
        1 => Change::Append { key, value: bytes(input)?, expect: expect(input)? },
        2 => Change::Delete { key, expect: expect(input)? },
        3 => Change::Check { key, expect: expect(input)? },
        4 => Change::Fence { lock: key, token: input.varint()? },
        _ => return Err(unknown("change")),
    })
}

fn expect(input: &mut Reader) -> Decoded<Expect> {
    match input.u8()? {
        0 => Ok(Expect::Any),
        1 => Ok(Expect::Absent),
        2 => input.varint().map(Expect::Version),
        _ => Err(unknown("condition")),
    }
}

fn lifetime(input: &mut Reader) -> Decoded<Lifetime> {
    match input.u8()? {
        0 => Ok(Lifetime::Forever),
        1 => input.varint().map(Lifetime::Ttl),
        2 => id(input).map(Lifetime::Lease),
        _ => Err(unknown("lifetime")),
    }
}

fn id(input: &mut Reader) -> Decoded<Id> {
    Ok(Id { group: small(input)?, index: input.varint()? })
}

fn small(input: &mut Reader) -> Decoded<u32> {
    u32::try_from(input.varint()?).map_err(|_| invalid("a number has more than 32 bits"))
}

fn bytes(input: &mut Reader) -> Decoded<Bytes> {
    let length = input.varint()?;
    input.take(length)
}

fn unknown(what: &str) -> DecodeError {
    invalid(format!("a command has an unknown {what}"))
}
