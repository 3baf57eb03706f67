//! Backups on a file system. A backup is written under another name, and renamed when it is verified.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::medium::{Draft, Medium, Verify};
use super::names;
use crate::cli::output::unwritable;
use crate::maintenance::backup::{BackupError, Target};
use crate::maintenance::publish::{UNFINISHED, Unfinished};
use crate::node::exit::{self, Failure};
use crate::storage::private_file;

pub(super) struct Files;

impl Medium for Files {
    fn claim(&self, directory: &Path) -> Result<Option<File>, Failure> {
        let failed = |error| unwritable(directory, &error);
        // Backups contain all keys, and the hashes of passwords.
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
        let lock =
            private_file().create(true).truncate(false).open(directory.join(".lock")).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text =
                    format!("another backup to {} is running; wait until it has ended", directory.display());
                return Err(Failure::new(exit::REFUSED, text));
            }
            // Some network file systems have no locks. Skip the cleanup: a temporary file may belong to a running
            // command.
            Err(TryLockError::Error(_)) => return Ok(None),
        }
        // Remove the leftovers of killed commands. The backup script of earlier releases wrote to `.unverified`.
        let _ = fs::remove_dir_all(directory.join(".unverified"));
        for (name, _) in self.list(directory).unwrap_or_default() {
            if name
                .rsplit_once('.')
                .is_some_and(|(name, end)| end == UNFINISHED && names::date(name).is_some())
            {
                let _ = fs::remove_file(directory.join(name));
            }
        }
        Ok(Some(lock))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if let Ok(found) = fs::metadata(entry.path())
                && found.is_file()
                && let Ok(name) = entry.file_name().into_string()
            {
                files.push((name, found.len()));
            }
        }
        Ok(files)
    }

    fn read(&self, file: &Path, offset: u64) -> io::Result<Box<dyn Read>> {
        let mut file = File::open(file)?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(Box::new(BufReader::new(file)))
    }

    fn check_name(&self, file: &Path) -> Result<Option<u64>, Failure> {
        Ok(fs::metadata(file).ok().filter(|found| found.is_file()).map(|found| found.len()))
    }

    fn create(&self, file: &Path, _: bool) -> Result<(Target, Box<dyn Draft>), Failure> {
        let failed = |error| unwritable(file, &error);
        let draft = Unfinished::create(&follow_links(file)?).map_err(failed)?;
        let out = Target::File(BufWriter::new(draft.file.try_clone().map_err(failed)?));
        Ok((out, Box::new(draft)))
    }

    fn delete(&self, file: &Path) -> io::Result<bool> {
        fs::remove_file(file).map(|()| false)
    }

    fn failure(&self, action: &str, path: &Path, error: &io::Error) -> Failure {
        let code = if error.kind() == io::ErrorKind::NotFound { exit::USAGE } else { exit::UNAVAILABLE };
        Failure::new(code, format!("cannot {action} {}: {error}", path.display()))
    }

    fn is_outage(&self, _: &io::Error) -> bool {
        false
    }
}

/// Returns the path of the file to create or replace.
fn follow_links(path: &Path) -> Result<PathBuf, Failure> {
    match fs::metadata(path) {
        Ok(found) if found.is_file() => fs::canonicalize(path).map_err(|error| unwritable(path, &error)),
        Ok(_) => {
            let text = format!(
                "{} exists and is not a regular file; choose another name, or use `quorate backup -` to write to \
                 standard output",
                path.display()
            );
            Err(Failure::new(exit::REFUSED, text))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => match fs::read_link(path) {
            Ok(target) => follow_links(&path.parent().unwrap_or(path).join(target)),
            Err(_) => Ok(path.to_owned()),
        },
        Err(error) => Err(unwritable(path, &error)),
    }
}

impl Draft for Unfinished {
    fn publish(mut self: Box<Self>, replaces: bool, verify: Verify<'_>) -> Result<(), BackupError> {
        let failed = |error| BackupError::Io("write", error);
        self.file.sync_all().and_then(|()| self.file.rewind()).map_err(failed)?;
        verify(&mut BufReader::new(&self.file))?;
        Unfinished::publish(*self, replaces).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_fails_its_verification_replaces_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("one.backup");
        fs::write(&file, "earlier").expect("written");
        let (_, draft) = Files.create(&file, true).expect("created");
        let published = draft.publish(true, &|_| Err(BackupError::Damaged("checksum mismatch".to_owned())));
        assert!(matches!(published, Err(BackupError::Damaged(_))));
        assert_eq!(
            Files.list(dir.path()).expect("listed"),
            [("one.backup".to_owned(), "earlier".len() as u64)]
        );
    }

    #[test]
    fn a_command_never_publishes_the_file_of_another() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("one.backup");
        let is_taken = |published| match published {
            Err(BackupError::Io(_, error)) => error.kind() == io::ErrorKind::AlreadyExists,
            _ => false,
        };
        let [first, second] = [(); 2].map(|()| Files.create(&file, true).expect("created").1);
        assert!(is_taken(first.publish(true, &|_| Ok(()))) && !file.exists());
        second.publish(false, &|_| Ok(())).expect("the name is free");
        let (_, third) = Files.create(&file, true).expect("created");
        assert!(is_taken(third.publish(false, &|_| Ok(()))));
    }
}
