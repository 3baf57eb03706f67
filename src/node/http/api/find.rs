//! Finds keys by a substring of their names, for the web page. There is no index for that, so each request scans a
//! limited number of names, and returns a cursor.

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use memchr::memmem::Finder;
use serde_json::json;

use super::error::Error;
use super::{Call, JSON};
use crate::client::Range;
use crate::client::level::json_of_name;
use crate::logic::clerk_error::ClerkError;

/// A request ends after this many names or bytes of names, or with this many matches.
const MAX_SEARCHED: u64 = 50_000;
const MAX_SEARCHED_BYTES: usize = 16 << 20;
const MAX_MATCHES: usize = 100;

/// The most keys that all shards together return at a time, so that other reads get their turn.
const PAGE_KEYS: u32 = 8192;

impl Call {
    /// Answers `GET /page/find` with the keys whose names contain `text` after `prefix`, ignoring ASCII case. Omits
    /// keys that begin with `except`, which the page lists anyway.
    pub(super) async fn find(self) -> Result<Response, Error> {
        self.parameters.allow(&["prefix", "text", "except", "after"])?;
        let text = self.parameters.bytes("text").filter(|text| !text.is_empty());
        let text =
            text.ok_or_else(|| Error::usage("give the part of a name as text=TEXT"))?.to_ascii_lowercase();
        let finder = Finder::new(&text);
        let prefix = self.parameters.bytes("prefix").unwrap_or_default();
        let except = self.parameters.bytes("except");
        let max_keys = PAGE_KEYS.div_ceil(self.state.shared.config.cluster.shards);
        let mut range = Range { max_keys, keys_only: true, ..Range::prefix(prefix.clone()) };
        if let Some(after) = self.parameters.bytes("after") {
            if !after.starts_with(&prefix) {
                return Err(Error::usage("`after` is not valid; pass the `next` of an answer"));
            }
            range.start = Range::version_of(&after).end;
        }
        let _turn = self.state.listings.acquire().await;
        let mut pages = self.client.non_atomic().select(range.into());
        let mut keys = Vec::new();
        let mut searched = 0;
        let mut bytes = 0;
        let mut last = None;
        let next = 'search: loop {
            let records = match pages.next().await {
                Ok(Some(records)) => records,
                Ok(None) => break None,
                // The first page's revision has been compacted. The next request continues at a newer revision.
                Err(ClerkError::Compacted { .. }) if last.is_some() => break last,
                Err(error) => return Err(error.into()),
            };
            for record in records {
                if searched == MAX_SEARCHED || bytes >= MAX_SEARCHED_BYTES || keys.len() == MAX_MATCHES {
                    break 'search last;
                }
                searched += 1;
                bytes += record.key.len();
                let is_listed = except.as_ref().is_some_and(|except| record.key.starts_with(except));
                if !is_listed && finder.find(&record.key[prefix.len()..].to_ascii_lowercase()).is_some() {
                    keys.push(json_of_name(&record.key));
                }
                last = Some(record.key);
            }
        };
        let page = json!({"keys": keys, "searched": searched, "next": next.as_deref().map(json_of_name)});
        Ok(([(CONTENT_TYPE, JSON)], self.counted(page.to_string().into())?).into_response())
    }
}
