//! The client of object stores (`s3://`, `gs://`, `az://`, `https://`), below backups and MapReduce. It is built on the
//! crate `object_store`. This crate is internal to Quorate, and may change in any release.
//!
//! * `bucket`: the client. `listing`, `download`, `upload` and `copy`: what takes it more than one request.
//! * `url`: parses URLs. `clients`: configures stores from the environment. `error`: what a failure means.
//! * `background`: the thread of all requests. `retry`: repeats them. `transport`: sends one, and notes the reply.
//! * `headers`: adds checksums and conditions. `marks`: marks keys that cannot be read.
//!
//! Invariants:
//!
//! * Callers wait on a channel, not in a runtime, so all functions may be called from any thread.
//! * Every wait ends after some silence, and soon after the caller has given up.
//! * All data of a [`Download`] is from one version of the object.
//! * Error messages contain no credentials: URLs with credentials are rejected, and clients omit them.
//! * The ID of an upload and the tags of its parts are those of `object_store`, so other releases can complete it.

#![cfg(feature = "object-store")]

mod background;
mod bucket;
mod clients;
mod copy;
mod download;
mod error;
mod headers;
mod listing;
mod marks;
mod retry;
mod transport;
mod upload;
mod url;

pub use self::background::Pending;
pub use self::bucket::{Bucket, Deleted};
pub use self::clients::{is_registered, register};
pub use self::download::{Chunk, Download};
pub use self::error::{Error, Kind, Result};
pub use self::listing::{Entry, Listing};
pub use self::marks::unreadable;
pub use self::retry::Patience;
pub use self::upload::Upload;
pub use self::url::ObjectUrl;
