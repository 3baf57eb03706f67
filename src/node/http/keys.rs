//! The first keys with a prefix, the sizes of folders, and what the user of a page may read.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, X_CONTENT_TYPE_OPTIONS};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde_json::{Value, json};

use super::{AppState, NODE_TIMEOUT, Refusal, api, unavailable};
use crate::client::Client;
use crate::client::level::json_of_name;
use crate::client::sizes::Tally;
use crate::logic::access::Principal;
use crate::logic::clerk_error::ClerkError;
use crate::logic::hex;
use crate::logic::kv::op::{Range, Record};
use crate::messages::clerk::Asker;
use crate::node::config::HttpApi;

/// Maximum number of listings at a time, so that open pages leave room for health checks.
pub(super) const MAX_LISTINGS: usize = 16;
/// Maximum number of folders, and of keys, whose sizes a page gets.
const MAX_SIZES: usize = 1000;
/// Maximum number of keys in a response.
const MAX_KEYS: usize = 100;
/// Maximum bytes that are shown of a key or a value.
const MAX_SHOWN_BYTES: usize = 256;
/// After reading this many bytes, the remaining keys are listed without their values.
const MAX_READ_BYTES: usize = 1 << 20;

/// Answers `/keys?prefix=HEX`.
pub(super) async fn list(
    State(state): State<Arc<AppState>>,
    Extension(asker): Extension<Asker>,
    request: Request,
) -> Result<impl IntoResponse, Refusal> {
    check_api(&state)?;
    let principal = asker.principal.clone();
    let Some(prefix) = request.uri().query().and_then(|query| hex::read(query.strip_prefix("prefix=")?))
    else {
        return Err((
            StatusCode::BAD_REQUEST,
            "Use /keys?prefix=HEX, with two digits per byte.\n".to_owned(),
        ));
    };
    let _permit = state.listings.acquire().await;
    let client = state.api.client_of(&state.shared, asker).await.map_err(unavailable)?;
    let keys =
        read(&client.with_deadline(NODE_TIMEOUT), Range::prefix(prefix)).await.map_err(
            |error| match error {
                ClerkError::PermissionDenied(text) => {
                    (StatusCode::FORBIDDEN, readable_keys(&state, &principal).unwrap_or(text) + "\n")
                }
                ClerkError::Limit { .. } => (StatusCode::BAD_REQUEST, format!("{error}\n")),
                _ => unavailable(error),
            },
        )?;
    Ok(([(CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")], Json(keys)))
}

fn check_api(state: &AppState) -> Result<(), Refusal> {
    if state.shared.config.http.api == HttpApi::Off {
        return Err((StatusCode::FORBIDDEN, format!("{}\n", api::OFF)));
    }
    Ok(())
}

/// Answers `/page/sizes?prefix=HEX&separator=HEX` with the sizes of the largest folders and keys below the prefix.
pub(super) async fn sizes(
    State(state): State<Arc<AppState>>,
    Extension(asker): Extension<Asker>,
    request: Request,
) -> Result<impl IntoResponse, Refusal> {
    check_api(&state)?;
    let parts =
        request.uri().query().and_then(|query| query.strip_prefix("prefix=")?.split_once("&separator="));
    let Some((prefix, separator)) =
        parts.and_then(|(prefix, separator)| hex::read(prefix).zip(hex::read(separator)))
    else {
        return Err((StatusCode::BAD_REQUEST, "Use /page/sizes?prefix=HEX&separator=HEX.\n".to_owned()));
    };
    // A measurement may take seconds, so it has its own semaphore, and does not hold up listings.
    let _turn = state.measurements.acquire().await;
    let client = state.api.client_of(&state.shared, asker).await.map_err(unavailable)?;
    let tally = Tally::new(prefix.into(), separator.into(), 1, MAX_SIZES, MAX_SIZES);
    let sizes = tally.measure(&client, |_| {}).await.map_err(|error| match error {
        ClerkError::PermissionDenied(text) => (StatusCode::FORBIDDEN, text + "\n"),
        _ => unavailable(error),
    })?;
    Ok(([(CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")], Json(sizes.json())))
}

/// Tells a page its cluster, its user, and the ranges of keys that this user may read; `null` stands for all.
pub(super) async fn visitor(
    State(state): State<Arc<AppState>>,
    Extension(principal): Extension<Principal>,
) -> impl IntoResponse {
    let user = principal.login().map(|login| &*login.name);
    let access = user.and_then(|name| Some(state.shared.router.users().borrow().get(name)?.access.clone()));
    let readable = access.filter(|access| !access.admin).map(|access| {
        let prefixes = access.read.union(&access.write).map(|prefix| Range::prefix(prefix.as_str()));
        let of_roles = access.readable.as_slice().iter().map(|range| [range.0.clone(), range.1.clone()]);
        let ranges = prefixes.map(|range| [range.start, range.end]).chain(of_roles);
        Vec::from_iter(ranges.map(|bounds| bounds.map(|bound| json_of_name(&bound))))
    });
    let visitor = json!({
        "cluster": state.shared.config.cluster.id, "user": user, "readable": readable,
        "is_admin": state.is_administrator(&principal),
    });
    ([(CACHE_CONTROL, "no-store")], Json(visitor))
}

/// Says what a user may read, if prefixes describe that. It only explains a refusal.
pub(super) fn readable_keys(state: &AppState, principal: &Principal) -> Option<String> {
    let login = principal.login()?;
    let name = login.name.escape_debug();
    let access = state.shared.router.users().borrow().get(&*login.name)?.access.clone();
    let allowed: Vec<String> = access.read.union(&access.write).map(|prefix| format!("{prefix:?}")).collect();
    if !access.readable.is_empty() || access.admin {
        None
    } else if allowed.is_empty() {
        Some(format!("The user {name} may not read keys."))
    } else {
        Some(format!("The user {name} may read only keys that start with {}.", allowed.join(" or ")))
    }
}

async fn read(client: &Client, range: Range) -> Result<Value, ClerkError> {
    // One more tells whether there are more.
    let range = Range { max_keys: MAX_KEYS as u32 + 1, max_bytes: MAX_READ_BYTES as u32, ..range };
    let mut pages = client.including_locks().pages(range).without_reserved_keys();
    let mut keys = Vec::new();
    let mut bytes = 0;
    while keys.len() <= MAX_KEYS
        && let Some(records) = pages.next().await?
    {
        keys.extend(records.iter().map(|record| entry(record, bytes < MAX_READ_BYTES)));
        bytes += records.iter().map(Record::payload).sum::<usize>();
        if bytes >= MAX_READ_BYTES {
            pages.omit_values();
        }
    }
    let more = keys.len() > MAX_KEYS;
    keys.truncate(MAX_KEYS);
    Ok(json!({"keys": keys, "more": more}))
}

fn entry(record: &Record, has_value: bool) -> Value {
    json!({
        "key": shown(&record.key), "value": has_value.then(|| shown(&record.value)),
        "bytes": has_value.then_some(record.value.len()), "version": record.version, "modified": record.modified,
        "lifetime": record.lifetime,
    })
}

/// Returns the beginning of a key or value as text, with control characters and invalid UTF-8 escaped.
fn shown(bytes: &[u8]) -> String {
    let mut end = bytes.len().min(MAX_SHOWN_BYTES);
    // A character has up to three continuation bytes, which stay with it.
    end += bytes[end..].iter().take(3).take_while(|byte| **byte & 0xc0 == 0x80).count();
    let mut text = String::new();
    for chunk in bytes[..end].utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() { text.extend(c.escape_default()) } else { text.push(c) }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    if end < bytes.len() { text + "…" } else { text }
}
