//! Dials a member at its peer URLs: at each of them, and with TLS or without, as the list of members says. So the
//! members of a cluster can change their scheme one at a time.

use std::io;
use std::sync::Arc;

use super::server::router::Router;
use super::transport::{Acceptor, BoxFuture, Stream, Transport, first_to_connect};
use crate::logic::cluster::{Profile, address_of};

/// A second transport, for dialling members whose scheme differs from that of this member.
pub(crate) enum OtherScheme {
    /// All members are dialled with this member's own scheme.
    None,
    Plain(Arc<dyn Transport>),
    Tls(Arc<dyn Transport>),
}

pub(crate) struct PeerUrls {
    /// The transport with which the member listens.
    pub(crate) own: Arc<dyn Transport>,
    pub(crate) other: OtherScheme,
    pub(crate) router: Arc<Router>,
    /// The other members according to the flags. They stand in for the catalog until this member has one.
    pub(crate) from_flags: Vec<Profile>,
}

fn has_tls(url: &str) -> bool {
    url.starts_with("https:")
}

impl PeerUrls {
    /// Returns the URLs of the other member that has this address.
    fn urls_at(&self, address: &str) -> Option<Vec<String>> {
        let catalog = self.router.catalog();
        let begin_there = |urls: &[String]| {
            urls.first().and_then(|url| address_of(url)).is_some_and(|first| first == address)
        };
        let is_at = |profile: &&Profile| begin_there(&profile.peer_urls);
        if self.router.map().is_none() || catalog.is_awaited {
            return self.from_flags.iter().find(is_at).map(|profile| profile.peer_urls.clone());
        }
        let Some(profile) = catalog.profiles.iter().find(is_at) else {
            // A recovered node looks for the nodes that it has left out.
            return catalog.removed_peer_urls.iter().find(|urls| begin_there(urls)).cloned();
        };
        (profile.node != Some(self.router.me().node)).then(|| profile.peer_urls.clone())
    }

    /// Whether the list has an `https` URL for this member. If not, although the member uses TLS, the list is outdated:
    /// TLS was turned on by changing only the flags. Its `http` URLs must then not cause a connection without TLS.
    fn is_listed_with_tls(&self) -> bool {
        let catalog = self.router.catalog();
        catalog.profile(self.router.me().node).is_some_and(|own| own.peer_urls.iter().any(|url| has_tls(url)))
    }

    /// Tries TLS first if both schemes are possible, because a member's URL and its listener change at different times.
    async fn dial_url(&self, url: &str) -> io::Result<Stream> {
        let address = address_of(url).ok_or(io::ErrorKind::InvalidInput)?;
        let (tls, plain) = match &self.other {
            OtherScheme::Tls(tls) if has_tls(url) => (tls, &self.own),
            OtherScheme::Plain(plain) if !has_tls(url) && self.is_listed_with_tls() => (&self.own, plain),
            _ => return self.own.dial(&address).await,
        };
        match tls.dial(&address).await {
            Ok(stream) => Ok(stream),
            Err(_) => plain.dial(&address).await,
        }
    }
}

impl Transport for PeerUrls {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.dial_via(address, address)
    }

    fn dial_via<'a>(&'a self, address: &'a str, via: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let Some(urls) = self.urls_at(via) else { return self.own.dial_via(address, via) };
        Box::pin(async move {
            let attempts: Vec<_> = urls.iter().map(|url| self.dial_url(url)).collect();
            first_to_connect(attempts).await
        })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>> {
        self.own.bind(address)
    }

    fn certificate_expiry(&self) -> Option<u64> {
        self.own.certificate_expiry()
    }
}
