//! What a command reads: a backup, or a state of an archive, which is rebuilt as a temporary backup.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use super::archive::{self, word};
use super::directory::{self, Latest};
use super::latest::{self, Choice};
use super::{open_backup, place, print_warnings};
use crate::cli::cluster::ClusterArgs;
use crate::cli::output::note;
use crate::cli::progress::Progress;
use crate::cli::revisions::Point;
use crate::cli::text::{counted, size_text};
use crate::cli::times;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::Range;
use crate::maintenance::archive::{ArchiveError, LATENESS, Line, Rebuilt, Target, rebuild};
use crate::maintenance::backup::falls::is_fall;
use crate::node::exit::{self, Failure};

/// How far the clock of this machine may be behind that of the user.
const CLOCK_SLACK_MS: u64 = 60_000;

/// What the user has asked for.
#[derive(Clone, Debug)]
pub(in crate::cli) enum Wanted {
    /// The file that the path names.
    File,
    Latest,
    /// A time, as it was typed.
    At(String),
    Before(Point),
}

pub(in crate::cli) struct Source {
    /// The backup, or the directory of the line.
    pub file: PathBuf,
    /// The arguments with which `restore` reads the same state again.
    pub words: Vec<String>,
    pub(super) state: Option<Rebuilt>,
    /// Warnings and notes on the choice, if the command chose the backup or line rather than the user.
    choice: Option<Latest>,
}

impl Source {
    /// Finds the wanted backup or state, and names it on standard error. A state that is rebuilt from an archive
    /// contains only the keys in `range`.
    pub(in crate::cli) fn choose(
        path: &Path,
        wanted: &Wanted,
        range: &Range,
        cluster: Option<&ClusterArgs>,
        json: bool,
    ) -> Result<Source, Failure> {
        let source = match wanted {
            Wanted::File => return Ok(Source::of_file(place::without_file_scheme(path).to_owned(), None)),
            Wanted::Latest => {
                let path = super::as_directory(path)?;
                match latest::choose(path, cluster)? {
                    Choice::Backup(latest) => Source::of_file(latest.file.clone(), Some(latest)),
                    Choice::Line(line, choice) => {
                        Source::of_line(path, *line, &Target::Latest, range, choice)?
                    }
                }
            }
            Wanted::At(text) => Source::at(super::as_directory_for(path, "--at needs")?, text, range)?,
            Wanted::Before(point) => {
                Source::before(super::as_directory_for(path, "--before needs")?, point, range)?
            }
        };
        let choice = source.choice.as_ref().expect("the command has chosen");
        if !json {
            // Name the file first: if it turns out to be damaged, the user must know which one to avoid.
            let file = source.file.display();
            match &source.state {
                Some(state) => note(format_args!("quorate: {file} has {}", describe(state))),
                None => note(format_args!("quorate: the latest backup is {file}")),
            }
            choice.notes.iter().for_each(|text| note(format_args!("quorate: note: {text}")));
        }
        // Warn before the work starts, so that the user can still interrupt it.
        print_warnings(&choice.warnings);
        Ok(source)
    }

    fn of_file(file: PathBuf, choice: Option<Latest>) -> Source {
        Source { words: vec![word(&file)], file, state: None, choice }
    }

    fn at(path: &Path, text: &str, range: &Range) -> Result<Source, Failure> {
        // Use the start of the named time: `--at 14:31` must not include a mistake made at 14:31:20.
        let unix_ms = times::parse(text)?.first_ms;
        times::explain_local("--at", text);
        let target = Target::At(unix_ms);
        let (mut line, choice) = line_for(path, &target, "--at")?;
        let last_ms = line.index.reach_ms().map_or(0, |(_, last_ms)| last_ms);
        // If the user means yesterday but omits the date, the time may be in the future. Restoring the latest state
        // would then include the very mistake that the user wants to avoid.
        if unix_ms > last_ms.max(times::now_ms() + CLOCK_SLACK_MS) {
            return Err(Failure::usage(format!(
                "--at means {}, which is in the future; add the date or the zone, or write a duration such as 15m",
                times::text(unix_ms)
            )));
        }
        await_time(&mut line, unix_ms).map_err(|error| archive::explain(error, path))?;
        Source::of_line(path, line, &target, range, choice)
    }

    fn before(path: &Path, point: &Point, range: &Range) -> Result<Source, Failure> {
        let target = Target::Before(match point {
            Point::Plain(revision) => [(ShardId(1), *revision)].into(),
            Point::OfShards(revisions) => revisions.clone().into_iter().collect(),
        });
        let (line, choice) = line_for(path, &target, "--before")?;
        let source = Source::of_line(path, line.clone(), &target, range, choice);
        let shards = match &source {
            Ok(Source { state: Some(state), .. }) => state.revisions.len() as u32,
            _ => line.about().unwrap_or_default().shards,
        };
        if let Point::Plain(revision) = point
            && shards > 1
        {
            return Err(Failure::usage(format!(
                "the archive has {shards} shards, each with its own revisions; write --before SHARD:{revision}, as \
                 `quorate history --verbose` shows it"
            )));
        }
        source
    }

    fn of_line(
        path: &Path,
        mut line: Line,
        target: &Target,
        range: &Range,
        mut choice: Latest,
    ) -> Result<Source, Failure> {
        let progress = Progress::bar("reading the archive", 0);
        let report = |done, all| progress.set_of(done, all, size_text(done));
        let state =
            rebuild(&mut line, target, range, &report).map_err(|error| explain(error, path, &line))?;
        drop(progress);
        let has_all_keys = range.start.is_empty() && range.end.is_empty();
        choice.warnings.splice(0..0, warnings(&line, &state, has_all_keys));
        let option = match target {
            Target::Latest => ["--at".to_owned(), times::instant(state.unix_ms)],
            Target::At(unix_ms) => ["--at".to_owned(), times::instant(*unix_ms.min(&state.unix_ms))],
            Target::Before(named) => {
                ["--before".to_owned(), revisions_text(named.iter().map(|(shard, it)| (shard.0, *it)))]
            }
        };
        let file = PathBuf::from(line.place());
        let words = [word(&file)].into_iter().chain(option).collect();
        Ok(Source { file, words, state: Some(state), choice: Some(choice) })
    }

    /// Opens the backup at its start. Readers of a rebuilt state share a file offset, so use only the newest reader.
    pub(super) fn open(&self) -> Result<Box<dyn Read>, Failure> {
        let Some(state) = &self.state else { return open_backup(&self.file) };
        state.open().map_err(|error| archive::explain(ArchiveError::Temporary(error), &self.file))
    }

    /// Returns the arguments with which `quorate range` reads the same state. `range` has no `--before`, so they use
    /// `--at`.
    pub(in crate::cli) fn words_of_range(&self) -> String {
        let at = self.state.as_ref().map(|state| format!(" --at {}", times::instant(state.unix_ms)));
        format!("--backup {}{}", word(&self.file), at.unwrap_or_default())
    }

    /// Adds the warnings, the spared backups and the archive's state to a JSON result.
    pub(in crate::cli) fn with_choice(&self, mut result: Value) -> Value {
        if let Some(Latest { warnings, spared, .. }) = &self.choice {
            let others = result["warnings"].as_array().into_iter().flatten().cloned();
            result["warnings"] = warnings.iter().cloned().map(Value::from).chain(others).collect();
            result["spared"] = spared.clone();
        }
        self.with_state(result)
    }

    /// Adds the revisions, the time and the line of an archive's state to a JSON result.
    pub(in crate::cli) fn with_state(&self, mut result: Value) -> Value {
        if let Some(state) = &self.state {
            let revisions = (1u32..).zip(&state.revisions).map(|(shard, it)| (shard.to_string(), json!(it)));
            result["revisions"] = Map::from_iter(revisions).into();
            result["time"] = json!(times::instant(state.unix_ms));
            result["line"] = json!(self.file.to_string_lossy());
        }
        result
    }

    /// Adds a remedy if the backup that the command has chosen is damaged.
    pub(super) fn with_remedy(&self, failure: Failure, directory: &Path) -> Failure {
        if failure.code != exit::DAMAGED || self.choice.is_none() || self.state.is_some() {
            return failure;
        }
        Failure::damaged(format!(
            "{failure}; name an earlier one of those that `quorate backup {} --list` shows",
            word(directory)
        ))
    }
}

/// Describes a state, such as `the state of 2027-01-04T14:31:00.000Z (revisions 1:7,2:12)`.
pub(super) fn describe(state: &Rebuilt) -> String {
    let revisions = match state.revisions[..] {
        [only] => format!("revision {only}"),
        _ => format!("revisions {}", revisions_text((1..).zip(state.revisions.iter().copied()))),
    };
    format!("the state of {} ({revisions})", times::precise(state.unix_ms))
}

fn revisions_text(revisions: impl Iterator<Item = (u32, u64)>) -> String {
    Vec::from_iter(revisions.map(|(shard, revision)| format!("{shard}:{revision}"))).join(",")
}

/// Returns the line that contains `target`. `option` names the command-line option for errors.
fn line_for(path: &Path, target: &Target, option: &str) -> Result<(Line, Latest), Failure> {
    let archive = archive::find(path)?.map_err(|error| archive::explain(error, path))?;
    if archive.lines.is_empty() {
        return Err(directory::without_archive(path, option));
    }
    let lines = archive.lines.len();
    let line = archive.choose(target).map_err(|error| archive::explain(error, path))?;
    let choice = Latest::of_line(path, &line, lines);
    Ok((line, choice))
}

/// Gives a follower that seems to be at work the time to show what the cluster had a moment ago.
fn await_time(line: &mut Line, unix_ms: u64) -> Result<(), ArchiveError> {
    let interval = line.store.idle_interval();
    let patience = interval + LATENESS;
    let began = Instant::now();
    let _waiting = Progress::waiting("waiting for the follower".to_owned());
    while let Some(end_ms) = line.index.runs.last().map(|run| run.to.unix_ms).filter(|it| *it < unix_ms)
        && Duration::from_millis(times::now_ms().saturating_sub(end_ms)).max(began.elapsed()) < patience
    {
        std::thread::sleep(interval / 10);
        line.list()?;
    }
    Ok(())
}

fn explain(error: ArchiveError, path: &Path, line: &Line) -> Failure {
    let periods = line.index.periods();
    archive::explain_with(error, path, &|unix_ms| {
        let restores = periods.iter().any(|(from_ms, to_ms)| (from_ms..=to_ms).contains(&&unix_ms));
        restores.then(|| format!("`--at {}`", times::precise(unix_ms)))
    })
}

/// Returns the reasons for which the user may want another state.
fn warnings(line: &Line, state: &Rebuilt, has_all_keys: bool) -> Vec<String> {
    let place = word(Path::new(&line.place()));
    let time = times::precise(state.unix_ms);
    let mut warnings = Vec::new();
    if state.is_short {
        warnings.push(format!(
            "the changes after {time} cannot be restored, because no base was completed after a gap; `quorate backup \
             {place} --list` shows it"
        ));
    }
    warnings.extend(state.avoided.iter().map(|damage| {
        format!("{damage}; this state does not need it, and `quorate check {place}` shows which times do")
    }));
    let base = line.index.bases().rfind(|base| base.at.unix_ms <= state.unix_ms);
    if let Some(base) = base.filter(|_| has_all_keys && is_fall(state.base_keys, state.keys)) {
        let since = times::precise(base.at.unix_ms);
        warnings.push(format!(
            "the number of keys fell to half or less: this state has {}, and that of {since} had {}. If that was a \
             loss, find its time with `quorate history --prefix '' --since {since} --backup {place}`, and name an \
             earlier one with --at",
            counted(state.keys, "key"),
            state.base_keys
        ));
    }
    warnings
}
