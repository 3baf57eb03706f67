//! The part of Python's `marshal` format that holds plain values.
//!
//! One call of `marshal.loads` turns a whole batch into objects, without an import. These are the codes of version 2,
//! which every Python 3 reads and writes. It has no references, so the engine can cut and join its lists.

use std::io::{self, BufRead, Read};

pub(super) const NONE: u8 = b'N';
pub(super) const BYTES: u8 = b's';
pub(super) const TUPLE: u8 = b'(';
pub(super) const LIST: u8 = b'[';
pub(super) const STRING: u8 = b'u';
pub(super) const INT: u8 = b'i';

/// Appends a code and a number: a length, or the value of an `int`.
#[inline]
pub(super) fn push_head(to: &mut Vec<u8>, code: u8, number: usize) {
    let [a, b, c, d] = u32::try_from(number).expect("a batch is shorter than 4 GiB").to_le_bytes();
    to.extend_from_slice(&[code, a, b, c, d]);
}

/// Appends a string in UTF-8, or `bytes`.
pub(super) fn push_sized(to: &mut Vec<u8>, code: u8, content: &[u8]) {
    push_head(to, code, content.len());
    to.extend_from_slice(content);
}

/// Reads a code and the number after it.
pub(super) fn read_head(from: &mut impl Read, code: u8) -> io::Result<usize> {
    let mut head = [0; 5];
    from.read_exact(&mut head)?;
    let [found, number @ ..] = head;
    if found == code {
        Ok(u32::from_le_bytes(number) as usize)
    } else {
        Err(io::ErrorKind::InvalidData.into())
    }
}

/// Appends one object as it is written. Fails with `FileTooLarge` instead of letting `to` grow beyond `max_bytes`.
pub(super) fn copy(from: &mut impl BufRead, to: &mut Vec<u8>, max_bytes: usize) -> io::Result<()> {
    let mut append = |to: &mut Vec<u8>, bytes: usize| {
        let start = to.len();
        if start + bytes > max_bytes {
            return Err(io::Error::from(io::ErrorKind::FileTooLarge));
        }
        to.resize(start + bytes, 0);
        from.read_exact(&mut to[start..])
    };
    let mut missing = 1_usize;
    while missing > 0 {
        missing -= 1;
        append(to, 1)?;
        let code = to[to.len() - 1];
        if matches!(code, NONE | b'T' | b'F') {
            continue;
        }
        append(to, 4)?;
        let number = i32::from_le_bytes(*to.last_chunk().expect("just appended")).unsigned_abs() as usize;
        match code {
            INT => {}
            // The other half of a float.
            b'g' => append(to, 4)?,
            // A large int has digits of two bytes. The count of digits carries the int's sign.
            b'l' => append(to, 2 * number)?,
            BYTES | STRING => append(to, number)?,
            TUPLE => missing += number,
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
    Ok(())
}
