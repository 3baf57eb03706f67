//! The options that select keys and changes, and the command line that selects them again.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;

use super::archived::hole_text;
use super::cluster::ClusterArgs;
use super::text::{self, counted, option, shell_word};
use super::times::{self, Span};
use crate::client::Client;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::hex;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Audit, Range, Revisions};
use crate::maintenance::undo::{Gap, Pattern, Selection};
use crate::node::exit::Failure;

/// The number of shards with a short history that a warning names.
const SHOWN_GAPS: usize = 4;

#[derive(Debug, clap::Args)]
pub(super) struct SelectionArgs {
    /// Only changes of this key
    key: Option<String>,
    /// Only changes of keys that start with this prefix; can be repeated
    #[arg(long, conflicts_with = "key")]
    prefix: Vec<String>,
    /// Only changes of keys that match this pattern as a whole, where * is any text, even with slashes; can be repeated
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "key")]
    patterns: Vec<String>,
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
    /// Read the key, prefixes and patterns as hexadecimal
    #[arg(long)]
    hex: bool,
    /// Read the changes from the archive that `quorate backup --follow` writes to this directory or bucket
    #[arg(long, value_name = "DIR/")]
    pub(super) backup: Option<PathBuf>,
}

/// A key, or all keys that match one of some patterns.
#[derive(Clone, Debug)]
pub(super) enum Keys {
    One(Bytes),
    Matching(Vec<Pattern>),
}

/// Parses `--by`. Rejects an empty name, which probably comes from an unset variable in a script.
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

/// Parses a pattern. In text, a backslash makes a star or a backslash literal.
fn parse_pattern(text: &str, is_hex: bool) -> Result<Pattern, Failure> {
    if text.is_empty() {
        return Err(Failure::usage("the pattern is empty; write one such as 'app/*/config'"));
    }
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        match next {
            '*' => parts.push(std::mem::take(&mut part)),
            '\\' if !is_hex => part.push(chars.next().filter(|it| r"*\".contains(*it)).ok_or_else(|| {
                Failure::usage(
                    r"the pattern has a single backslash; write \\ for a backslash, and \* for a star",
                )
            })?),
            next => part.push(next),
        }
    }
    parts.push(part);
    Ok(Pattern::new(parts.iter().map(|part| text::parse_bytes(part, is_hex)).collect::<Result<_, _>>()?))
}

fn refuse_reserved(start: &[u8]) -> Result<(), Failure> {
    if start.starts_with(RESERVED_KEYS.as_bytes()) {
        return Err(Failure::usage(format!(
            "keys that start with {RESERVED_KEYS} belong to the cluster and its jobs, and have no history"
        )));
    }
    Ok(())
}

fn is_plain(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_ok_and(|text| !text.starts_with('-') && !text.contains(char::is_control))
}

fn text_of(bytes: &[u8], is_hex: bool) -> String {
    if is_hex { hex::write(bytes) } else { String::from_utf8_lossy(bytes).into_owned() }
}

fn option_of(pattern: &Pattern, is_hex: bool) -> String {
    if let Some(prefix) = pattern.as_prefix() {
        return option("prefix", &text_of(prefix, is_hex));
    }
    let escaped = |part: &Bytes| text_of(part, is_hex).replace('\\', r"\\").replace('*', r"\*");
    option("match", &Vec::from_iter(pattern.parts().iter().map(escaped)).join("*"))
}

impl Keys {
    pub(super) fn prefix(prefix: Bytes) -> Keys {
        Keys::Matching(vec![Pattern::prefix(prefix)])
    }

    /// Parses the values of `--prefix` and `--match`. Returns `None` if there are none.
    pub(super) fn parse(
        prefixes: &[String],
        patterns: &[String],
        is_hex: bool,
    ) -> Result<Option<Keys>, Failure> {
        let prefixes = prefixes.iter().map(|prefix| text::parse_bytes(prefix, is_hex).map(Pattern::prefix));
        let patterns = patterns.iter().map(|pattern| parse_pattern(pattern, is_hex));
        let all = prefixes.chain(patterns).collect::<Result<Vec<_>, _>>()?;
        Ok((!all.is_empty()).then_some(Keys::Matching(all)))
    }

    pub(super) fn patterns(&self) -> Vec<Pattern> {
        match self {
            Keys::One(key) => vec![Pattern::new(vec![key.clone()])],
            Keys::Matching(patterns) => patterns.clone(),
        }
    }

    /// Returns one range that covers the keys. It may also contain other keys.
    pub(super) fn range(&self) -> Range {
        Pattern::span(&self.patterns())
    }

    pub(super) fn are_all(&self) -> bool {
        self.patterns().iter().any(Pattern::matches_all)
    }

    /// Returns a hint at a likely typing mistake, to append to a message that nothing matched.
    pub(super) fn other_spellings(&self) -> &'static str {
        let patterns = self.patterns();
        if patterns.iter().any(|pattern| matches!(pattern.parts(), [key] if key.ends_with(b"/"))) {
            ". For the keys in a folder, use --prefix"
        } else if patterns.iter().filter_map(Pattern::as_prefix).any(|prefix| prefix.contains(&b'*')) {
            ". A star in a prefix is a plain character; for a pattern, use --match"
        } else if patterns.iter().any(|pattern| pattern.parts()[0].starts_with(b"/")) {
            ". If an etcd port has a name, its keys begin with {NAME}"
        } else {
            ""
        }
    }

    /// Returns the arguments that select these keys in `history`.
    pub(super) fn names(&self) -> Vec<String> {
        let is_hex = !self.patterns().iter().flat_map(Pattern::parts).all(|part| is_plain(part));
        let mut words = match self {
            Keys::One(key) => vec![shell_word(&text_of(key, is_hex))],
            Keys::Matching(patterns) => patterns.iter().map(|pattern| option_of(pattern, is_hex)).collect(),
        };
        words.extend(is_hex.then(|| "--hex".to_owned()));
        words
    }

    /// Returns the arguments that select these keys in a command that writes, which may need `--all`.
    pub(super) fn words(&self) -> Vec<String> {
        self.names().into_iter().chain(self.are_all().then(|| "--all".to_owned())).collect()
    }

    /// Returns the remedy for a history that is too short.
    pub(super) fn backup_advice(&self) -> String {
        let words = Keys::Matching(self.patterns()).words().join(" ");
        format!("take the keys from a backup with `quorate restore FILE {words}`")
    }

    /// Says which histories are too short, and what helps.
    pub(super) fn explain_gaps(&self, gaps: &[Gap]) -> String {
        format!("{}. For what happened before, {}", gaps_text(gaps), self.backup_advice())
    }
}

/// Says which histories are too short.
pub(super) fn gaps_text(gaps: &[Gap]) -> String {
    let mut holes = Vec::from_iter(gaps.iter().filter_map(|gap| gap.hole.as_ref()).map(hole_text));
    // Each shard has a gap for the same hole.
    holes.dedup();
    if let Some(more @ 1..) = holes.len().checked_sub(SHOWN_GAPS) {
        holes.splice(..more, [format!("the archive has {}", counted(more as u64, "earlier gap"))]);
    }
    if !holes.is_empty() {
        return holes.join("; ");
    }
    let reach = |Gap { shard, since_ms, .. }: &Gap| match since_ms {
        Some(since_ms) => format!("the history of {shard} {}", times::reach_text(*since_ms)),
        None => format!("{shard} has not said how far back its history reaches"),
    };
    let mut shortest = gaps.to_vec();
    shortest.sort_by_key(|gap| std::cmp::Reverse(gap.since_ms.unwrap_or(u64::MAX)));
    let mut parts = Vec::from_iter(shortest.iter().take(SHOWN_GAPS).map(reach));
    if gaps.len() > SHOWN_GAPS {
        parts.push(format!(
            "it is also too short in {}",
            counted((gaps.len() - SHOWN_GAPS) as u64, "other shard")
        ));
    }
    parts.join("; ")
}

impl SelectionArgs {
    /// Returns `None` if the command line has neither a key, nor a prefix, nor a pattern.
    pub(super) fn keys(&self) -> Result<Option<Keys>, Failure> {
        let keys = match &self.key {
            Some(key) => Some(Keys::One(text::parse_bytes(key, self.hex)?)),
            None => Keys::parse(&self.prefix, &self.patterns, self.hex)?,
        };
        keys.iter().flat_map(Keys::patterns).try_for_each(|pattern| refuse_reserved(&pattern.parts()[0]))?;
        Ok(keys)
    }

    /// Whether the options filter the changes by time, author or revision.
    pub(super) fn has_filter(&self) -> bool {
        self.since.is_some() || self.until.is_some() || self.by.is_some() || !self.revision.is_empty()
    }

    /// Whether the options identify what to undo: by a start time, an author or revisions.
    pub(super) fn names_a_mistake(&self) -> bool {
        self.since.is_some() || self.by.is_some() || !self.revision.is_empty()
    }

    /// Returns the selection, without the revisions.
    pub(super) fn selection(&self, keys: &Keys) -> Result<Selection, Failure> {
        let since_ms = self.since.map(|span| span.first_ms);
        let until_ms = self.until.map(|span| span.last_ms);
        // Allow a future time with `--revision`: the command printed for resuming an undo contains the times of the
        // leaders, whose clocks may be ahead.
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
        let request = Audit { start, end, since_ms, until_ms, by: self.by.clone(), ..Audit::default() };
        Ok(Selection { request, revisions: BTreeMap::new(), patterns: keys.patterns() })
    }

    /// Adds the revisions to a selection.
    pub(super) async fn resolve(&self, client: &Client, selection: Selection) -> Result<Selection, Failure> {
        let shards = Vec::from_iter(selection.readers(client).await?.0.into_keys());
        self.resolve_among(&shards, selection)
    }

    pub(super) fn has_revisions(&self) -> bool {
        !self.revision.is_empty()
    }

    /// Like [`resolve`](Self::resolve), for the shards of an archive.
    pub(super) fn resolve_in(&self, sharding: Sharding, selection: Selection) -> Result<Selection, Failure> {
        let shards = Vec::from_iter(selection.shards(sharding));
        let selection = self.resolve_among(&shards, selection)?;
        if let Some(shard) = selection.revisions.keys().find(|shard| !shards.contains(shard)) {
            return Err(Failure::usage(format!(
                "shard {} of the archive has none of these keys; `quorate history --verbose --backup DIR/` shows the \
                 shard of each change",
                shard.0
            )));
        }
        Ok(selection)
    }

    fn resolve_among(&self, shards: &[ShardId], selection: Selection) -> Result<Selection, Failure> {
        let mut revisions = BTreeMap::new();
        for (shard, bounds) in &self.revision {
            let shard = match (shard, shards) {
                (Some(shard), _) => *shard,
                (None, [only]) => *only,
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
        Ok(Selection { revisions, ..selection })
    }
}

/// Returns the options that make the same selection at any later time.
pub(super) fn words_of(keys: &Keys, selection: &Selection) -> Vec<String> {
    [keys.words(), filter_words(selection)].concat()
}

/// Returns the options of `words_of` that filter by time, author and revision.
pub(super) fn filter_words(Selection { request, revisions, .. }: &Selection) -> Vec<String> {
    let of_shard = |(shard, Revisions { min, max }): (&ShardId, &Revisions)| {
        if min == max { format!("{}:{min}", shard.0) } else { format!("{}:{min}..{max}", shard.0) }
    };
    let revisions = revisions.iter().map(of_shard).collect::<Vec<_>>().join(",");
    let options = [
        ("since", request.since_ms.map(times::exact)),
        ("until", request.until_ms.map(times::instant)),
        ("by", request.by.clone()),
        ("revision", Some(revisions).filter(|text| !text.is_empty())),
    ];
    options.into_iter().filter_map(|(name, value)| Some(option(name, &value?))).collect()
}

/// Returns a command for the same cluster.
pub(super) fn command_line(name: &str, words: Vec<String>, cluster: &ClusterArgs) -> String {
    format!("quorate {name} {}", [words, cluster.words()].concat().join(" "))
}
