//! The `--backup` option of `history` and `undo`: chooses a line of the archive, and reports the changes it lacks.
//!
//! A *line* is the part of an archive that belongs to one cluster. A restored or recreated cluster starts a new line.

use std::path::{Path, PathBuf};

use super::backup::archive;
use super::cluster::ClusterArgs;
use super::selection::command_line;
use super::text::{Keep, option, printable};
use super::times;
use crate::client::Client;
use crate::maintenance::archive::{ArchiveError, DIRECTORY, Hole, Lack, Line, Target, claim};
use crate::maintenance::origin::Origin;
use crate::maintenance::undo::Selection;
use crate::node::exit::Failure;

/// The location of the chosen line, and the other lines that overlap the selected period.
pub(super) struct LineLocation {
    path: PathBuf,
    /// A `--backup` value that identifies this line regardless of the selection.
    pub(super) name: String,
    /// The directories of the other lines, each with the times of its first and last change.
    others: Vec<(String, (u64, u64))>,
}

impl LineLocation {
    /// Opens the archive, and chooses the line that contains the start of the selection. If that must be a line
    /// `of_cluster`, asks the cluster for its identity.
    pub(super) fn open(
        path: &Path,
        selection: &Selection,
        cluster: &ClusterArgs,
        of_cluster: bool,
    ) -> Result<(LineLocation, Line), Failure> {
        if cluster.shard.is_some() {
            return Err(Failure::usage(
                "--backup reads all shards, so it takes no --shard; select with --prefix, or with --revision \
                 SHARD:REVISIONS",
            ));
        }
        let archive = archive::open(path)?;
        let (since_ms, until_ms) = (selection.request.since_ms, selection.request.until_ms);
        let mut others = Vec::from_iter(archive.lines.iter().map(|line| (line.place(), line.changes_ms())));
        let has_several = others.len() > 1;
        others.retain(|(_, (first_ms, last_ms))| {
            since_ms.is_none_or(|it| it <= *last_ms) && until_ms.is_none_or(|it| it >= *first_ms)
        });
        // If the selection starts between two lines, its first changes are in the later line.
        let first_ms = others.iter().map(|(_, (first_ms, _))| *first_ms).min();
        let time_ms = since_ms.map(|since_ms| first_ms.map_or(since_ms, |it| it.max(since_ms))).or(until_ms);
        let mut own = Ok(None);
        if of_cluster && has_several {
            let origin =
                cluster.run(async |client| Ok(Origin::of(client, &client.await_cluster().await?).await?))?;
            own = archive.of_cluster(&origin, time_ms.unwrap_or(u64::MAX));
        }
        let line =
            own.transpose().unwrap_or_else(|| archive.choose(&time_ms.map_or(Target::Latest, Target::At)));
        let line = line.map_err(|error| archive::explain(error, path))?;
        others.retain(|(place, _)| *place != line.place());
        let name = if has_several { line.place() } else { path.to_string_lossy().into_owned() };
        Ok((LineLocation { path: path.to_owned(), name, others }, line))
    }

    pub(super) fn option(&self) -> String {
        option("backup", &self.name)
    }

    pub(super) fn explain(&self, error: ArchiveError) -> Failure {
        archive::explain(error, &self.path)
    }

    /// Returns a warning for each other line that overlaps the selection and the given period.
    pub(super) fn other_lines(&self, since_ms: u64, until_ms: u64) -> Vec<String> {
        let text = |(place, (first_ms, last_ms)): &(String, (u64, u64))| {
            format!(
                "the selection reaches into another line of the archive, from {} to {}; for its changes, use `{}`",
                times::text(*first_ms),
                times::text(*last_ms),
                option("backup", place)
            )
        };
        let others = self.others.iter();
        others
            .filter(|(_, (first_ms, last_ms))| *first_ms <= until_ms && *last_ms >= since_ms)
            .map(text)
            .collect()
    }
}

/// Says which changes are missing, and why.
pub(super) fn hole_text(Hole { cause, from_ms, to_ms, .. }: &Hole) -> String {
    let to = times::precise(*to_ms);
    let period =
        from_ms.map_or(format!("before {to}"), |it| format!("between {} and {to}", times::precise(it)));
    match cause {
        Lack::Start => format!("the archive begins at {to}"),
        Lack::Lost => format!("the archive has lost the changes {period}"),
        Lack::File { file, problem } => {
            format!("the archive lacks the changes {period}, because {file} {problem}")
        }
        Lack::End => format!("neither the archive nor the history has the changes {period}"),
    }
}

/// Returns the advice to repeat a command with an archive, for a history that is too short.
pub(super) async fn advice(client: &Client, name: &str, words: Vec<String>, cluster: &ClusterArgs) -> String {
    // The user may lack permission to list the archives. The advice is optional, so errors are ignored.
    let claims = claim::all(client).await.unwrap_or_default();
    let newest = claims.into_iter().map(|(_, claim)| claim).max_by_key(|claim| claim.saved_unix_ms);
    let Some(claim) = newest.filter(|claim| claim.saved_unix_ms.is_some()) else {
        return "If the cluster has an archive, add `--backup DIR/`".to_owned();
    };
    let place = printable(&claim.place, Keep::Nothing);
    let place = place.trim_end_matches('/').strip_suffix(DIRECTORY).unwrap_or(&place);
    let words = [words, vec![option("backup", if place.is_empty() { "./" } else { place })]].concat();
    format!("To use the archive, run `{}`", command_line(name, words, cluster))
}
