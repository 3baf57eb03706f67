//! `restore --prefix`: writes some keys of a backup into a running cluster.

use serde_json::json;

use super::backup::Source;
use super::cluster::ClusterArgs;
use super::execution::{Consent, Execution, failure_of};
use super::progress::Progress;
use super::selection::{Keys, command_line};
use super::text::{age_text, counted, shell_word};
use super::{backup, times};
use crate::logic::etcd::keyspace::Keyspace;
use crate::maintenance::backup::Listed;
use crate::maintenance::undo::{self, Restoration};
use crate::node::exit::{self, Failure};

/// The options of `restore` that concern a whole cluster.
const WHOLE_ONLY: [&str; 3] = ["port_prefix", "above_revision", "shard"];

// The options for restoring some keys into a running cluster.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Into a running cluster")]
#[command(group = clap::ArgGroup::new("keys").multiple(true).args(["prefix", "patterns"]))]
#[group(requires = "keys", multiple = true, args = ["overwrite", "all", "hex", "yes", "dry_run"])]
pub(super) struct PartArgs {
    /// Restore only the keys that start with this prefix; can be repeated
    #[arg(long, conflicts_with_all = WHOLE_ONLY)]
    prefix: Vec<String>,
    /// Restore only the keys that match this pattern as a whole, where * is any text; can be repeated
    #[arg(long = "match", value_name = "PATTERN", conflicts_with_all = WHOLE_ONLY)]
    patterns: Vec<String>,
    /// Also restore the keys that exist with another value
    #[arg(long)]
    overwrite: bool,
    /// Allow an empty prefix, which selects all keys
    #[arg(long)]
    all: bool,
    /// Read the prefixes and patterns as hexadecimal
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    consent: Consent,
}

impl PartArgs {
    /// Returns `None` if the whole backup is to be restored.
    pub(super) fn keys(&self) -> Result<Option<Keys>, Failure> {
        let keys = Keys::parse(&self.prefix, &self.patterns, self.hex)?;
        if keys.as_ref().is_some_and(Keys::are_all) && !self.all {
            return Err(Failure::usage("the prefix is empty; to restore all keys, add --all"));
        }
        Ok(keys)
    }

    pub(super) fn run(
        &self,
        source: &Source,
        keys: &Keys,
        port: Option<&str>,
        only_checks: bool,
        cluster: &ClusterArgs,
    ) -> Result<u8, Failure> {
        let sharding = || cluster.run(async |client| Ok(client.sharding().await?));
        let keyspace =
            port.map(|name| sharding().map(|sharding| Keyspace::new(name, sharding))).transpose()?;
        let Listed { records: mut saved, unix_ms: taken_ms, is_from_etcd } =
            backup::list_dated(source, &keys.range(), keyspace.as_ref())?;
        // With several shards, each port has a name, and would not see keys without it.
        if is_from_etcd && port.is_none_or(str::is_empty) && !sharding()?.is_single() {
            return Err(Failure::usage(
                "the cluster has several shards; pass --port with the etcd.name of its nodes, and begin the keys with \
                 that name, as in --port NAME --prefix '{NAME}app/'",
            ));
        }
        let no_key = || {
            let text = format!(
                "the backup has no key that `{}` names; `quorate range {} --keys-only` lists its keys{}{}",
                keys.names().join(" "),
                source.words_of_range(),
                port.map_or(String::new(), |name| format!(", to which --port prepends {{{name}}}")),
                keys.other_spellings()
            );
            Failure::new(exit::REFUSED, text)
        };
        if saved.count() == 0 {
            return Err(no_key());
        }
        let words = [
            source.words.clone(),
            keys.words(),
            port.map_or(Vec::new(), |name| vec!["--port".to_owned(), shell_word(name)]),
            Vec::from_iter(self.overwrite.then(|| "--overwrite".to_owned())),
        ];
        cluster.run(async |client| {
            let age_ms = taken_ms.map(|taken_ms| times::now_ms().saturating_sub(taken_ms));
            let restoration = Restoration { patterns: keys.patterns(), overwrites: self.overwrite, age_ms };
            let progress = Progress::bar("comparing", saved.count());
            let show = |count| progress.set(count, counted(count, "key"));
            let planned = undo::from_backup(client, &mut saved, &restoration, &show).await;
            let mut plan = planned.map_err(|error| failure_of(error, keys))?;
            drop(progress);
            if plan.is_empty() {
                return Err(no_key());
            }
            let date = taken_ms.zip(age_ms).map_or("without a date".to_owned(), |(taken_ms, age_ms)| {
                format!("taken at {}, {} ago", times::text(taken_ms), age_text(age_ms))
            });
            let selected = json!({"keys": plan.keys(), "backup_time": taken_ms.map(times::exact)});
            let execution = Execution {
                client,
                keys,
                consent: Consent { dry_run: only_checks || self.consent.dry_run, ..self.consent },
                again: command_line("restore", words.concat(), cluster),
                json: cluster.json,
                heading: format!("selected {} of a backup {date}", counted(plan.keys(), "key")),
                fields: json!({"selected": source.with_state(selected)}),
                doubts: Vec::new(),
                lacks: "the backup has no key",
            };
            execution.run(&mut plan).await?;
            Ok(exit::OK)
        })
    }
}
