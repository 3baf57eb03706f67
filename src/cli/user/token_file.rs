//! Saves a new token in a file that other users cannot read, and that is never seen empty or half written.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::NamedTempFile;

use crate::cli::output::{make_private, print, unwritable, warn};
use crate::cli::role::shown;
use crate::logic::access::{Roster, Token};
use crate::logic::terminal::field;
use crate::node::exit::Failure;

const OF_OTHERS: u32 = 0o007;
const OF_OWNER_AND_GROUP: u32 = 0o660;
/// The number of hexadecimal digits in a generated token.
const TOKEN_DIGITS: usize = 64;
/// A longer file is not taken for a token.
const MAX_FILE_BYTES: u64 = 4096;

/// A new token in a temporary file, beside the file that it will replace. Dropping it leaves that file unchanged.
pub(super) struct TokenFile {
    path: PathBuf,
    staged: NamedTempFile,
    was_public: bool,
}

impl TokenFile {
    /// Writes the token under a temporary name, so that a lack of rights or space shows before the cluster changes.
    pub(super) fn stage(path: &Path, token: &Token) -> Result<TokenFile, Failure> {
        let failed = |error: io::Error| Failure::usage(format!("cannot write {}: {error}", path.display()));
        let earlier = match fs::metadata(path) {
            Ok(earlier) if !earlier.is_file() => {
                return Err(failed(io::Error::other("it is not a regular file")));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            earlier => earlier.ok(),
        };
        // Replace the target of a symbolic link, because clients may read the target directly.
        let path = if earlier.is_some() { path.canonicalize() } else { std::path::absolute(path) }
            .map_err(failed)?;
        let mut staged = NamedTempFile::with_prefix_in(".token-", directory_of(&path)).map_err(failed)?;
        let was_public = earlier.as_ref().is_some_and(|earlier| earlier.mode() & OF_OTHERS != 0);
        if let Some(earlier) = &earlier {
            keep_readers(staged.as_file(), earlier, was_public).map_err(failed)?;
        }
        writeln!(staged, "{}", token.expose()).and_then(|()| staged.as_file().sync_all()).map_err(failed)?;
        Ok(TokenFile { path, staged, was_public })
    }

    /// Like [`stage`](Self::stage), for a new user. An existing file may have the only copy of another token.
    pub(super) fn stage_first(path: &Path, token: &Token) -> Result<TokenFile, Failure> {
        if fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() > 0) {
            let text = format!("{} exists, and may contain another token; choose a new file", path.display());
            return Err(Failure::usage(text));
        }
        TokenFile::stage(path, token)
    }

    /// Fails unless the file is new or empty, or contains a token of this user or a token that is no longer valid.
    pub(super) fn check_belongs_to(&self, user: &str, roster: &Roster) -> Result<(), Failure> {
        let path = self.path.display();
        let mut bytes = Vec::new();
        match File::open(&self.path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Failure::usage(format!("cannot read {path}: {error}; choose a new file")));
            }
            _ => {}
        }
        let found = Token::from(&*String::from_utf8_lossy(&bytes));
        let text = found.expose();
        let looks_generated = text.len() == TOKEN_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_whole = bytes.len() as u64 <= MAX_FILE_BYTES;
        let contents = match roster.accounts.holder_of(&roster.users, &found.digest()) {
            _ if is_whole && found.is_empty() => return Ok(()),
            Some(holder) if is_whole && holder == user => return Ok(()),
            None if is_whole && looks_generated => return Ok(()),
            Some(holder) if is_whole => format!("the token of the user {}", shown(holder)),
            _ => "something other than a token".to_owned(),
        };
        Err(Failure::usage(format!(
            "{path} contains {contents}, so nothing was changed; choose another file"
        )))
    }

    /// Durably renames the temporary file to its final name.
    pub(super) fn publish(self) -> Result<(), Failure> {
        let TokenFile { path, staged, was_public } = self;
        staged.persist(&path).map_err(|error| unwritable(&path, &error.error))?;
        File::open(directory_of(&path))
            .and_then(|it| it.sync_all())
            .map_err(|error| unwritable(&path, &error))?;
        if was_public {
            warn(format_args!(
                "all users could read {}, and now only its owner can; if a client runs as another user, give it \
                 access with chown, or with chgrp and chmod g+r",
                path.display()
            ));
        }
        Ok(())
    }
}

/// Returns the file that `--output` names. As in other commands, `-` is standard output.
pub(super) fn named_file(output: Option<PathBuf>) -> Option<PathBuf> {
    output.filter(|path| path != Path::new("-"))
}

/// Prints a token, or else the file in which it was saved. `object` has the other fields for JSON.
pub(super) fn print_token(
    json: bool,
    token: &Token,
    file: Option<&Path>,
    mut object: Value,
) -> Result<u8, Failure> {
    let Some(file) = file else {
        make_private();
        object["token"] = token.expose().into();
        return print(json, token.expose(), &object);
    };
    let file = file.display().to_string();
    object["file"] = file.as_str().into();
    print(json, format_args!("saved the token in {}", field(&file)), &object)
}

fn directory_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Keeps the owner and the group, because root often replaces the file of an application.
fn keep_readers(file: &File, earlier: &Metadata, was_public: bool) -> io::Result<()> {
    let own = file.metadata()?;
    if (own.uid(), own.gid()) != (earlier.uid(), earlier.gid()) {
        fchown(file, Some(earlier.uid()), Some(earlier.gid()))
            .map_err(|error| io::Error::other(format!("cannot keep its owner and group: {error}")))?;
    }
    // A world-readable file got its mode from the umask, so its group was not deliberately given access.
    if was_public {
        Ok(())
    } else {
        file.set_permissions(Permissions::from_mode(earlier.mode() & OF_OWNER_AND_GROUP))
    }
}
