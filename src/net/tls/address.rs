//! Compares the address that a connection comes from with the hosts in its certificate.

use std::io;
use std::net::{IpAddr, SocketAddr};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use crate::net::transport::{look_up, resolve};

/// The longest name of a host, with its final zero (`NI_MAXHOST`).
#[cfg(unix)]
const MAX_NAME_BYTES: usize = 1025;

/// Fails if the certificate lists hosts, and `remote` is none of them. `own` is the one with which this node dials.
pub(super) async fn check(
    certificate: &CertificateDer<'_>,
    remote: &str,
    own: &CertificateDer<'_>,
) -> io::Result<()> {
    let address = remote.parse::<SocketAddr>().map_err(io::Error::other)?.ip().to_canonical();
    // A node that listens on all interfaces connects to itself over loopback.
    if address.is_loopback() && certificate == own {
        return Ok(());
    }
    let (addresses, names) = hosts(certificate)?;
    let has_hosts = !addresses.is_empty() || !names.is_empty();
    if !has_hosts || addresses.contains(&address) || has_name(address, &names).await {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the certificate of the caller is not valid for its address {address}; add that to its subjectAltName, or \
         start the members with --peer-skip-client-san-verification"
    )))
}

/// Returns the addresses and the names that a certificate lists, the names in lower case.
pub(super) fn hosts(certificate: &CertificateDer<'_>) -> io::Result<(Vec<IpAddr>, Vec<String>)> {
    let (_, parsed) = parse_x509_certificate(certificate).map_err(io::Error::other)?;
    let extension = parsed.subject_alternative_name().map_err(io::Error::other)?;
    let mut addresses = Vec::new();
    let mut names = Vec::new();
    for host in extension.iter().flat_map(|extension| &extension.value.general_names) {
        match *host {
            GeneralName::DNSName(name) => names.push(name.to_ascii_lowercase()),
            GeneralName::IPAddress(bytes) => {
                addresses.extend(<[u8; 4]>::try_from(bytes).map(IpAddr::from));
                addresses.extend(<[u8; 16]>::try_from(bytes).map(|bytes| IpAddr::from(bytes).to_canonical()));
            }
            _ => {}
        }
    }
    Ok((addresses, names))
}

/// Returns the hosts of a certificate that its successor lacks.
pub(super) fn lost_hosts(old: &CertificateDer<'_>, new: &CertificateDer<'_>) -> Vec<String> {
    let [mut old, new] = [hosts(old), hosts(new)].map(|found| {
        let (addresses, names) = found.unwrap_or_default();
        Vec::from_iter(addresses.iter().map(IpAddr::to_string).chain(names))
    });
    old.retain(|host| !new.contains(host));
    old
}

/// Returns whether one of the names resolves to the address, or the address to one of the names or wildcards.
async fn has_name(address: IpAddr, names: &[String]) -> bool {
    let mut lookups: FuturesUnordered<_> = names
        .iter()
        .filter(|name| !name.starts_with('*'))
        .map(|name| async move { resolve(&format!("{name}:0")).await })
        .collect();
    while let Some(found) = lookups.next().await {
        if found.is_ok_and(|found| found.iter().any(|found| found.ip().to_canonical() == address)) {
            return true;
        }
    }
    let Ok(Some(found)) = look_up(move || name_of(address)).await else { return false };
    names.iter().any(|name| *name == found || name.starts_with("*.") && found.ends_with(&name[1..]))
}

/// Only nodes check the addresses of their peers, and nodes need Unix.
#[cfg(not(unix))]
fn name_of(_: IpAddr) -> Option<String> {
    None
}

/// Looks up the name of an address. This blocks.
#[cfg(unix)]
fn name_of(address: IpAddr) -> Option<String> {
    let address = socket2::SockAddr::from(SocketAddr::new(address, 0));
    let mut name = [0u8; MAX_NAME_BYTES];
    // SAFETY: both pointers are valid for the lengths beside them, and the buffer for the service may be null.
    let code = unsafe {
        libc::getnameinfo(
            address.as_ptr().cast(),
            address.len(),
            name.as_mut_ptr().cast(),
            MAX_NAME_BYTES as libc::socklen_t,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    if code != 0 {
        return None;
    }
    let name = std::ffi::CStr::from_bytes_until_nul(&name).ok()?.to_str().ok()?;
    Some(name.trim_end_matches('.').to_ascii_lowercase())
}
