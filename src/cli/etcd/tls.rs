//! The flags for TLS, and the certificates of `--auto-tls` and `--peer-auto-tls`.

use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rcgen::{CertificateParams, KeyPair};

use super::given::Given;
use super::urls::Url;
use super::yaml::CLIENT_NAMES;
use crate::cli::cert::{failed, valid_for, write};
use crate::cli::output::unwritable;
use crate::client::environment::SELF_SIGNED_FILES;
use crate::net::tls::{PeerFiles, TlsRules, cipher_suites};
use crate::node::exit::Failure;
use crate::node::security::is_loopback;
use crate::storage::private_file;

/// The names of the flags that differ by more than a prefix between clients and peers.
pub(super) struct Side {
    name: &'static str,
    prefix: &'static str,
    common_names: &'static str,
    hosts: &'static str,
}

pub(super) const CLIENTS: Side =
    Side { name: "client", prefix: "", common_names: CLIENT_NAMES, hosts: "client-cert-allowed-hostname" };
pub(super) const PEERS: Side = Side {
    name: "peer",
    prefix: "peer-",
    common_names: "peer-cert-allowed-cn",
    hosts: "peer-cert-allowed-hostname",
};

/// A certificate that the member creates at its first start.
pub(super) struct SelfSigned {
    dir: PathBuf,
    /// Where etcd would keep it.
    dir_of_etcd: PathBuf,
    hosts: Vec<String>,
    years: u64,
}

impl SelfSigned {
    pub(super) fn create(&self) -> Result<(), Failure> {
        self.create_files()?;
        self.copy_for_scripts().map_err(|error| unwritable(&self.dir_of_etcd, &error))
    }

    /// Bitnami's scripts pass etcd's files to etcdctl, which fails if they are missing.
    fn copy_for_scripts(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir_of_etcd)?;
        for (own, name) in SELF_SIGNED_FILES.into_iter().zip(["cert.pem", "key.pem"]) {
            let copy = self.dir_of_etcd.join(name);
            if !copy.exists() {
                private_file().create_new(true).open(copy)?.write_all(&fs::read(self.dir.join(own))?)?;
            }
        }
        Ok(())
    }

    fn create_files(&self) -> Result<(), Failure> {
        let [certificate, key_file] = SELF_SIGNED_FILES.map(|name| self.dir.join(name));
        if certificate.exists() {
            return Ok(());
        }
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.dir);
        created.map_err(|error| unwritable(&self.dir, &error))?;
        let key = KeyPair::generate().map_err(failed)?;
        let mut params = CertificateParams::new(self.hosts.clone()).map_err(failed)?;
        valid_for(&mut params, 365 * self.years);
        // The key goes first: if the certificate is missing, the next start creates both again.
        write(&key_file, &key.serialize_pem(), true)?;
        write(&certificate, &params.self_signed(&key).map_err(failed)?.pem(), false)
    }
}

/// Returns the versions and cipher suites, which are the same for clients and peers.
pub(super) fn protocols(given: &mut Given) -> Result<TlsRules, Failure> {
    const FLAG: &str = "cipher-suites";
    let refuses_tls12 = given.choice("tls-min-version", &["TLS1.2", "TLS1.3"])? == "TLS1.3";
    let refuses_tls13 = given.choice("tls-max-version", &["TLS1.3", "TLS1.2"])? == "TLS1.2";
    if refuses_tls12 && refuses_tls13 {
        return Err(given.invalid("tls-max-version", "it is below the minimum version"));
    }
    let supported = cipher_suites();
    let mut wanted = given.list(FLAG);
    for name in &mut wanted {
        // Go has two names for these.
        if name.ends_with("_POLY1305") {
            name.push_str("_SHA256");
        }
        let is_old = name.starts_with("TLS_RSA_WITH_") || name.contains("_CBC_SHA") || name.contains("_RC4_");
        let is_of_tls13 = name.starts_with("TLS_AES_") || name.starts_with("TLS_CHACHA20_");
        if !supported.contains(name) && !is_old && !is_of_tls13 {
            return Err(given.invalid(FLAG, format!("{name:?} is unknown; use {}", supported.join(", "))));
        }
    }
    if !wanted.is_empty() && !refuses_tls12 && !wanted.iter().any(|name| supported.contains(name)) {
        let problem = format!("none of them is supported for TLS 1.2; add one of {}", supported.join(", "));
        if refuses_tls13 {
            return Err(given.invalid(FLAG, problem));
        }
        let warning = format!("only TLS 1.3 is served: {}", given.invalid(FLAG, problem));
        given.warnings.push(warning);
    }
    Ok(TlsRules { refuses_tls12, refuses_tls13, cipher_suites: wanted, ..TlsRules::default() })
}

/// Reads the flags for the files of each side.
pub(super) struct Files<'a> {
    pub(super) given: &'a mut Given,
    /// See [`protocols`].
    pub(super) protocols: TlsRules,
    pub(super) data_dir: &'a Path,
    /// The certificates that must be created.
    pub(super) self_signed: Vec<SelfSigned>,
}

impl Side {
    fn flag(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns a certificate and its key, if they are set.
    fn pair(&self, given: &Given, kind: &str) -> Result<Option<(PathBuf, PathBuf)>, Failure> {
        let certificate = self.flag(&format!("{kind}cert-file"));
        let key = self.flag(&format!("{kind}key-file"));
        match (given.text(&certificate), given.text(&key)) {
            (Some(certificate), Some(key)) => Ok(Some((certificate.into(), key.into()))),
            (Some(_), None) => Err(given.invalid(&certificate, format!("it also needs --{key}"))),
            (None, Some(_)) => Err(given.invalid(&key, format!("it also needs --{certificate}"))),
            (None, None) => Ok(None),
        }
    }
}

impl Files<'_> {
    /// Returns the files for `urls`; `None` if none of these has TLS.
    pub(super) fn for_serving(&mut self, side: &Side, urls: &[Url]) -> Result<Option<PeerFiles>, Failure> {
        let given = &mut *self.given;
        let needs_certificates = side.flag("client-cert-auth");
        if given.is_on(&needs_certificates)?
            && let Some(url) = urls.iter().find(|url| !url.has_tls && !is_loopback(&url.address()))
        {
            let origin = given.origin(&needs_certificates);
            given.warnings.push(format!("{origin} does not apply to {url}, which has no TLS"));
        }
        let Some(url) = urls.iter().find(|url| url.has_tls) else { return Ok(None) };
        self.read(side, url, urls).map(Some)
    }

    /// Returns the files with which a member without TLS at its own `urls` dials the members that have it. The flags
    /// for them may be left over, so a problem is only a warning.
    pub(super) fn for_dialling(&mut self, urls: &[Url]) -> Option<PeerFiles> {
        if self.given.text("peer-cert-file").is_none() && self.given.is_on("peer-auto-tls").ok() != Some(true)
        {
            return None;
        }
        match self.read(&PEERS, &urls[0], urls) {
            Ok(files) => Some(files),
            Err(failure) => {
                let warning = format!("this member cannot connect to peer URLs with https: {failure}");
                self.given.warnings.push(warning);
                None
            }
        }
    }

    /// `url` is one of `urls` that needs the files.
    fn read(&mut self, side: &Side, url: &Url, urls: &[Url]) -> Result<PeerFiles, Failure> {
        let given = &*self.given;
        let needs_certificates = side.flag("client-cert-auth");
        let authority_flag = side.flag("trusted-ca-file");
        let is_for_peers = !side.prefix.is_empty();
        let pair = side.pair(given, "")?;
        if pair.is_none() && !given.is_on(&side.flag("auto-tls"))? {
            let [certificate, key, auto] = ["cert-file", "key-file", "auto-tls"].map(|name| side.flag(name));
            return Err(Failure::usage(format!("{url} needs --{certificate} and --{key}, or --{auto}")));
        }
        let revocations = format!("{}-crl-file", side.name);
        let authority = given.text(&authority_flag).map(PathBuf::from);
        let demands =
            [side.common_names, side.hosts, &revocations].into_iter().find(|flag| given.text(flag).is_some());
        let demands = demands.or(given.is_on(&needs_certificates)?.then_some(&needs_certificates));
        let Some((certificate, key)) = pair else {
            if let Some(flag) = authority.is_some().then_some(&*authority_flag).or(demands) {
                // etcd drops them silently, and so admits everybody.
                let problem =
                    format!("--{} verifies no certificates; remove one of the two", side.flag("auto-tls"));
                return Err(given.invalid(flag, problem));
            }
            return self.automatic(side, urls);
        };
        if let (None, Some(flag)) = (&authority, demands.or(is_for_peers.then_some("peer-cert-file"))) {
            let problem = format!(
                "it also needs --{authority_flag}; to trust the authorities of the system, name their file, such as \
                 /etc/ssl/certs/ca-certificates.crt"
            );
            return Err(given.invalid(flag, problem));
        }
        let rules = TlsRules {
            common_names: given.allowed(side.common_names)?,
            hosts: given.allowed(side.hosts)?,
            revocation_list: given.text(&revocations).map(PathBuf::from),
            ..self.protocols.clone()
        };
        let client = if is_for_peers { side.pair(given, "client-")? } else { None };
        let checks_addresses = is_for_peers && !given.is_on("peer-skip-client-san-verification")?;
        Ok(PeerFiles { certificate, key, client, authority, rules, checks_addresses })
    }

    fn automatic(&mut self, side: &Side, urls: &[Url]) -> Result<PeerFiles, Failure> {
        const VALIDITY: &str = "self-signed-cert-validity";
        let Files { given, protocols, data_dir, self_signed } = self;
        // etcd's own files in `fixtures` have keys of P-521, which ring lacks.
        let dir = data_dir.join("quorate-tls").join(side.name);
        let [certificate, key] = SELF_SIGNED_FILES.map(|name| dir.join(name));
        let hosts = urls.iter().filter_map(Url::host).chain(["localhost"]).map(str::to_owned).collect();
        let years = given.number(VALIDITY)?.unwrap_or(1).clamp(1, 1000).unsigned_abs();
        let dir_of_etcd = data_dir.join("fixtures").join(side.name);
        self_signed.push(SelfSigned { dir, dir_of_etcd, hosts, years });
        Ok(PeerFiles { certificate, key, rules: protocols.clone(), ..PeerFiles::default() })
    }
}
