//! Names the cause and the remedy when a port or its client refuses a certificate. Go, and so etcd, accepts some that
//! rustls cannot check.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, OtherError, PeerIncompatible};

/// The keys that ring supports.
pub(super) const KEYS: &str = "RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384 (not P-521), or Ed25519";

const REISSUE: &str = "issue a new one with `openssl x509 -req -in CSR -CA ca.crt -CAkey ca.key -extfile FILE \
                       -out CRT`, where FILE has `basicConstraints=CA:FALSE`, and for a server `subjectAltName=...`";

/// Describes the error of a handshake. `authority` is the setting or option with the trusted certificates.
pub(crate) fn explain_handshake(error: &io::Error, authority: &str) -> String {
    let Some(inner) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return error.to_string();
    };
    match inner {
        Error::InvalidCertificate(problem) => {
            format!("the certificate of the other side {}", certificate(problem, authority))
        }
        Error::NoCertificatesPresented => {
            format!("the client has sent no certificate; it needs one from {authority}, with a key of {KEYS}")
        }
        Error::InvalidMessage(_) => {
            "the other side does not use TLS; both sides need https, or both http".to_owned()
        }
        Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon)
        | Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            format!("{inner}; both sides need TLS 1.2 or 1.3, and keys of {KEYS}")
        }
        Error::AlertReceived(_) => {
            format!(
                "{inner}; check that the other side trusts the authority of our certificate, and the names in it"
            )
        }
        _ => inner.to_string(),
    }
}

pub(super) fn certificate(problem: &CertificateError, authority: &str) -> String {
    match problem {
        CertificateError::Other(OtherError(other)) => match other.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => format!("has X.509 version 1, not 3; {REISSUE}"),
            Some(webpki::Error::CaUsedAsEndEntity) => {
                format!(
                    "has CA:TRUE, as self-signed ones often do, so it can only be an authority; {REISSUE}"
                )
            }
            _ => format!("is not valid: {other}; {REISSUE}"),
        },
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "or its authority has an unsupported key or signature; use {KEYS}, and sign with SHA-256 or SHA-384"
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("is from an unknown authority; add the certificate of that authority to {authority}")
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("is for another host ({problem}); use a host from its subjectAltName")
        }
        _ => format!("is not valid: {problem}; check the clocks, or issue a new one"),
    }
}
