//! Unpacks the `.tar.gz` files of the releases.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use flate2::read::GzDecoder;

const BLOCK: usize = 512;

/// Unpacks an archive in the ustar format that has only files and directories.
///
/// Files keep their times, by which a member recognizes the database of etcd that it has taken over.
pub fn unpack(archive: &Path, into: &Path) {
    let file = fs::File::open(archive).unwrap_or_else(|error| panic!("{}: {error}", archive.display()));
    let mut bytes = Vec::new();
    GzDecoder::new(file).read_to_end(&mut bytes).expect("the archive is compressed with gzip");
    let mut rest = &bytes[..];
    while rest[0] != 0 {
        let (header, body) = rest.split_at(BLOCK);
        let path = into.join(field(&header[345..500])).join(field(&header[..100]));
        let size = usize::from_str_radix(field(&header[124..136]), 8).expect("the size is octal");
        match header[156] {
            b'0' => {
                fs::create_dir_all(path.parent().expect("a file is in a directory")).expect("it is created");
                let seconds = u64::from_str_radix(field(&header[136..148]), 8).expect("the time is octal");
                let mut file = fs::File::create(path).expect("the file is created");
                file.write_all(&body[..size]).expect("the file is written");
                file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds)).expect("its time is set");
            }
            b'5' => fs::create_dir_all(path).expect("the directory is created"),
            kind => panic!("{} has the unsupported type {:?}", path.display(), char::from(kind)),
        }
        rest = &body[size.next_multiple_of(BLOCK)..];
    }
}

fn field(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("a header is text").trim_end_matches(['\0', ' '])
}
