//! Turns values of the user into bytes. A value returns as it was, or [`encode`] fails.
//!
//! A value has one of two encodings, which their first byte tells apart. The *plain* one is MessagePack with the names
//! of fields and variants. It cannot carry some values, such as `Some(None)`, and these get the *exact* one.
//!
//! Two values count as equal if they tell a serializer the same. So nothing here sees a field that serde skips.
//! Panics of the user's code are not caught.
//!
//! | file | contents |
//! |---|---|
//! | `walk` | the serializer behind the others, which turns a value into tokens |
//! | `digest` | a hash of a value that does not depend on the order of its maps and sets |
//! | `exact` | the exact encoding |
//! | `leaves` | finds data that a type has ignored while it was decoded |
//! | `observed` | limits the recursion of a type while it is decoded, and collects its variants |
//! | `outline` | the names that a type expects |

mod digest;
mod exact;
mod leaves;
mod observed;
mod outline;
#[cfg(test)]
mod tests;
mod walk;

use std::cell::Cell;
use std::fmt::Display;
use std::marker::PhantomData;
use std::mem::discriminant;
use std::thread::JoinHandle;

use rmp_serde::config::BytesMode;
use serde::de::{DeserializeOwned, DeserializeSeed, IgnoredAny};
use serde::{Deserialize, Serialize};

pub(crate) use self::digest::Digest;
pub(crate) use self::leaves::{Loss, loss};
use self::observed::Observer;
pub(crate) use self::outline::{Outline, variant_of};

/// The deepest nesting for a stack of 2 MiB. Each struct, collection, variant and `Some` is one level.
const DEPTH: u32 = if cfg!(debug_assertions) { 256 } else { 2048 };

/// The same for a thread from [`spawn_deep_thread`]. Only the pages of its stack that are used take memory.
const DEEP_THREAD_DEPTH: u32 = 8192;
const DEEP_THREAD_STACK_BYTES: usize = 128 << 20;

thread_local! {
    static MAX_DEPTH: Cell<u32> = const { Cell::new(DEPTH) };
}

/// Why a value cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Serde(String),
    #[error("it is nested more than {0} levels deep; use a flat collection")]
    TooDeep(u32),
    #[error("its encoding cannot be decoded: {0}")]
    Undecodable(Box<Error>),
    #[error(
        "it would be decoded as another value; check its untagged enums, its flattened fields, and the fields that \
         serde skips in one direction"
    )]
    Changed,
}

impl Error {
    fn of(message: impl Display) -> Error {
        Error::Serde(message.to_string())
    }
}

impl serde::ser::Error for Error {
    fn custom<T: Display>(message: T) -> Error {
        Error::of(message)
    }
}

impl serde::de::Error for Error {
    fn custom<T: Display>(message: T) -> Error {
        Error::of(message)
    }
}

/// Starts a thread on which deeply nested values can be encoded and decoded.
pub(crate) fn spawn_deep_thread(
    name: &str,
    run: impl FnOnce() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.to_owned()).stack_size(DEEP_THREAD_STACK_BYTES).spawn(|| {
        MAX_DEPTH.set(DEEP_THREAD_DEPTH);
        run();
    })
}

/// Returns bytes that decode to an equal value, and the digest of the value.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<(Vec<u8>, Digest), Error> {
    encode_by(plain, value)
}

/// Like [`encode`], but a list of bytes takes one byte for each, instead of up to two.
pub(crate) fn encode_densely<T: Serialize + DeserializeOwned>(value: &T) -> Result<(Vec<u8>, Digest), Error> {
    let dense = |value: &T| {
        let mut bytes = Vec::new();
        let serializer = rmp_serde::Serializer::new(&mut bytes).with_struct_map();
        value.serialize(&mut serializer.with_bytes(BytesMode::ForceIterables)).map_err(Error::of)?;
        Ok(bytes)
    };
    encode_by(dense, value)
}

fn encode_by<T: Serialize + DeserializeOwned>(
    plain: fn(&T) -> Result<Vec<u8>, Error>,
    value: &T,
) -> Result<(Vec<u8>, Digest), Error> {
    // This comes first, because it checks the depth.
    let (digest, has_readable_form) = Digest::of_form(value, false)?;
    // The compact form of some types leaves something out, such as the scope of an IPv6 address.
    let readable = |value: &T| Digest::of_form(value, true).ok().map(|(digest, _)| digest.content);
    let verify = |bytes: Vec<u8>| {
        let decoded: T = decode(&bytes).map_err(|error| Error::Undecodable(Box::new(error)))?;
        let is_equal = discriminant(&decoded) == discriminant(value)
            && Digest::of(&decoded)?.content == digest.content
            && (!has_readable_form || readable(&decoded) == readable(value));
        if is_equal { Ok((bytes, digest)) } else { Err(Error::Changed) }
    };
    plain(value).and_then(verify).or_else(|_| verify(exact::encode(value)?))
}

fn plain<T: Serialize>(value: &T) -> Result<Vec<u8>, Error> {
    // Most values are small, and then need a single allocation.
    let mut bytes = Vec::with_capacity(128);
    rmp_serde::encode::write_named(&mut bytes, value).map_err(Error::of)?;
    Ok(bytes)
}

/// Lowers the deepest nesting while `work` runs, which must not panic.
pub(crate) fn with_depth<T>(depth: u32, work: impl FnOnce() -> T) -> T {
    let outer = MAX_DEPTH.replace(depth);
    let outcome = work();
    MAX_DEPTH.set(outer);
    outcome
}

/// Like [`decode`], for bytes that may be nested deeply enough to overflow the stack.
pub(crate) fn decode_untrusted<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    // A variant with fields is one level of a value, and two of MessagePack. Each level takes at least one byte.
    let levels = 2 * MAX_DEPTH.get() as usize;
    // The exact decoder counts levels itself. rmp-serde does not count those of enums, unless it ignores the types.
    if !is_exact(bytes) && bytes.len() > levels {
        let mut scanner = rmp_serde::Deserializer::from_read_ref(bytes);
        scanner.set_max_depth(levels + 1);
        match IgnoredAny::deserialize(&mut scanner) {
            Err(rmp_serde::decode::Error::DepthLimitExceeded) => return Err(Error::TooDeep(MAX_DEPTH.get())),
            scanned => scanned.map_err(Error::of)?,
        };
    }
    // Newtypes count here, too.
    decode_with(bytes, Observer { levels: 4 * MAX_DEPTH.get(), variants: None }.of(PhantomData))
}

/// Decodes what [`encode`] has returned.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    decode_with(bytes, PhantomData)
}

fn decode_with<'de, S: DeserializeSeed<'de>>(bytes: &'de [u8], seed: S) -> Result<S::Value, Error> {
    if is_exact(bytes) {
        return exact::decode(bytes, seed);
    }
    seed.deserialize(&mut rmp_serde::Deserializer::from_read_ref(bytes)).map_err(Error::of)
}

/// Whether the bytes have the exact encoding.
pub(crate) fn is_exact(bytes: &[u8]) -> bool {
    bytes.first() == Some(&exact::MARK)
}
