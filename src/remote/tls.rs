//! Mutual TLS 1.3 with raw public keys (RFC 7250).
//!
//! Each bridge has a key pair of its own, and publishes the public key in the store. The handshake only proves that the
//! other side has the private key for the public key that it presents. The callers of this module compare that key with
//! the published one before they send or accept a message.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
};
use tokio::io::join;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::wire::Io;
use crate::net::transport::Stream;

/// Names the protocol and its version in the handshake (ALPN).
const PROTOCOL: &[u8] = b"quorate-remote/2";

/// What precedes the 32 bytes of an Ed25519 private key in PKCS #8 (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// The key pair of a bridge.
pub struct Identity {
    /// A SubjectPublicKeyInfo in DER.
    pub public_key: Bytes,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl Identity {
    pub fn new(secret: [u8; 32]) -> Identity {
        let private_key = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], &secret].concat());
        let signer = ring::sign::any_eddsa_type(&private_key).expect("any 32 bytes are a private key");
        let public_key = signer.public_key().expect("an Ed25519 key has a public key").to_vec();
        let key = Arc::new(CertifiedKey::new(vec![public_key.clone().into()], signer));
        let provider = crate::net::tls::crypto();
        let verifier = Arc::new(AnyKey(provider.signature_verification_algorithms));

        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key.clone())));
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        client.enable_sni = false;
        client.resumption = Resumption::disabled();

        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        server.send_tls13_tickets = 0;

        Identity {
            public_key: public_key.into(),
            connector: Arc::new(client).into(),
            acceptor: Arc::new(server).into(),
        }
    }

    /// Runs the handshake of a caller. Fails unless the other side has the expected key.
    pub async fn connect(&self, stream: Stream, expected: &[u8]) -> io::Result<Box<dyn Io>> {
        let unused_name = ServerName::try_from("provider").expect("a valid DNS name");
        let tls = self.connector.connect(unused_name, join(stream.reader, stream.writer)).await?;
        if key_of(tls.get_ref().1)? != expected {
            return Err(io::Error::other("another process listens at this address"));
        }
        Ok(Box::new(tls))
    }

    /// Runs the handshake of a provider. Also returns the public key of the caller.
    pub async fn accept(&self, stream: Stream) -> io::Result<(Box<dyn Io>, Bytes)> {
        let tls = self.acceptor.accept(join(stream.reader, stream.writer)).await?;
        let key = key_of(tls.get_ref().1)?;
        Ok((Box::new(tls), key))
    }
}

fn key_of(connection: &CommonState) -> io::Result<Bytes> {
    let key = connection.peer_certificates().and_then(<[_]>::first);
    key.map(|key| Bytes::copy_from_slice(key)).ok_or_else(|| io::Error::other("the other side has no key"))
}

/// Accepts any public key, and checks that it has signed the handshake.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

type Verified<T> = Result<T, rustls::Error>;

impl AnyKey {
    fn verify(
        &self,
        text: &[u8],
        key: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        verify_tls13_signature_with_raw_key(text, &SubjectPublicKeyInfoDer::from(key), signed, &self.0)
    }
}

/// The methods that rustls's two traits have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Verified<HandshakeSignatureValid> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            text: &[u8],
            key: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Verified<HandshakeSignatureValid> {
            self.verify(text, key, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Verified<ServerCertVerified> {
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Verified<ClientCertVerified> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
