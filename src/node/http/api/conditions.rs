//! The headers that restrict a write: its ETags, its fence, and its `Idempotency-Key`.

use bytes::Bytes;

use super::Call;
use super::error::Error;
use crate::client::{Client, Compare, Fence, Range, Relation, Revision, Target};

pub(super) const FENCE: &str = "Quorate-Fence";
const IF_MATCH: &str = "If-Match";
const IF_NONE_MATCH: &str = "If-None-Match";
const MAX_NAME_BYTES: usize = 255;
/// No key has this revision.
const NEVER: Revision = Revision::MAX;

enum Etags {
    Any,
    Revisions(Vec<Revision>),
}

impl Call {
    /// Returns the client for a write with this body, which executes it once for its `Idempotency-Key`, if any.
    pub(super) fn named(&self, body: &[u8]) -> Result<Client, Error> {
        let Some(name) = self.header("Idempotency-Key")? else { return Ok(self.client.clone()) };
        let name = name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(name);
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            return Err(Error::usage(format!(
                "an Idempotency-Key has 1 to {MAX_NAME_BYTES} bytes; use a UUID"
            )));
        }
        let (method, route) = &self.operation;
        let headers = [IF_MATCH, IF_NONE_MATCH, FENCE].into_iter().flat_map(|header| {
            self.headers.get_all(header).iter().flat_map(move |value| [header.as_bytes(), value.as_bytes()])
        });
        let request = [method.as_str().as_bytes(), route.as_bytes(), body].into_iter();
        Ok(self.client.named(name, request.chain(self.parameters.parts()).chain(headers), &self.replays))
    }

    pub(super) fn fenced(&self, client: Client) -> Result<Client, Error> {
        let Some(fence) = self.header(FENCE)? else { return Ok(client) };
        let invalid = |_| {
            Error::usage(format!("{fence:?} is not a valid fence; use `fence` of a lock, or QUORATE_FENCE"))
        };
        Ok(client.fenced(Fence::parse(fence).map_err(invalid)?))
    }

    pub(super) fn has_conditions(&self) -> bool {
        self.headers.contains_key(IF_MATCH) || self.headers.contains_key(IF_NONE_MATCH)
    }

    pub(super) async fn conditions(&self, key: &Bytes) -> Result<Vec<Compare>, Error> {
        let modified =
            |result, revision| Compare { result, ..Compare::new(key.clone(), Target::Modified(revision)) };
        let mut compare = match self.etags(IF_NONE_MATCH, key)? {
            None => Vec::new(),
            Some(Etags::Any) => vec![modified(Relation::Equal, 0)],
            Some(Etags::Revisions(all)) => {
                all.into_iter().map(|it| modified(Relation::NotEqual, it)).collect()
            }
        };
        match self.etags(IF_MATCH, key)? {
            None => {}
            Some(Etags::Any) => compare.push(modified(Relation::Greater, 0)),
            Some(Etags::Revisions(all)) if all.len() == 1 => compare.push(modified(Relation::Equal, all[0])),
            // Conditions have no "or". But a key never returns to an earlier ETag, so only its present one can match.
            Some(Etags::Revisions(all)) => {
                let present =
                    self.client.range(Range::version_of(key)).await?.records.pop().map(|it| it.modified);
                compare
                    .push(modified(Relation::Equal, present.filter(|it| all.contains(it)).unwrap_or(NEVER)));
            }
        }
        Ok(compare)
    }

    fn etags(&self, header: &str, key: &[u8]) -> Result<Option<Etags>, Error> {
        let lines = self.headers.get_all(header).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        let lines = Vec::from_iter(lines);
        let etags: Vec<&str> = lines.iter().flat_map(|line| line.split(',')).map(str::trim).collect();
        let revision = |etag: &&str| {
            // A shell removes the quotes, and a proxy that compresses adds the `W/`.
            let (shard, modified) = etag.trim_start_matches("W/").trim_matches('"').split_once(':')?;
            let modified: Revision = modified.parse().ok()?;
            Some(if shard.parse::<u32>().ok()? == self.shard_of(key).0 && modified > 0 {
                modified
            } else {
                NEVER
            })
        };
        let revisions: Vec<Revision> = etags.iter().filter_map(revision).collect();
        match etags[..] {
            [] => Ok(None),
            ["*"] => Ok(Some(Etags::Any)),
            // An ETag that another server issued matches no key (RFC 9110, sections 13.1.1 and 13.1.2).
            _ if revisions.is_empty() && (header == IF_MATCH || etags.iter().any(|etag| is_quoted(etag))) => {
                Ok(Some(Etags::Revisions(vec![NEVER])))
            }
            // This is probably a mangled `*`, and treating it as an ETag would overwrite the key.
            _ if revisions.is_empty() => {
                Err(Error::usage(format!("{header} must be `*` or ETags of the key, such as \"3:17\"")))
            }
            _ => Ok(Some(Etags::Revisions(revisions))),
        }
    }
}

/// Whether a list element starts like an ETag. The closing quote may be missing, because the list is split at commas.
fn is_quoted(etag: &str) -> bool {
    etag.trim_start_matches("W/").starts_with('"') && etag != "\"*\""
}
