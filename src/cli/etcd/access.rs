//! The flags that restrict access, apart from those for TLS.

use super::given::Given;
use super::urls::{Urls, texts_of};
use crate::logic::notation::parse_ms;
use crate::net::etcd::HttpRules;
use crate::node::exit::Failure;

pub(super) fn http_rules(given: &Given, urls: &Urls) -> Result<HttpRules, Failure> {
    let mut hosts = given.allowed("host-whitelist")?;
    if hosts.iter().any(|host| host == "*") {
        hosts.clear();
    }
    Ok(HttpRules {
        hosts,
        refuses_json: given.is_off("enable-grpc-gateway")?,
        urls_without_grpc: texts_of(&urls.without_grpc),
    })
}

/// How long etcd accepts a token by default.
pub(super) const DEFAULT_TOKEN_TTL_MS: i64 = 300_000;

/// Whether each use of a token extends its life. That holds for etcd's simple tokens.
pub(super) fn use_extends_tokens(given: &Given) -> bool {
    given.list("auth-token").first().is_none_or(|provider| provider != "jwt")
}

/// Returns the flag that limits the life of a token, and that time in milliseconds.
pub(super) fn token_ttl(given: &Given) -> Result<Option<(&'static str, i64)>, Failure> {
    let options = given.list("auth-token");
    if let Some(text) = options.iter().find_map(|option| option.strip_prefix("ttl=")) {
        let ms = parse_ms(text).map_err(|problem| given.invalid("auth-token", problem))?;
        return Ok(Some(("auth-token", i64::try_from(ms).unwrap_or(i64::MAX))));
    }
    match given.number("auth-token-ttl")? {
        None | Some(0) => Ok(None),
        Some(..0) => Err(given.invalid("auth-token-ttl", "it must not be negative")),
        Some(seconds) => Ok(Some(("auth-token-ttl", seconds.saturating_mul(1000)))),
    }
}

/// Refuses the values of `--auth-token` with which etcd accepts no password. Quorate would accept them.
pub(super) fn check_token_provider(given: &Given) -> Result<(), Failure> {
    const FLAG: &str = "auth-token";
    let options = given.list(FLAG);
    let has_key = |option: &String| option.strip_prefix("priv-key=").is_some_and(|file| !file.is_empty());
    let issues_tokens = match options.first().map(String::as_str) {
        None => !given.is_set(FLAG),
        Some("jwt") => options.iter().any(has_key),
        Some(_) => true,
    };
    if issues_tokens {
        return Ok(());
    }
    let problem = "with an empty value, or `jwt` without `priv-key`, etcd lets no user log in with a password, which \
                   Quorate cannot turn off; remove this setting, and add users with `etcdctl user add --no-password`";
    Err(given.invalid(FLAG, problem))
}
