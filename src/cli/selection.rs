//! The options with which history and undo select changes, and the command line that selects them again.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::text::{self, option, shell_word};
use super::times::{self, Span};
use crate::client::Client;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::hex;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, Range, Revisions};
use crate::node::exit::Failure;
use crate::node::maintenance::undo::Selection;

#[derive(Debug, clap::Args)]
pub(super) struct SelectionArgs {
    /// Only changes of this key
    key: Option<String>,
    /// Only changes of keys that start with this prefix
    #[arg(long, conflicts_with = "key")]
    prefix: Option<String>,
    /// Only changes from this time on: a duration before now (15m, 2h), or a date and time (14:30, '2027-01-02 14:30Z')
    #[arg(long, alias = "after", value_name = "TIME", value_parser = times::parse, allow_hyphen_values = true)]
    since: Option<Span>,
    /// Only changes up to and including this time
    #[arg(long, value_name = "TIME", value_parser = times::parse, allow_hyphen_values = true)]
    until: Option<Span>,
    /// Only changes by this user; in a cluster without users, by this host
    #[arg(long, aliases = ["user", "author"], value_name = "USER", value_parser = parse_author)]
    by: Option<String>,
    /// Only changes of these revisions, such as 42 or 40..50; with several shards, SHARD:42,SHARD:17
    #[arg(long, alias = "rev", value_name = "REVISIONS", value_delimiter = ',', value_parser = parse_revisions)]
    revision: Vec<(Option<ShardId>, Revisions)>,
    /// Read the key or prefix as hexadecimal
    #[arg(long)]
    hex: bool,
}

/// A key, or all keys with a prefix.
#[derive(Clone, Debug)]
pub(super) enum Keys {
    One(Bytes),
    Prefix(Bytes),
}

/// A script may have forgotten to set a variable.
fn parse_author(text: &str) -> Result<String, Failure> {
    if text.is_empty() {
        return Err(Failure::usage("the name is empty; `quorate history` shows the users and hosts"));
    }
    Ok(text.to_owned())
}

fn parse_revisions(text: &str) -> Result<(Option<ShardId>, Revisions), Failure> {
    let parse = || {
        let (shard, numbers) = match text.trim().split_once(':') {
            Some((shard, numbers)) => (Some(ShardId(shard.trim_start_matches('s').parse().ok()?)), numbers),
            None => (None, text.trim()),
        };
        let (min, max) = numbers.split_once("..").unwrap_or((numbers, numbers));
        let revisions = Revisions { min: min.parse().ok()?, max: max.parse().ok()? };
        (1..=revisions.max).contains(&revisions.min).then_some((shard, revisions))
    };
    parse().ok_or_else(|| {
        Failure::usage(format!(
            "{text:?} names no revisions; write 42, 40..50, or SHARD:42 as `quorate history --verbose` shows it"
        ))
    })
}

impl Keys {
    pub(super) fn range(&self) -> Range {
        match self {
            Keys::One(key) => Range { keys_only: false, ..Range::version_of(key) },
            Keys::Prefix(prefix) => Range::prefix(prefix.clone()),
        }
    }

    /// Returns what may be the reason that these keys have no changes, as the end of a message.
    pub(super) fn other_spellings(&self) -> &'static str {
        match self {
            Keys::One(key) if key.ends_with(b"/") => ". For the keys in a folder, use --prefix",
            Keys::One(key) | Keys::Prefix(key) if key.starts_with(b"/") => {
                ". If an etcd port has a name, its keys begin with {NAME}"
            }
            _ => "",
        }
    }

    /// Returns the words that name these keys on a command line.
    pub(super) fn words(&self) -> Vec<String> {
        let (Keys::One(bytes) | Keys::Prefix(bytes)) = self;
        let is_plain = |text: &&str| !text.starts_with('-') && !text.contains(char::is_control);
        let plain = str::from_utf8(bytes).ok().filter(is_plain);
        let text = plain.map_or_else(|| hex::write(bytes), str::to_owned);
        let mut words =
            vec![if let Keys::One(_) = self { shell_word(&text) } else { option("prefix", &text) }];
        words.extend(plain.is_none().then(|| "--hex".to_owned()));
        words.extend(matches!(self, Keys::Prefix(prefix) if prefix.is_empty()).then(|| "--all".to_owned()));
        words
    }
}

impl SelectionArgs {
    /// Returns `None` if the command line has neither a key nor a prefix.
    pub(super) fn keys(&self) -> Result<Option<Keys>, Failure> {
        let Some(name) = self.key.as_ref().or(self.prefix.as_ref()) else { return Ok(None) };
        let name = text::parse_bytes(name, self.hex)?;
        if name.starts_with(RESERVED_KEYS.as_bytes()) {
            return Err(Failure::usage(format!(
                "keys that start with {RESERVED_KEYS} belong to the cluster and its jobs, and have no history"
            )));
        }
        Ok(Some(if self.key.is_some() { Keys::One(name) } else { Keys::Prefix(name) }))
    }

    /// Whether the options bound the changes in more than their keys.
    pub(super) fn has_filter(&self) -> bool {
        self.since.is_some() || self.until.is_some() || self.by.is_some() || !self.revision.is_empty()
    }

    /// Whether they say where the changes begin, or who has made them.
    pub(super) fn names_a_mistake(&self) -> bool {
        self.since.is_some() || self.by.is_some() || !self.revision.is_empty()
    }

    /// Returns the request, without the revisions.
    pub(super) fn request(&self, keys: &Keys) -> Result<Audit, Failure> {
        let since_ms = self.since.map(|span| span.first_ms);
        let until_ms = self.until.map(|span| span.last_ms);
        // A command that was printed for finishing has the times of the leaders, whose clocks may be ahead.
        if let Some(since_ms) =
            since_ms.filter(|since_ms| self.revision.is_empty() && *since_ms > times::now_ms())
        {
            return Err(Failure::usage(format!(
                "--since means {}, which is in the future; add the date or the zone, or write a duration such as 15m",
                times::text(since_ms)
            )));
        }
        if let Some((since_ms, until_ms)) =
            since_ms.zip(until_ms).filter(|(since_ms, until_ms)| since_ms > until_ms)
        {
            return Err(Failure::usage(format!(
                "--since ({}) is after --until ({}); a duration counts back from now, so --since needs the longer one",
                times::text(since_ms),
                times::text(until_ms)
            )));
        }
        let Range { start, end, .. } = keys.range();
        Ok(Audit { start, end, since_ms, until_ms, by: self.by.clone(), ..Audit::default() })
    }

    /// Adds the revisions to a request.
    pub(super) async fn resolve(&self, client: &Client, request: Audit) -> Result<Selection, Failure> {
        let mut revisions = BTreeMap::new();
        for (shard, bounds) in &self.revision {
            let shard = match (shard, &client.audits(request.clone()).await?[..]) {
                (Some(shard), _) => *shard,
                (None, [only]) => only.shard,
                (None, _) => {
                    return Err(Failure::usage(
                        "each shard has revisions of its own; write SHARD:REVISION, as `quorate history --verbose` \
                         shows it",
                    ));
                }
            };
            if revisions.insert(shard, *bounds).is_some() {
                return Err(Failure::usage(format!(
                    "--revision names shard {} twice; write one range, such as 40..50",
                    shard.0
                )));
            }
        }
        Ok(Selection { request, revisions })
    }
}

/// Returns the options that make the same selection at any later time.
pub(super) fn words_of(keys: &Keys, Selection { request, revisions }: &Selection) -> Vec<String> {
    let of_shard = |(shard, Revisions { min, max }): (&ShardId, &Revisions)| {
        if min == max { format!("{}:{min}", shard.0) } else { format!("{}:{min}..{max}", shard.0) }
    };
    let revisions = revisions.iter().map(of_shard).collect::<Vec<_>>().join(",");
    let options = [
        ("since", request.since_ms.map(times::exact)),
        ("until", request.until_ms.map(times::exact)),
        ("by", request.by.clone()),
        ("revision", Some(revisions).filter(|text| !text.is_empty())),
    ];
    let options = options.into_iter().filter_map(|(name, value)| Some(option(name, &value?)));
    keys.words().into_iter().chain(options).collect()
}
