//! Unpacks the `.tar.gz` files of the releases.

use std::fs;
use std::io::Read;
use std::path::Path;

use flate2::read::GzDecoder;

const BLOCK: usize = 512;

/// Unpacks an archive in the ustar format that has only files and directories.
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
                fs::write(path, &body[..size]).expect("the file is written");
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
