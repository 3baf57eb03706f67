//! Encodes messages and replies within the limits of size and depth.
//!
//! These functions run the user's implementations of serde's traits. A panic in them fails only that message.

use std::panic::{AssertUnwindSafe, catch_unwind};

use actix_supervision::panic_text;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::frame::MAX_BODY_BYTES;
use crate::encoding;

/// The deepest nesting of a value. It fits the stack of any thread, also in a build without optimization.
const MAX_DEPTH: u32 = 100;

/// Why a value cannot be sent or received.
#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error(transparent)]
    Encoding(#[from] encoding::Error),
    #[error("it has {0} bytes, and the limit is {MAX_BODY_BYTES}; send it in parts")]
    TooLarge(usize),
    #[error("its implementation of serde's traits has panicked: {0}")]
    Panicked(String),
}

pub(super) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, Problem> {
    let (mut bytes, _) = guard(|| encoding::encode(value))?;
    if (MAX_BODY_BYTES + 1..=2 * MAX_BODY_BYTES).contains(&bytes.len())
        && let Ok((dense, _)) = guard(|| encoding::encode_densely(value))
        && dense.len() < bytes.len()
    {
        bytes = dense;
    }
    if bytes.len() > MAX_BODY_BYTES {
        return Err(Problem::TooLarge(bytes.len()));
    }
    Ok(bytes.into())
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    guard(|| encoding::decode_untrusted(bytes))
}

fn guard<T>(work: impl FnOnce() -> Result<T, encoding::Error>) -> Result<T, Problem> {
    let outcome = encoding::with_depth(MAX_DEPTH, || catch_unwind(AssertUnwindSafe(work)));
    Ok(outcome.map_err(|panic| Problem::Panicked(panic_text(&*panic)))??)
}
