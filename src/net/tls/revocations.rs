//! Reads a file with revocation lists. Like an authority, the file is trusted without a signature.

use std::path::Path;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use thiserror::Error;
use x509_parser::parse_x509_crl;

use super::pem::{decode, read_bytes};
use super::{TlsError, unusable};

const PEM_START: &str = "-----BEGIN X509 CRL";
const PEM_END: &str = "-----END X509 CRL";

/// The first byte of a list in DER, and the range of the second: its length needs one to four more bytes.
const DER_SEQUENCE: u8 = 0x30;
const DER_LONG_LENGTH: std::ops::RangeInclusive<u8> = 0x81..=0x84;

/// A list that is skipped would let its certificates in, so any doubt is an error.
#[derive(Debug, Error)]
enum Problem {
    #[error("it contains no revocation list")]
    Empty,
    #[error("one of its revocation lists is damaged or cut off; create the file again")]
    Damaged,
    #[error("it has lists in both DER and PEM; convert them to one form with `openssl crl`")]
    Mixed,
}

/// Returns the serial numbers in all lists of a file in PEM or DER.
pub(super) fn revoked(path: &Path) -> Result<Vec<Vec<u8>>, TlsError> {
    let bytes = read_bytes(path).map_err(|error| unusable(path, &error))?;
    of_file(&bytes).map_err(|problem| unusable(path, &problem))
}

fn of_file(bytes: &[u8]) -> Result<Vec<Vec<u8>>, Problem> {
    let text = decode(bytes);
    let count = text.matches(PEM_START).count();
    if count == 0 {
        return if bytes.first() == Some(&DER_SEQUENCE) { of_der(bytes) } else { Err(Problem::Empty) };
    }
    // No text in UTF-8 has these two bytes in a row.
    if bytes.windows(2).any(|pair| pair[0] == DER_SEQUENCE && DER_LONG_LENGTH.contains(&pair[1])) {
        return Err(Problem::Mixed);
    }
    if text.matches(PEM_END).count() != count {
        return Err(Problem::Damaged);
    }
    let mut serials = Vec::new();
    // The parser alone would skip a list that does not begin on a line of its own.
    for (start, _) in text.match_indices(PEM_START) {
        let length = text[start..].find(PEM_END).ok_or(Problem::Damaged)?;
        let section =
            format!("{}{PEM_END}-----\n", text[start..start + length].trim_end_matches([' ', '\t']));
        let der = CertificateRevocationListDer::from_pem_slice(section.as_bytes());
        serials.extend(of_der(&der.map_err(|_| Problem::Damaged)?)?);
    }
    Ok(serials)
}

/// Reads lists that follow each other.
fn of_der(mut der: &[u8]) -> Result<Vec<Vec<u8>>, Problem> {
    let mut serials = Vec::new();
    loop {
        let (rest, list) = parse_x509_crl(der).map_err(|_| Problem::Damaged)?;
        serials.extend(list.iter_revoked_certificates().map(|entry| entry.raw_serial().to_vec()));
        der = rest.trim_ascii_start();
        if der.is_empty() {
            return Ok(serials);
        }
    }
}
