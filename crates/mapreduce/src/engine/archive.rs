//! Unpacks the archives of a job, with their links and modes.
//!
//! Nothing is written outside the new directory: every directory on the way to an entry is one that was created here,
//! never a link, and files are only created, never opened. A symbolic link may point anywhere, as those of a Python
//! environment do.

use std::cell::Cell;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use super::block::corrupt;
use super::decompress;
use super::input::task_failure_in;
use super::stream::make_runnable;
use crate::logic::failure::TaskFailure;
use crate::logic::split::Format;

/// The maximum number of files, directories and links of an archive.
const MAX_ENTRIES: usize = 500_000;
/// The files of an archive may have this many times its size, within [`UNPACKED_BYTES`].
const MAX_RATIO: u64 = 100;
const UNPACKED_BYTES: [u64; 2] = [1 << 30, 32 << 30];
/// The maximum size of the headers of an entry of tar, which are kept in memory, and of the padding after the last.
const MAX_HEADER_BYTES: u64 = 16 << 20;
const MAX_PATH_BYTES: usize = 4096;
const BUFFER_BYTES: usize = 128 << 10;
/// The type of an entry of tar.
const GNU_INCREMENTAL_DIRECTORY: u8 = b'D';

/// Called for each piece of work. An error ends the work.
pub type Step<'a> = &'a dyn Fn() -> Result<(), TaskFailure>;

/// Unpacks an archive into the new directory `root`, which the caller must remove, also after an error. Without a
/// directory, it only checks the entries and the limits.
///
/// # Errors
/// Those of the archive, which the message names as `name`, of the file system, and of `step`.
pub fn unpack(
    name: &str,
    archive: &Path,
    is_zip: bool,
    root: Option<&Path>,
    step: Step<'_>,
) -> Result<(), TaskFailure> {
    let unpack = || {
        let file = File::open(archive)?;
        let max_bytes =
            file.metadata()?.len().saturating_mul(MAX_RATIO).clamp(UNPACKED_BYTES[0], UNPACKED_BYTES[1]);
        root.map_or(Ok(()), fs::create_dir)?;
        let buffer = vec![0; BUFFER_BYTES];
        let mut tree =
            Tree { root, step, is_directory: HashMap::new(), entries: 0, bytes: 0, max_bytes, buffer };
        if is_zip { tree.add_zip(file) } else { tree.add_tar(file) }
    };
    unpack().map_err(|error: io::Error| {
        let text = format!("cannot unpack the archive {name}: {error}");
        match task_failure_in(&error) {
            Some(failure) => failure.clone(),
            None if error.raw_os_error().is_some() => TaskFailure::machine(text),
            None => TaskFailure::permanent(text),
        }
    })
}

fn unsupported(name: &[u8], what: &str) -> io::Error {
    let name = OsStr::from_bytes(name);
    corrupt(format!(
        "its entry {name:?} {what}, which is not supported; pack the files with tar --format=gnu"
    ))
}

/// Refuses an entry of tar whose name or content depends on extensions that the crate `tar` would ignore.
fn check_extensions(entry: &mut tar::Entry<'_, impl Read>, name: &[u8]) -> io::Result<()> {
    let is_global = entry.header().entry_type().is_pax_global_extensions();
    for extension in entry.pax_extensions()?.into_iter().flatten() {
        // The crate cannot read a value with a line end, which binary attributes of files may have.
        let Ok(extension) = extension else { continue };
        match extension.key_bytes() {
            key if key.starts_with(b"GNU.sparse.") => {
                return Err(unsupported(name, "is a sparse file in the format pax"));
            }
            b"path" | b"linkpath" | b"size" if is_global => {
                return Err(unsupported(name, "sets the names or sizes of other entries"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The names that earlier entries of tar give to the next one. The crate `tar` applies them itself, except if the
/// version of the format is missing in their headers, as in the archives of old releases of Ant.
#[derive(Default)]
struct LongNames {
    name: Option<Vec<u8>>,
    target: Option<Vec<u8>>,
}

impl LongNames {
    /// Reads an entry that describes the next one. Returns false for any other entry.
    fn read(&mut self, entry: &mut tar::Entry<'_, impl Read>) -> io::Result<bool> {
        let field = match entry.header().entry_type() {
            tar::EntryType::GNULongName => &mut self.name,
            tar::EntryType::GNULongLink => &mut self.target,
            tar::EntryType::XHeader => return self.read_pax(entry).map(|()| true),
            _ => return Ok(false),
        };
        let mut text = Vec::new();
        entry.read_to_end(&mut text)?;
        text.truncate(memchr::memchr(0, &text).unwrap_or(text.len()));
        *field = Some(text);
        Ok(true)
    }

    fn read_pax(&mut self, entry: &mut tar::Entry<'_, impl Read>) -> io::Result<()> {
        let name = tar_name(entry);
        check_extensions(entry, &name)?;
        for extension in entry.pax_extensions()?.into_iter().flatten().flatten() {
            match extension.key_bytes() {
                b"path" => self.name = Some(extension.value_bytes().to_vec()),
                b"linkpath" => self.target = Some(extension.value_bytes().to_vec()),
                b"size" => return Err(unsupported(&name, "sets the size of another entry")),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the name of an entry of tar. Like GNU tar, it uses the prefix of a header of ustar whatever its version.
fn tar_name(entry: &tar::Entry<'_, impl Read>) -> Vec<u8> {
    const MAGIC: std::ops::Range<usize> = 257..263;
    const VERSION: std::ops::Range<usize> = 263..265;

    let mut header = entry.header().clone();
    let name = entry.path_bytes();
    if name != header.path_bytes() || header.as_bytes()[MAGIC] != *b"ustar\0" {
        return name.into_owned();
    }
    header.as_mut_bytes()[VERSION].copy_from_slice(b"00");
    header.path_bytes().into_owned()
}

/// Returns the name of an entry of zip as Hadoop reads it: as UTF-8 whatever its flags say, with `?` for other bytes,
/// and with backslashes as separators unless it has a slash.
fn zip_name(raw: &[u8]) -> String {
    let mut name = String::new();
    for chunk in raw.utf8_chunks() {
        name += chunk.valid();
        if !chunk.invalid().is_empty() {
            name.push('?');
        }
    }
    if name.contains('/') { name } else { name.replace('\\', "/") }
}

enum Kind {
    Directory,
    /// With the time of its last change. Python compares that with the time in its compiled files.
    File(Option<Duration>),
    SymbolicLink(Vec<u8>),
    HardLink(Vec<u8>),
    /// Such as a device, which is left out.
    Other,
}

/// What has been unpacked.
struct Tree<'a> {
    /// `None` if the archive is only checked.
    root: Option<&'a Path>,
    step: Step<'a>,
    /// For each path by its hash, so that long names take no memory.
    is_directory: HashMap<[u64; 2], bool>,
    entries: usize,
    bytes: u64,
    max_bytes: u64,
    buffer: Vec<u8>,
}

impl Tree<'_> {
    fn add_zip(&mut self, file: File) -> io::Result<()> {
        let mut archive = zip::ZipArchive::new(BufReader::new(file))?;
        for index in 0..archive.len() {
            let mut entry = archive.by_index(index)?;
            let name = zip_name(entry.name_raw());
            let kind = if name.ends_with('/') {
                Kind::Directory
            } else if entry.is_symlink() {
                let mut target = Vec::new();
                (&mut entry).take(MAX_PATH_BYTES as u64).read_to_end(&mut target)?;
                Kind::SymbolicLink(target)
            } else {
                Kind::File(None)
            };
            let mode = entry.unix_mode().unwrap_or(if entry.is_dir() { 0o755 } else { 0o644 });
            self.add(name.as_bytes(), &kind, mode, entry.size(), &mut entry)?;
        }
        Ok(())
    }

    fn add_tar(&mut self, mut file: File) -> io::Result<()> {
        let head = decompress::read_head(&mut file)?;
        let format = Format::of_head(&head).unwrap_or(Format::Plain);
        let file = BufReader::with_capacity(BUFFER_BYTES, io::Cursor::new(head).chain(file));
        let allowed = Cell::new(MAX_HEADER_BYTES);
        let content = decompress::content(format, Box::new(file), BUFFER_BYTES)?;
        let mut archive = tar::Archive::new(Limited { content, allowed: &allowed });
        let mut long = LongNames::default();
        for entry in archive.entries()? {
            let mut entry = entry?;
            if long.read(&mut entry)? {
                continue;
            }
            let name = long.name.take().unwrap_or_else(|| tar_name(&entry));
            let size = entry.size();
            let target = long
                .target
                .take()
                .unwrap_or_else(|| entry.link_name_bytes().unwrap_or_default().into_owned());
            check_extensions(&mut entry, &name)?;
            let header = entry.header();
            let kind = match header.entry_type() {
                tar::EntryType::Directory => Kind::Directory,
                tar::EntryType::Regular if name.ends_with(b"/") => Kind::Directory,
                tar::EntryType::Regular | tar::EntryType::Continuous | tar::EntryType::GNUSparse => {
                    Kind::File(header.mtime().ok().map(Duration::from_secs))
                }
                tar::EntryType::Symlink => Kind::SymbolicLink(target),
                tar::EntryType::Link => Kind::HardLink(target),
                tar::EntryType::Char | tar::EntryType::Block | tar::EntryType::Fifo => Kind::Other,
                tar::EntryType::XGlobalHeader => Kind::Other,
                other => match other.as_byte() {
                    GNU_INCREMENTAL_DIRECTORY => Kind::Directory,
                    byte => return Err(unsupported(&name, &format!("has the type {:?}", char::from(byte)))),
                },
            };
            let mode = header.mode().unwrap_or(0o644);
            allowed.set(size.saturating_add(MAX_HEADER_BYTES));
            self.add(&name, &kind, mode, size, &mut entry)?;
            io::copy(&mut entry, &mut io::sink())?;
            allowed.set(MAX_HEADER_BYTES);
        }
        // The checksum of the compression comes last.
        io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
    }

    fn add(&mut self, name: &[u8], kind: &Kind, mode: u32, size: u64, data: &mut dyn Read) -> io::Result<()> {
        self.count(size)?;
        let path = inside(name)?;
        if path.as_os_str().is_empty() || matches!(kind, Kind::Other) {
            return Ok(());
        }
        self.add_parents(&path)?;
        let original = match kind {
            Kind::HardLink(target) => self.earlier_file(&path, target)?,
            _ => PathBuf::new(),
        };
        // tar stores a file that it meets twice as a link to itself.
        if original == path {
            return Ok(());
        }
        let is_directory = matches!(kind, Kind::Directory);
        let was_directory = self.is_directory.insert(hash(&path), is_directory);
        if was_directory == Some(!is_directory) {
            return Err(corrupt(format!("only one of its entries {path:?} is a directory")));
        }
        let Some(root) = self.root else { return Ok(()) };
        let target = root.join(&path);
        match was_directory {
            Some(false) => fs::remove_file(&target)?,
            None if is_directory => fs::create_dir(&target)?,
            _ => {}
        }
        // Without the bits for set-user-ID and the like. The owner must be able to read and remove everything.
        let permissions = |of_owner: u32| Permissions::from_mode(mode & 0o777 | of_owner);
        match kind {
            Kind::Directory => fs::set_permissions(&target, permissions(0o700)),
            Kind::SymbolicLink(to) => symlink(OsStr::from_bytes(to), &target),
            Kind::HardLink(_) => fs::hard_link(root.join(original), &target),
            Kind::File(modified) => {
                let mut file = File::create_new(&target)?;
                if self.copy(&mut data.take(size + 1), &mut file)? != size {
                    return Err(corrupt(format!("its entry {path:?} does not have the size in its header")));
                }
                if let Some(time) = modified.and_then(|since| UNIX_EPOCH.checked_add(since)) {
                    file.set_modified(time)?;
                }
                file.set_permissions(permissions(0o400))?;
                make_runnable(&target)
            }
            Kind::Other => Ok(()),
        }
    }

    /// Counts an entry, before anything of it is written.
    fn count(&mut self, size: u64) -> io::Result<()> {
        (self.step)().map_err(io::Error::other)?;
        self.entries += 1;
        self.bytes = self.bytes.saturating_add(size);
        let limit = if self.entries > MAX_ENTRIES {
            format!("it has more than {MAX_ENTRIES} entries")
        } else if self.bytes > self.max_bytes {
            format!(
                "its files have more than {} MiB, the limit for an archive of its size",
                self.max_bytes >> 20
            )
        } else {
            return Ok(());
        };
        Err(corrupt(format!("{limit}; unpack it to a path that all workers share")))
    }

    /// Creates the directories above an entry that have no entry before it.
    fn add_parents(&mut self, path: &Path) -> io::Result<()> {
        let mut missing = Vec::new();
        for parent in path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()) {
            match self.is_directory.get(&hash(parent)) {
                Some(true) => break,
                Some(false) => {
                    return Err(corrupt(format!("its entry {path:?} is below {parent:?}, a link or a file")));
                }
                None => missing.push(parent),
            }
        }
        for parent in missing.into_iter().rev() {
            self.count(0)?;
            self.is_directory.insert(hash(parent), true);
            self.root.map_or(Ok(()), |root| fs::create_dir(root.join(parent)))?;
        }
        Ok(())
    }

    /// Returns the path that a hard link refers to.
    fn earlier_file(&self, link: &Path, target: &[u8]) -> io::Result<PathBuf> {
        let path = inside(target)?;
        if self.is_directory.get(&hash(&path)) == Some(&false) {
            return Ok(path);
        }
        let target = OsStr::from_bytes(target);
        Err(corrupt(format!("its entry {link:?} is a hard link to {target:?}, which is not in the archive")))
    }

    fn copy(&mut self, data: &mut dyn Read, file: &mut File) -> io::Result<u64> {
        let mut copied = 0;
        loop {
            let read = data.read(&mut self.buffer)?;
            if read == 0 {
                return Ok(copied);
            }
            file.write_all(&self.buffer[..read])?;
            copied += read as u64;
            (self.step)().map_err(io::Error::other)?;
        }
    }
}

/// Returns the path of an entry below the directory. As with `tar`, a slash at its start is dropped.
fn inside(name: &[u8]) -> io::Result<PathBuf> {
    if name.len() > MAX_PATH_BYTES {
        return Err(corrupt(format!("the name of an entry has more than {MAX_PATH_BYTES} bytes")));
    }
    let path = Path::new(OsStr::from_bytes(name));
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(corrupt(format!("the path {path:?} in it leads out of its directory")));
    }
    Ok(path.components().filter(|part| matches!(part, Component::Normal(_))).collect())
}

/// The keys are secret, so that an archive cannot pass a link off as a directory with the same hash.
fn hash(path: &Path) -> [u64; 2] {
    static KEYS: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    [0_u8, 1].map(|half| KEYS.hash_one((half, path.as_os_str())))
}

/// The content of a tar file. The crate `tar` would read a header of any size into memory.
struct Limited<'a> {
    content: Box<dyn Read + Send>,
    allowed: &'a Cell<u64>,
}

impl Read for Limited<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.content.read(buffer)?;
        let left = self.allowed.get().checked_sub(read as u64);
        let too_long =
            || corrupt(format!("it has more than {} MiB between two entries", MAX_HEADER_BYTES >> 20));
        self.allowed.set(left.ok_or_else(too_long)?);
        Ok(read)
    }
}
