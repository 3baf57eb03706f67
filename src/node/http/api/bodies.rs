//! Finds parameters that a client has put into the body, as `curl -d ttl=10m` does, and as Consul and etcd expect them.
//!
//! Parameters are read only from the URL. Ignoring parameters in a body would end a lock early, or delete a key without
//! its condition. But the body of a lock request is the lock's value, and clients may send a body where none is needed.
//! So a body is refused only if it consists entirely of parameters, and at least one of them would have changed what
//! the request does.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::{Body, HttpBody, to_bytes};
use axum::http::Method;
use serde_json::Value;
use tokio::time::timeout;

use super::error::Error;
use super::leases::DEFAULT_TTL_MS;
use super::parameters::advice_for;
use super::reads::DEFAULT_LIMIT;
use super::{Call, SMALL_BYTES};
use crate::logic::notation::parse_ms;

/// The fields that accompany parameters in the requests of Consul and etcd, and the usual words for a holder.
const COMPANIONS: [&str; 14] = [
    "behavior",
    "checks",
    "holder",
    "id",
    "key",
    "lockdelay",
    "name",
    "node",
    "nodechecks",
    "owner",
    "servicechecks",
    "session",
    "timeout",
    "value",
];
/// How long a request that needs no body waits for a body that its headers announce.
const PATIENCE: Duration = Duration::from_secs(1);

impl Call {
    /// Returns the parameters that would change what this request does.
    fn effective_parameters(&self) -> &'static [&'static str] {
        let (method, route) = &self.operation;
        match (method.clone(), *route) {
            (Method::POST, "/v1/locks") => &["ttl", "wait"],
            (Method::PUT, "/v1/leases") => &["ttl"],
            (Method::DELETE, "/v1/kv") => &["prefix", "cas", "recurse"],
            (Method::GET, "/v1/kv") if self.parameters.has("key") => &["index", "wait", "recurse"],
            (Method::GET, "/v1/kv") => {
                &["key", "prefix", "separator", "after", "limit", "keys_only", "count"]
            }
            (Method::GET, "/v1/history") => &["limit", "upto"],
            (Method::GET, "/v1/watch") => &["key", "prefix", "initial", "from"],
            _ => &[],
        }
    }

    /// Refuses a body of parameters. Returns a warning if the body names a parameter among other fields.
    pub(super) fn check_body(&self, body: &[u8]) -> Result<Option<String>, Error> {
        self.check_fields(&fields_of(body), Duration::from_millis(DEFAULT_TTL_MS))
    }

    /// Like [`check_body`](Self::check_body), for a request whose lease has this time to live.
    pub(super) fn check_fields(&self, fields: &[Field], ttl: Duration) -> Result<Option<String>, Error> {
        let parameters = self.effective_parameters();
        let is_missed = |name: &&str| {
            !self.parameters.has(name) && fields.iter().any(|field| field.name == *name && !field.is_met(ttl))
        };
        let Some(name) = parameters.iter().copied().find(is_missed) else { return Ok(None) };
        let advice = match self.operation.1 {
            "/v1/locks" => {
                format!("the body is the value of the lock; put {name} into the URL, as in ?{name}=30s")
            }
            "/v1/leases" => {
                format!("a renewal keeps the ttl with which the lease was granted, which is {ttl:?}")
            }
            _ => advice_for(name)
                .map_or_else(|| format!("put it into the URL, as in ?{name}=..."), str::to_owned),
        };
        let text = format!("`{name}` has no effect in the body; {advice}");
        let is_parameter =
            |field: &Field| parameters.contains(&&*field.name) || COMPANIONS.contains(&&*field.name);
        if fields.iter().all(is_parameter) { Err(Error::usage(text)) } else { Ok(Some(text)) }
    }

    /// Like [`check_body`](Self::check_body), for a request that has no use for a body.
    pub(super) async fn without_body(self, body: Body) -> Result<Call, Error> {
        self.check_fields(&unneeded_fields(body).await, Duration::ZERO)?;
        Ok(self)
    }
}

/// A field of a JSON object or a form.
pub(super) struct Field {
    /// The name, in lower case and without an `_ms` suffix.
    name: String,
    /// The value, with `ms` appended if the name had that suffix. Empty for `null`.
    value: String,
}

impl Field {
    fn new(name: &str, value: &str) -> Field {
        let name = name.trim().to_ascii_lowercase();
        let value = value.trim().to_ascii_lowercase();
        match name.strip_suffix("_ms") {
            Some(name) if !value.is_empty() => Field { name: name.to_owned(), value: value + "ms" },
            stripped => Field { name: stripped.unwrap_or(&name).to_owned(), value },
        }
    }

    /// Whether ignoring this parameter is harmless, because the request already does what the parameter asks for.
    fn is_met(&self, ttl: Duration) -> bool {
        let value = self.value.as_str();
        // Consul and etcd take a number without a unit for seconds.
        let ms = || parse_ms(value).or_else(|_| parse_ms(&format!("{value}s"))).ok();
        match self.name.as_str() {
            "ttl" => value.is_empty() || ms().is_some_and(|ms| Duration::from_millis(ms) <= ttl),
            "wait" => value.is_empty() || ms() == Some(0),
            "recurse" | "keys_only" | "count" | "initial" => matches!(value, "false" | "0"),
            "index" | "upto" => matches!(value, "" | "0"),
            "limit" => value.is_empty() || value.parse() == Ok(DEFAULT_LIMIT),
            _ => value.is_empty(),
        }
    }
}

/// Returns the fields of a body that the request does not need.
pub(super) async fn unneeded_fields(body: Body) -> Vec<Field> {
    if body.is_end_stream() || body.size_hint().lower() > SMALL_BYTES as u64 {
        return Vec::new();
    }
    match timeout(PATIENCE, to_bytes(body, SMALL_BYTES)).await {
        Ok(Ok(body)) => fields_of(&body),
        _ => Vec::new(),
    }
}

/// Returns the fields of a JSON object or a form.
///
/// The format is detected from the body, because `curl -d` sends everything with the `Content-Type` of a form.
fn fields_of(body: &[u8]) -> Vec<Field> {
    let text = String::from_utf8_lossy(body);
    let text = text.trim_start_matches('\u{feff}').trim();
    if let Ok(object) = serde_json::from_str::<BTreeMap<String, Value>>(text) {
        let field = |(name, value): (String, Value)| match value {
            Value::Null => Field::new(&name, ""),
            Value::String(text) => Field::new(&name, &text),
            other => Field::new(&name, &other.to_string()),
        };
        return object.into_iter().map(field).collect();
    }
    if text.starts_with("--") {
        let field = |part: &str| {
            let value = part.lines().skip_while(|line| !line.is_empty()).nth(1);
            Field::new(part.split('"').next().unwrap_or_default(), value.unwrap_or_default())
        };
        return text.split("form-data; name=\"").skip(1).map(field).collect();
    }
    // A single word is the name of a holder.
    if !text.contains('=') {
        return Vec::new();
    }
    let pairs = text.trim_start_matches('?').split('&').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| Field::new(name, value))
        .collect()
}
