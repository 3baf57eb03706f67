//! Runs after a backup to a directory: checks that the new backup is listed, and deletes the backups that it replaces.

use std::io;
use std::path::{Path, PathBuf};

use super::directory::{self, Found};
use super::{place, spared};
use crate::cli::cluster::ClusterArgs;
use crate::cli::progress::Progress;
use crate::cli::text::{counted, shell_word};
use crate::maintenance::backup::falls::Fall;
use crate::maintenance::backup::series::{self, Entry, Pruning};
use crate::maintenance::backup::{self, BackupError};
use crate::maintenance::store::{self, Interruptible, Store};
use crate::mapreduce::task::Control;
use crate::node::exit::{self, Failure};

pub(super) struct Housekeeping<'a> {
    pub store: &'a dyn Store,
    pub control: &'a Control,
    pub cluster: &'a ClusterArgs,
    pub directory: &'a Path,
    /// The new backup.
    pub file: &'a Path,
    pub keep: Option<usize>,
}

/// The earlier backups that were deleted, and the falls in the number of keys for which others were spared.
#[derive(Default)]
pub(super) struct Outcome<'a> {
    pub deleted: Vec<PathBuf>,
    pub falls: Vec<Fall<'a>>,
}

impl Housekeeping<'_> {
    /// Deletes the backups that the new one replaces. `found` is the listing from before the new backup, and the last
    /// of `entries` is the new backup.
    pub(super) fn run<'e>(
        &self,
        found: &Result<Vec<Found>, Failure>,
        entries: &'e [Entry],
        warnings: &mut Vec<String>,
    ) -> Result<Outcome<'e>, Failure> {
        let new = entries.last().expect("there is a new backup");
        let is_alone = match found {
            Ok(found) if !found.is_empty() => false,
            _ => self.check_is_listed(&new.name)?,
        };
        let found = match found {
            Ok(found) => found,
            Err(_) if is_alone => return Ok(Outcome::default()),
            Err(failure) if self.keep.is_some() => return Err(self.after_backup(failure)),
            Err(failure) => {
                warnings.push(failure.message.clone());
                return Ok(Outcome::default());
            }
        };
        let pruning = self.plan(entries, new, warnings)?;
        if new.is_behind() {
            let text = "the replicas lack writes that the backup before this one has, so --latest does not take this \
                        one, and --keep deletes it first";
            warnings.push(text.to_owned());
        } else {
            warnings.extend(spared::warnings(self.directory, &pruning.falls, new, Some(self.cluster)));
        }
        warnings.extend(pruning.risen.iter().map(|fall| {
            let risen = spared::risen(self.directory, fall);
            format!("{risen}. Unless the keys that you need are back, keep a copy in another directory")
        }));
        warnings.extend(pruning.released.iter().map(|entry| {
            format!(
                "--keep deletes {} with {}, which it had spared: the number of keys has since risen and fallen again",
                self.directory.join(&entry.name).display(),
                counted(entry.totals.keys, "key")
            )
        }));
        if pruning.foreign > 0 {
            warnings.push(format!(
                "{} also has {} that the new one does not replace, such as those from before a cluster was founded \
                 again or restored. They may be the only copy of that data, so --keep leaves them, and --latest asks \
                 for a choice. If this cluster lacks data, restore one of them; see `quorate backup {} --list`",
                self.directory.display(),
                counted(pruning.foreign as u64, "backup"),
                shell_word(&self.directory.to_string_lossy())
            ));
        }
        warnings.extend(
            directory::unreadable(found).map(|(name, error)| format!("{name} is left as it is: {error}")),
        );
        self.delete(&pruning.surplus, warnings)?;
        let deleted = pruning.surplus.iter().map(|entry| self.directory.join(&entry.name)).collect();
        Ok(Outcome { deleted, falls: pruning.falls })
    }

    /// Decides what to delete. Verifies each spared backup on which the decision depends.
    fn plan<'e>(
        &self,
        entries: &'e [Entry],
        new: &Entry,
        warnings: &mut Vec<String>,
    ) -> Result<Pruning<'e>, Failure> {
        // Requests to an unresponsive store are slow to fail, so stop reading after the first such failure.
        let mut has_outage = false;
        let is_intact = |entry: &Entry| {
            if has_outage || self.control.is_cancelled() {
                return false;
            }
            let file = self.directory.join(&entry.name);
            let Err(error) = self.read_back(&entry.name) else { return true };
            has_outage = matches!(&error, BackupError::Io(_, error) if self.store.is_outage(error));
            let remedy = match error {
                BackupError::Damaged(_) => {
                    "; move it to another directory, or --list and --latest still name it"
                }
                _ => "",
            };
            warnings.push(format!(
                "{} replaces no other backup from before the number of keys fell, because it fails verification: \
                 {error}{remedy}",
                file.display()
            ));
            false
        };
        let pruning = series::prune(entries, new, self.keep.unwrap_or(usize::MAX), is_intact);
        if self.control.is_cancelled() {
            let failure = Failure::new(exit::INTERRUPTED, "interrupted before deleting older backups");
            return Err(self.after_backup(&failure));
        }
        Ok(pruning)
    }

    fn read_back(&self, name: &str) -> Result<(), BackupError> {
        let _waiting = Progress::waiting(format!("verifying {}", self.directory.join(name).display()));
        let mut stored = self.store.read(name, 0).map_err(|error| BackupError::Io("read", error))?;
        backup::verify(Interruptible(&mut *stored, self.control)).map(drop)
    }

    /// Fails if the store hides the new backup, so that `--latest` would not find it. Returns whether the directory is
    /// known to have no other file.
    fn check_is_listed(&self, name: &str) -> Result<bool, Failure> {
        let error = match store::files(self.store) {
            Ok(files) if files.iter().any(|(listed, _)| listed == name) => return Ok(files.len() == 1),
            Ok(_) => {
                let text = "it does not show the new backup; MinIO hides a path that begins with the name of an object";
                io::Error::new(io::ErrorKind::AlreadyExists, text)
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => error,
            // A failed listing does not mean that the backup is hidden.
            Err(_) => return Ok(false),
        };
        Err(self.after_backup(&place::failure(self.store, "list", self.directory, &error)))
    }

    fn delete(&self, surplus: &[&Entry], warnings: &mut Vec<String>) -> Result<(), Failure> {
        let progress = Progress::bar("deleting", surplus.len() as u64);
        let mut first_failure = None;
        for (done, old) in (1..).zip(surplus) {
            match self.store.delete(&old.name) {
                _ if self.control.is_cancelled() => {
                    let failure = Failure::new(exit::INTERRUPTED, "interrupted while deleting older backups");
                    return Err(self.after_backup(&failure));
                }
                Ok(()) => {}
                Err(error) => {
                    let file = self.directory.join(&old.name);
                    first_failure.get_or_insert_with(|| place::failure(self.store, "delete", &file, &error));
                    // Continue unless the store is down: one undeletable backup must not make the later ones pile up.
                    if self.store.is_outage(&error) {
                        break;
                    }
                }
            }
            progress.set(done, counted(done, "backup"));
        }
        if self.store.keeps_versions() {
            let text = "the bucket has versioning, so deleted backups remain as noncurrent versions, with all their \
                        keys, until a lifecycle rule expires those versions";
            warnings.push(text.to_owned());
        }
        first_failure.map_or(Ok(()), |failure| Err(self.after_backup(&failure)))
    }

    fn after_backup(&self, Failure { code, message }: &Failure) -> Failure {
        Failure::new(*code, format!("saved and verified {}, but {message}", self.file.display()))
    }
}
