//! Gets a key and its history, and lists keys and folders.

use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, ETAG};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::json;

use super::error::Error;
use super::{Call, JSON};
use crate::client::level::{Entry, Level, json_of_name};
use crate::client::{Client, Lifetime, Moment, Range, json_of_change};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Audit, Revisions};
use crate::node::http::keys::readable_keys;

pub(super) const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;

impl Call {
    pub(super) async fn get(self) -> Result<Response, Error> {
        // Values are always returned raw, but users of Consul habitually pass `raw`.
        self.parameters.allow(&["key", "raw"])?;
        let key = self.parameters.key()?;
        let record = self.client.get(key.clone()).await?.ok_or(ClerkError::NotFound { key })?;
        let etag = self.etag(&record.key, record.modified);
        let names_it = |list: &str| {
            list.split(',').any(|it| [&*etag, "*"].contains(&it.trim().trim_start_matches("W/")))
        };
        if self.header("If-Match")?.is_some_and(|list| !names_it(list)) {
            return Err(Error::refused(
                StatusCode::PRECONDITION_FAILED,
                format!("the key has the ETag {etag}"),
            ));
        }
        let is_known = self.header("If-None-Match")?.is_some_and(names_it);
        let lifetime = match record.lifetime {
            Lifetime::Forever => None,
            Lifetime::Ttl(ms) => Some([("quorate-ttl-ms", ms.to_string())]),
            Lifetime::Lease(lease) => Some([("quorate-lease", lease.to_string())]),
        };
        let headers = ([(ETAG, etag)], [("quorate-version", record.version)], lifetime);
        if is_known {
            return Ok((StatusCode::NOT_MODIFIED, headers, ()).into_response());
        }
        // Without a charset, libraries guess one. A `text/*` type would let a browser render the value as a page.
        let is_text = !record.value.is_ascii() && str::from_utf8(&record.value).is_ok();
        let media_type = is_text.then_some([(CONTENT_TYPE, "application/octet-stream; charset=utf-8")]);
        Ok((headers, media_type, self.counted(record.value)?).into_response())
    }

    fn limit(&self, continuation: &str) -> Result<usize, Error> {
        let limit = self.parameters.text("limit").map_or(Some(DEFAULT_LIMIT), |text| text.parse().ok());
        limit.filter(|limit| (1..=MAX_LIMIT).contains(limit)).ok_or_else(|| {
            Error::usage(format!(
                "limit must be from 1 to {MAX_LIMIT}; pass `next` as `{continuation}` for more"
            ))
        })
    }

    pub(super) async fn history(self) -> Result<Response, Error> {
        self.parameters.allow(&["key", "limit", "upto"])?;
        let key = self.parameters.bytes("key").filter(|key| !key.is_empty());
        let key =
            key.ok_or_else(|| Error::usage("name a key with /v1/history/KEY or /v1/history?key=KEY"))?;
        let upto = self.parameters.text("upto").map_or(Some(0), |text| text.parse().ok());
        let max =
            upto.ok_or_else(|| Error::usage("upto must be a revision, such as the `next` of a page"))?;
        let Range { start, end, .. } = Range::version_of(&key);
        let max_changes = self.limit("upto")? as u32;
        let request =
            Audit { start, end, revisions: Revisions { min: 0, max }, max_changes, ..Audit::default() };
        let _turn = self.state.listings.acquire().await;
        let mut reader = self.client.audits(request).await?.pop().expect("a key has a shard");
        let page = reader.next().await?.expect("there is a first page");
        let changes = Vec::from_iter(page.entries.iter().map(|entry| json_of_change(reader.shard, entry)));
        let next = page.next.map(|(revision, _)| revision);
        let page = json!({
            "changes": changes, "next": next, "since_ms": page.since_ms, "complete": page.since_ms == Some(0),
        });
        Ok(([(CONTENT_TYPE, JSON)], self.counted(page.to_string().into())?).into_response())
    }

    /// Reads a page of a listing. A permission error names the keys that the user may read.
    pub(super) async fn read_level(
        &self,
        level: &Level,
        client: &Client,
        moment: &mut Moment,
    ) -> Result<(Vec<Entry>, Option<Bytes>), ClerkError> {
        level.read(client, moment).await.map_err(|error| match error {
            ClerkError::PermissionDenied(text) => {
                ClerkError::PermissionDenied(readable_keys(&self.state, &self.principal).unwrap_or(text))
            }
            error => error,
        })
    }

    pub(super) async fn list(self) -> Result<Response, Error> {
        let parameters = &self.parameters;
        parameters.allow(&["prefix", "separator", "after", "limit", "keys_only", "count"])?;
        let limit = self.limit("after")?;
        let level = Level {
            prefix: parameters.bytes("prefix").unwrap_or_default(),
            separator: parameters.bytes("separator").unwrap_or_default(),
            after: parameters.bytes("after"),
            limit,
            keys_only: parameters.flag("keys_only")?,
            ..Level::default()
        };
        let _turn = self.state.listings.acquire().await;
        let mut moment = Moment::new();
        let (entries, next) = self.read_level(&level, &self.client, &mut moment).await?;
        let mut keys = Vec::new();
        let mut folders = Vec::new();
        for entry in entries {
            match entry {
                Entry::Key(record) => keys.push(level.json_of(&record)),
                Entry::Folder(name) => folders.push(json_of_name(&name)),
            }
        }
        let mut page = json!({"keys": keys, "folders": folders, "next": next.as_deref().map(json_of_name)});
        if parameters.flag("count")? {
            page["count"] = self.client.count_at(Range::prefix(level.prefix).into(), &moment).await?.into();
        }
        Ok(([(CONTENT_TYPE, JSON)], self.counted(page.to_string().into())?).into_response())
    }
}
