//! Certificates of the cluster. One CA is created with the cluster and kept in its replicated
//! settings. Each node has a certificate whose DNS name identifies the node. Tokens name the CA by
//! its hash. Private keys of nodes never leave them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PublicKeyData as _, SanType,
};
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::validity::{NODE_DAYS, Times, Validity};
use crate::clock;
use crate::state::Tables;
use crate::store::{Identity, write_whole};
use crate::types::NodeId;

/// Settings under which the CA is replicated.
pub(crate) const CA_CERTIFICATE: &str = "cluster/ca-certificate";
pub(crate) const CA_KEY: &str = "cluster/ca-key";
/// The secret from which the keys shared by all nodes are derived.
pub(crate) const SECRET: &str = "cluster/secret";

const SUFFIX: &str = ".sbc-cluster";
/// The name of a CA is this, and the id of its cluster.
const CA_PREFIX: &str = "sbc-cluster ";
/// File with key and certificate request of a node that has not joined yet.
const JOINING: &str = "joining.pem";
/// The members at the time of the node's admission, each as a line `ID ADDRESS`.
const FIRST_MEMBERS: &str = "first-members";
const CA_DAYS: i64 = 20 * 365;

/// A fault of certificates or keys.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PkiError {
    #[error("making a certificate: {0}")]
    Make(#[from] rcgen::Error),
    #[error("{0} is not readable as PEM")]
    Pem(&'static str),
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    Store(#[from] crate::store::StoreError),
    #[error("{0}: {1}")]
    Io(PathBuf, std::io::Error),
    #[error("the join token is malformed")]
    Token,
    #[error("this node does not hold the cluster's CA yet")]
    NoCa,
}

/// The cluster's CA with its private key.
pub(crate) struct Ca {
    pub(crate) certificate: String,
    key: String,
}

fn set_validity(params: &mut CertificateParams, validity: Validity) {
    let since_epoch = |seconds: i64| Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + since_epoch(validity.not_before_s);
    params.not_after = epoch + since_epoch(validity.not_after_s);
}

impl Ca {
    pub(crate) fn create(cluster_id: &[u8]) -> Result<Self, PkiError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, format!("{CA_PREFIX}{}", HEXLOWER.encode(cluster_id)));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_validity(&mut params, Validity::lasting(CA_DAYS, Times::now(0)));
        let certificate = params.self_signed(&key)?.pem();
        Ok(Ca { certificate, key: key.serialize_pem() })
    }

    pub(crate) fn from_tables(tables: &Tables) -> Result<Self, PkiError> {
        let text = |key| {
            let bytes = tables.reserved_setting(key)?;
            Some(std::str::from_utf8(bytes).ok()?.to_owned())
        };
        match (text(CA_CERTIFICATE), text(CA_KEY)) {
            (Some(certificate), Some(key)) => Ok(Ca { certificate, key }),
            _ => Err(PkiError::NoCa),
        }
    }

    pub(crate) fn settings(&self) -> [(&'static str, &[u8]); 2] {
        [(CA_CERTIFICATE, self.certificate.as_bytes()), (CA_KEY, self.key.as_bytes())]
    }

    /// Signs a CSR. Only its public key is used; the names that it requests are ignored.
    pub(crate) fn sign(&self, csr: &[u8], node: NodeId, times: Times) -> Result<String, PkiError> {
        self.sign_for(csr, node, Validity::lasting(NODE_DAYS, times))
    }

    pub(super) fn sign_for(
        &self,
        csr: &[u8],
        node: NodeId,
        validity: Validity,
    ) -> Result<String, PkiError> {
        let der = CertificateSigningRequestDer::from(csr);
        let mut request = CertificateSigningRequestParams::from_der(&der)?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name(node));
        params.subject_alt_names = vec![SanType::DnsName(name(node).try_into()?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, validity);
        request.params = params;
        let key = KeyPair::from_pem(&self.key)?;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, key)?;
        Ok(request.signed_by(&issuer)?.pem())
    }
}

/// The DNS name in a node's certificate.
pub(crate) fn name(node: NodeId) -> String {
    format!("n{node}{SUFFIX}")
}

/// The inverse of [`name`].
pub(super) fn node_named(name: &str) -> Option<NodeId> {
    let id = name.strip_prefix('n')?.strip_suffix(SUFFIX)?;
    id.parse().ok().map(NodeId)
}

/// The node that a certificate identifies. The certificate must be verified already.
pub(crate) fn node_of(certificate: &CertificateDer<'_>) -> Option<NodeId> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) => node_named(name),
        _ => None,
    })
}

/// A new key of this node, and the request to certify it.
pub(crate) struct Request {
    key: KeyPair,
    pub(crate) csr: Vec<u8>,
}

impl Request {
    pub(crate) fn new() -> Result<Self, PkiError> {
        Ok(Request::make()?.0)
    }

    /// Generates a key and a CSR. Also returns the CSR in PEM.
    fn make() -> Result<(Self, String), PkiError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let csr = CertificateParams::default().serialize_request(&key)?;
        let text = csr.pem()?;
        Ok((Request { key, csr: csr.der().to_vec() }, text))
    }
}

/// Identifies a node that asks to join: the hash of the key in its certificate request, which is
/// signed with that key.
pub(crate) fn joiner(csr: &[u8]) -> Result<[u8; 32], PkiError> {
    let request = CertificateSigningRequestParams::from_der(&csr.into())?;
    Ok(sha256(&request.public_key.subject_public_key_info()))
}

/// The node's certificate files, in `<dir>/pki`.
pub(crate) struct Files {
    dir: PathBuf,
}

impl Files {
    pub(crate) fn new(dir: &Path) -> Self {
        Files { dir: dir.join("pki") }
    }

    /// Saves the certificates. Key and certificate are in one file, so that they change together.
    pub(crate) fn save(
        &self,
        request: &Request,
        certificate: &str,
        ca: &str,
    ) -> Result<(), PkiError> {
        self.write("ca.pem", ca)?;
        self.write("node.pem", &format!("{}{certificate}", request.key.serialize_pem()))
    }

    pub(crate) fn save_first_members(&self, members: &[(NodeId, String)]) -> Result<(), PkiError> {
        let lines = members.iter().map(|(id, address)| format!("{} {address}\n", id.0));
        self.write(FIRST_MEMBERS, &lines.collect::<String>())
    }

    /// Empty for a founder, and for a node that an earlier release has admitted.
    pub(crate) fn first_members(&self) -> Vec<(NodeId, String)> {
        let text = self.read(FIRST_MEMBERS).unwrap_or_default();
        let member = |line: &str| {
            let (id, address) = line.split_once(' ')?;
            Some((NodeId(id.parse().ok()?), address.to_owned()))
        };
        String::from_utf8_lossy(&text).lines().filter_map(member).collect()
    }

    fn write(&self, name: &str, text: &str) -> Result<(), PkiError> {
        std::fs::create_dir_all(&self.dir).map_err(|e| PkiError::Io(self.dir.clone(), e))?;
        let fill = |file: &mut _| std::io::Write::write_all(file, text.as_bytes());
        Ok(write_whole(&self.dir, name, fill)?)
    }

    /// The key and CSR with which this node asks to join. They are created once and saved before
    /// their first use. If the join response is lost, the cluster recognises the node by this key,
    /// even after a restart.
    pub(crate) fn joining(&self) -> Result<Request, PkiError> {
        match self.read(JOINING) {
            Ok(kept) => {
                let bad = || PkiError::Pem(JOINING);
                let text = std::str::from_utf8(&kept).map_err(|_| bad())?;
                let key = KeyPair::from_pem(text).map_err(|_| bad())?;
                let csr = CertificateSigningRequestDer::from_pem_slice(&kept).map_err(|_| bad())?;
                Ok(Request { key, csr: csr.to_vec() })
            }
            Err(PkiError::Io(_, e)) if e.kind() == std::io::ErrorKind::NotFound => {
                let (request, text) = Request::make()?;
                self.write(JOINING, &format!("{}{text}", request.key.serialize_pem()))?;
                Ok(request)
            }
            Err(other) => Err(other),
        }
    }

    /// Deletes the key and request for joining, once the node's identity is on disk. The next time
    /// it joins it uses another key.
    pub(crate) fn joined(&self) -> Result<(), PkiError> {
        let path = self.dir.join(JOINING);
        match std::fs::remove_file(&path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(PkiError::Io(path, e)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, PkiError> {
        let path = self.dir.join(name);
        std::fs::read(&path).map_err(|e| PkiError::Io(path, e))
    }

    /// The cluster and the node that the node's certificate names; `None` if it cannot be read.
    pub(crate) fn identity(&self) -> Option<Identity> {
        let certificate = CertificateDer::from_pem_slice(&self.read("node.pem").ok()?).ok()?;
        let (_, parsed) = X509Certificate::from_der(&certificate).ok()?;
        let issuer = parsed.issuer().iter_common_name().next()?.as_str().ok()?;
        let cluster_id = HEXLOWER.decode(issuer.strip_prefix(CA_PREFIX)?.as_bytes()).ok()?;
        Some(Identity { cluster_id, node: node_of(&certificate)? })
    }

    pub(crate) fn load(&self, provider: &CryptoProvider) -> Result<Certificates, PkiError> {
        let ca = CertificateDer::from_pem_slice(&self.read("ca.pem")?)
            .map_err(|_| PkiError::Pem("ca.pem"))?;
        let node = self.read("node.pem")?;
        let certificate =
            CertificateDer::from_pem_slice(&node).map_err(|_| PkiError::Pem("node.pem"))?;
        let key = PrivateKeyDer::from_pem_slice(&node).map_err(|_| PkiError::Pem("node.pem"))?;
        let (_, parsed) =
            X509Certificate::from_der(&certificate).map_err(|_| PkiError::Pem("node.pem"))?;
        let validity = Validity {
            not_before_s: parsed.validity().not_before.timestamp(),
            not_after_s: parsed.validity().not_after.timestamp(),
        };
        drop(parsed);
        let key = provider.key_provider.load_private_key(key)?;
        // The CA's certificate is sent as well, as a joining node knows only its hash.
        let certified = CertifiedKey::new(vec![certificate, ca.clone()], key);
        Ok(Certificates { ca, certified: Arc::new(certified), validity })
    }
}

/// Certificates in use.
#[derive(Clone)]
pub(crate) struct Certificates {
    pub(crate) ca: CertificateDer<'static>,
    pub(crate) certified: Arc<CertifiedKey>,
    pub(super) validity: Validity,
}

/// A join token: a secret, and the hash by which the joining node recognises the cluster's CA.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) secret: [u8; 16],
    pub(crate) ca_hash: [u8; 32],
}

pub(crate) fn sha256(data: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, data);
    digest.as_ref().try_into().unwrap_or([0; 32])
}

const TOKEN_PREFIX: &str = "sbcj1.";

impl Token {
    pub(crate) fn new(ca: &CertificateDer<'_>) -> Self {
        Token { secret: clock::entropy(), ca_hash: sha256(ca) }
    }

    pub(crate) fn print(&self) -> String {
        format!(
            "{TOKEN_PREFIX}{}.{}",
            HEXLOWER.encode(&self.secret),
            HEXLOWER.encode(&self.ca_hash)
        )
    }

    pub(crate) fn parse(text: &str) -> Result<Self, PkiError> {
        let read = || {
            let (secret, ca_hash) = text.trim().strip_prefix(TOKEN_PREFIX)?.split_once('.')?;
            Some(Token {
                secret: HEXLOWER_PERMISSIVE.decode(secret.as_bytes()).ok()?.try_into().ok()?,
                ca_hash: HEXLOWER_PERMISSIVE.decode(ca_hash.as_bytes()).ok()?.try_into().ok()?,
            })
        };
        read().ok_or(PkiError::Token)
    }
}
