//! The client of object stores (`s3://`, `gs://`, `az://`, `https://`) that backups and MapReduce use. It is built on
//! the `object_store` crate. This crate is internal to Quorate, and may change in any release.
//!
//! Begin reading at `Bucket`, the blocking client. Each of its requests runs on the thread in `background`, is retried
//! by `retry`, and is sent by `transport`, which records the HTTP reply so that `error` can classify a failure.
//!
//! Invariants:
//!
//! * Callers wait on a channel, not in a runtime, so all functions may be called from any thread.
//! * Every wait has an idle timeout, and ends soon after the caller cancels it.
//! * All data of a [`Download`] is from one version of the object.
//! * Error messages contain no credentials: URLs with credentials are rejected, and clients omit them.
//! * Upload IDs and part tags keep the format of `object_store`, so other releases can complete an upload.
//!
//! # What backups need
//!
//! * [`Kind`] distinguishes a store that does not answer from one that refuses an object.
//! * [`Upload::complete_new`] creates an object only if its name is free.
//! * [`Bucket::delete`] reports whether an earlier version of the object remains.
//! * [`Bucket::size`] asks about one object, and [`Bucket::entries`] requests only the pages that are read.
//!
//! # What this crate assumes of the stores
//!
//! A fact is from the documentation of the store (d), from the source of `object_store` 0.14 (s), or was seen on MinIO
//! 2025-01-20 or SeaweedFS 4.18 (t). **A fact with (?) was not checked.** No test runs against a cloud.
//!
//! | | S3 | S3 Express | R2 |
//! |---|---|---|---|
//! | listing by a stem | yes (d) | no: a prefix ends with `/` (d) | yes (?) |
//! | completion if the name is free | `If-None-Match`: 412, 409 (d) | as S3 (d) | as S3, or refused (?) |
//! | `Content-MD5` | for Object Lock (d) | not supported (d), not sent | accepted (?) |
//! | an open upload expires | by a lifecycle rule (d) | not by itself (d) | after 7 days (d) |
//! | completion after its end | `NoSuchUpload` (d) | as S3 (d) | as S3 (?) |
//! | empty upload | one empty part (s) | as S3 (s) | as S3 (s) |
//! | parts | 10,000 of 5 MB or more (d) | as S3 (d) | 10,000 equal ones of 5 MiB or more (d) |
//! | copy | up to 5 GB (d) | as S3 (d) | as S3 (?) |
//! | deletion | tells of a marker (d) | has no markers (d) | has no markers (?) |
//!
//! | | MinIO | SeaweedFS |
//! |---|---|---|
//! | listing by a stem | yes (t) | yes, but not always sorted (t) |
//! | completion if the name is free | 412, also for its own repetition (t) | as MinIO (t) |
//! | `Content-MD5` | checked (t) | checked (t) |
//! | an open upload expires | after 24 hours (?) | (?) |
//! | completion after its end | `NoSuchUpload` (t) | the same, but 200 while its object exists (t) |
//! | abort after its end | 204 (t) | 204 (t) |
//! | empty upload | one empty part (t) | one empty part (t) |
//! | parts | as S3 (?) | as S3 (?) |
//! | copy | also with Object Lock (t) | the same; 400 if the source is missing (t) |
//! | deletion | tells of a marker (t) | the same, also for a missing object (t) |
//!
//! | | Google Cloud | Azure |
//! |---|---|---|
//! | listing by a stem | yes (s) | `object_store` hides the blob named like the prefix (s), so we shorten that |
//! | completion if the name is free | none (d); a PUT has one (s) | `If-None-Match` (?), which is signed (s) |
//! | `Content-MD5` | optional (d), not sent | optional (d), not sent |
//! | an open upload expires | by a lifecycle rule (d) | after 7 days, or at another completion of the name (d) |
//! | completion after its end | `NoSuchUpload` (?) | `InvalidBlockList` (?) |
//! | abort | yes (s) | does nothing (s) |
//! | empty upload | none: an abort and a PUT (s) | an empty list of blocks, which never ends (s) |
//! | parts | 10,000 (d) of 5 MiB or more (s) | 50,000 of up to 4,000 MiB (s) |
//! | copy | one request (s) of any size (?) | may go on in the background (?), which `object_store` ignores (s) |
//! | deletion | silent about versions (?) | a batch of one (s), silent about versions (?) |
//!
//! S3 denies access to a missing object unless the credentials may list the bucket (d). MinIO and SeaweedFS deny access
//! to `out` if the rights cover only `out/*` (t). Both may still list a directory whose objects were deleted (t).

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
