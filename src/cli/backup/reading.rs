//! The options with which `get` and `range` read the past: `--at` and `--backup`.

use std::path::Path;

use super::source::{Source, Wanted};
use super::{list_dated, place};
use crate::cli::cluster::ClusterArgs;
use crate::cli::revisions::Point;
use crate::cli::times;
use crate::logic::kv::op::{Range, Record};
use crate::maintenance::spool::Spool;
use crate::node::exit::Failure;

/// The value of `--at`: revisions for a cluster, and a time for an archive. `14:31` can be either.
#[derive(Clone, Debug)]
pub(in crate::cli) struct At(String);

impl At {
    pub(in crate::cli) fn parse(text: &str) -> Result<At, Failure> {
        match (Point::parse(text), times::parse(text)) {
            // A date with a time cannot be meant as a revision.
            (Err(_), Err(failure)) if text.contains(':') && text.contains(['-', '/', ' ']) => Err(failure),
            (Err(failure), Err(_)) => Err(Failure::usage(format!(
                "{failure}; with --backup, write a time such as 3d or '2027-01-02 14:30'"
            ))),
            _ => Ok(At(text.to_owned())),
        }
    }

    /// Returns the revisions for a read from a cluster.
    pub(in crate::cli) fn point(&self) -> Result<Point, Failure> {
        Point::parse(&self.0).map_err(|failure| {
            Failure::usage(format!("{failure}. A time needs an archive, which you name with --backup DIR/"))
        })
    }

    fn time(&self) -> Result<Wanted, Failure> {
        // The time parser would read the revision `1:7` as seven minutes past one.
        let has_minutes = self.0.split_once(':').is_some_and(|(_, minutes)| minutes.len() == 2);
        if Point::parse(&self.0).is_ok() && !has_minutes {
            return Err(Failure::usage(
                "with --backup, --at takes a time instead of revisions, such as 3d or '2027-01-02 14:30'",
            ));
        }
        Ok(Wanted::At(self.0.clone()))
    }

    /// Parses the time of `restore --at`.
    pub(super) fn parse_time(text: &str) -> Result<Wanted, Failure> {
        let revisions = |_| {
            Failure::usage(
                "--at takes a time, such as 14:30, or @SECONDS since 1970; for revisions, use --before",
            )
        };
        let wanted = At(text.to_owned()).time().map_err(revisions)?;
        times::parse(text).map(|_| wanted)
    }
}

/// Reads the records of a range from a backup, from a snapshot in etcd's format, or from a directory of backups.
pub(in crate::cli) fn list(
    path: &Path,
    at: Option<&At>,
    range: &Range,
    cluster: &ClusterArgs,
) -> Result<Spool<Record>, Failure> {
    let wanted = match (at, place::is_directory(place::without_file_scheme(path))) {
        (None, false) => Wanted::File,
        (None, true) => Wanted::Latest,
        (Some(at), true) => at.time()?,
        (Some(_), false) => {
            return Err(Failure::usage(
                "a backup has only one state; leave out --at, or name a directory with an archive, as in --backup \
                 backups/",
            ));
        }
    };
    let source = Source::choose(path, &wanted, range, Some(cluster), cluster.json)?;
    Ok(list_dated(&source, range, None)?.records)
}
