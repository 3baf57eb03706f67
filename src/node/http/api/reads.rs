//! Gets a key, and lists keys and folders.

use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, ETAG};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::error::Error;
use super::{Call, JSON};
use crate::client::level::{Entry, Level, json_of_name};
use crate::client::{Lifetime, Range};
use crate::logic::clerk_error::ClerkError;
use crate::node::http::keys::readable_keys;

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;

impl Call {
    pub(super) async fn get(self) -> Result<Response, Error> {
        // A value is always raw, but Consul's users ask for that.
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
        // Without a character set, libraries guess one. A type of text would let a browser show the value as a page.
        let is_text = !record.value.is_ascii() && str::from_utf8(&record.value).is_ok();
        let media_type = is_text.then_some([(CONTENT_TYPE, "application/octet-stream; charset=utf-8")]);
        Ok((headers, media_type, self.counted(record.value)?).into_response())
    }

    pub(super) async fn list(self) -> Result<Response, Error> {
        let parameters = &self.parameters;
        parameters.allow(&["prefix", "separator", "after", "limit", "keys_only", "count"])?;
        let limit = parameters.text("limit").map_or(Some(DEFAULT_LIMIT), |text| text.parse().ok());
        let Some(limit @ 1..=MAX_LIMIT) = limit else {
            return Err(Error::usage(format!(
                "limit must be from 1 to {MAX_LIMIT}; pass `next` as `after` for more"
            )));
        };
        let level = Level {
            prefix: parameters.bytes("prefix").unwrap_or_default(),
            separator: parameters.bytes("separator").unwrap_or_default(),
            after: parameters.bytes("after"),
            limit,
            keys_only: parameters.flag("keys_only")?,
        };
        let _turn = self.state.listings.acquire().await;
        let (entries, next) = level.read(&self.client).await.map_err(|error| match error {
            ClerkError::PermissionDenied(text) => {
                ClerkError::PermissionDenied(readable_keys(&self.state, &self.principal).unwrap_or(text))
            }
            error => error,
        })?;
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
            page["count"] = self.client.count(Range::prefix(level.prefix), 0).await?.into();
        }
        Ok(([(CONTENT_TYPE, JSON)], self.counted(page.to_string().into())?).into_response())
    }
}
