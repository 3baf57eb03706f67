//! Connects with TLS if the environment variable `ETCD_CA` names the certificate of an authority.

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::load;

pub trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

/// `protocol` is the name for ALPN.
pub async fn connect(endpoint: &str, protocol: &str) -> anyhow::Result<Box<dyn Socket>> {
    let tcp = load::connect(endpoint).await?;
    let Some(authority) = std::env::var_os("ETCD_CA") else { return Ok(Box::new(tcp)) };
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority)?)?;
    #[allow(deprecated, reason = "the program uses ring, too")]
    let provider = tokio_rustls::rustls::crypto::ring::default_provider();
    let mut config = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.into()];
    let name = tcp.peer_addr()?.ip().into();
    Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, tcp).await?))
}
