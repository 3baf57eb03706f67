//! Reads files with certificates and keys.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The size limit of a file. The list of all public authorities needs a fiftieth of it.
const MAX_BYTES: u64 = 16 << 20;

/// Returns the text of a PEM file, whatever its encoding and line ends are. All certificates and keys are read here.
pub(crate) fn read_pem(path: &Path) -> io::Result<String> {
    // A file that does not end with a line break may have been joined with another.
    Ok(decode(&read_bytes(path)?).replace("----------BEGIN ", "-----\n-----BEGIN "))
}

pub(super) fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_BYTES {
        return Err(io::Error::other("it is larger than 16 MiB"));
    }
    Ok(bytes)
}

/// PEM is ASCII. Dropping all other bytes removes byte order marks and decodes UTF-16, also in a file that was joined
/// from files with different encodings.
pub(super) fn decode(bytes: &[u8]) -> String {
    let text: String =
        bytes.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte)).collect();
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Returns whether the text has a private key that needs a password.
pub(crate) fn is_encrypted(pem: &str) -> bool {
    pem.contains("-----BEGIN ENCRYPTED PRIVATE KEY") || pem.contains("Proc-Type: 4,ENCRYPTED")
}
