//! Revocation lists (CRL, RFC 5280 §5) from files, for the certificates of TLS peers and of providers that
//! sign callers. A list is read again when its file changes.
//!
//! Lists cover the certificates of their own issuer. An indirect list, such as that of the American
//! SHAKEN authority (ATIS-1000080), covers those of other issuers, too.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail};
use arc_swap::ArcSwap;
use hashbrown::HashSet;
use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor, UnixTime};
use sbc_base::alarm::{Alarm, AlarmKind, distinct};
use webpki::{
    CertRevocationList, EndEntityCert, ExpirationPolicy, KeyUsage, OwnedCertRevocationList,
    RevocationOptionsBuilder, UnknownStatusPolicy,
};
use x509_parser::asn1_rs;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{
    CertificateRevocationList, FromDer as _, RevokedCertificate, X509Certificate,
};

/// The interval at which changed files are looked for.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The revocation lists to use, and the strictness of the check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Files in PEM or DER. Without any, nothing is checked.
    pub files: Vec<PathBuf>,
    /// Refuses certificates whose issuer has no list that is up to date.
    pub strict: bool,
}

/// The lists of one policy.
pub struct Lists {
    policy: Policy,
    /// The authorities that may sign lists that webpki does not read.
    authorities: Vec<CertificateDer<'static>>,
    read: ArcSwap<Read>,
    problem: Mutex<Option<Alarm>>,
}

impl std::fmt::Debug for Lists {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lists").field("policy", &self.policy).finish_non_exhaustive()
    }
}

/// Modification time and size of each file.
type Versions = Vec<Option<(SystemTime, u64)>>;

/// Issuer and serial number of a revoked certificate, as the raw bytes in the certificate.
type Revoked = (Box<[u8]>, Box<[u8]>);

/// The content of the files.
#[derive(Default)]
struct Read {
    versions: Versions,
    /// The CRLs that webpki reads. The newest is first, because only the first CRL of an issuer is
    /// used.
    direct: Vec<CertRevocationList<'static>>,
    /// Issuer and serial number of each certificate on a list that webpki does not read: an indirect one,
    /// or one without extensions, as `openssl ca` writes it by default.
    others: HashSet<Revoked>,
    has_others: bool,
    has_indirect: bool,
    /// Issuer and expiry of each CRL, in Unix seconds; the newest first.
    ends: Vec<(String, i64)>,
}

/// All lists of the process, for [`watch`] and [`alarms`].
static ALL: Mutex<Vec<Weak<Lists>>> = Mutex::new(Vec::new());

fn all() -> MutexGuard<'static, Vec<Weak<Lists>>> {
    ALL.lock()
}

impl Lists {
    /// Reads the files of a policy; `None` if it has none.
    ///
    /// # Errors
    /// The first file that cannot be used, and why.
    pub fn open(
        policy: &Policy,
        authorities: &[CertificateDer<'static>],
    ) -> Result<Option<Arc<Lists>>, (PathBuf, anyhow::Error)> {
        if policy.files.is_empty() {
            return Ok(None);
        }
        let read = ArcSwap::from_pointee(read(&policy.files, authorities)?);
        let (policy, authorities) = (policy.clone(), authorities.to_vec());
        let lists = Arc::new(Lists { policy, authorities, read, problem: Mutex::default() });
        let mut all = all();
        all.retain(|known| known.strong_count() > 0);
        all.push(Arc::downgrade(&lists));
        Ok(Some(lists))
    }

    /// Verifies a chain together with its revocation.
    ///
    /// # Errors
    /// The chain is not valid, one of its certificates is revoked, or, if the policy is strict, this is not
    /// known.
    pub fn verify(
        &self,
        chain: (&CertificateDer<'_>, &[CertificateDer<'_>]),
        roots: &[TrustAnchor<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), webpki::Error> {
        let ((first, rest), read) = (chain, self.read.load());
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if read.has_others {
            let mut all = [first].into_iter().chain(rest);
            if all.clone().any(|one| read.names(one)) {
                return Err(webpki::Error::CertRevoked);
            }
            if self.policy.strict && !all.all(|one| read.covers(one, now_s)) {
                return Err(webpki::Error::UnknownRevocationStatus);
            }
        }
        let direct: Vec<&CertRevocationList<'_>> = read.direct.iter().collect();
        let (unknown, expired) = match self.policy.strict && !read.has_others {
            true => (UnknownStatusPolicy::Deny, ExpirationPolicy::Enforce),
            false => (UnknownStatusPolicy::Allow, ExpirationPolicy::Ignore),
        };
        let options = RevocationOptionsBuilder::new(&direct).ok().map(|options| {
            options.with_status_policy(unknown).with_expiration_policy(expired).build()
        });
        let certificate = EndEntityCert::try_from(first)?;
        let check = |options| {
            let algorithms = webpki::ALL_VERIFICATION_ALGS;
            certificate
                .verify_for_usage(algorithms, roots, rest, now, usage, options, None)
                .map(drop)
        };
        match check(options) {
            // The list belongs to another authority of the same name, or to an earlier key.
            Err(webpki::Error::InvalidCrlSignatureForPublicKey) if !self.policy.strict => {
                check(None)
            }
            result => result,
        }
    }

    /// Reads the files again if one has changed.
    pub fn refresh(&self) {
        let versions = versions(&self.policy.files);
        // A file that is being replaced may be missing for a moment; the old list stays.
        if versions == self.read.load().versions {
            return;
        }
        let problem = match read(&self.policy.files, &self.authorities) {
            Ok(read) => {
                tracing::info!(lists = read.ends.len(), "revocation lists loaded");
                self.read.store(Arc::new(read));
                None
            }
            Err((path, error)) => {
                let path = path.display();
                Some(Alarm::new(
                    AlarmKind::Revocation,
                    format!("revocation list {path}"),
                    format!("{error:#}; the previous one stays active"),
                ))
            }
        };
        let mut known = self.problem.lock();
        if let Some(problem) = problem.as_ref().filter(|_| *known != problem) {
            tracing::error!("{}", problem.text);
        }
        *known = problem;
    }

    fn alarms(&self, now_s: i64) -> Vec<Alarm> {
        let problem = self.problem.lock().clone();
        let read = self.read.load();
        let effect = match self.policy.strict {
            true => "its certificates are refused",
            false => "later revocations are not known",
        };
        let expired = read.expired(now_s);
        let expired = expired.map(|by| {
            Alarm::new(
                AlarmKind::Revocation,
                format!("revocation list of {by}"),
                format!("expired, {effect}"),
            )
        });
        problem.into_iter().chain(expired).collect()
    }
}

impl Read {
    /// The issuers whose newest CRL has expired.
    fn expired(&self, now_s: i64) -> impl Iterator<Item = &str> {
        let mut seen = HashSet::new();
        let newest = self.ends.iter().filter(move |&entry| seen.insert(entry.0.as_str()));
        newest.filter(move |(_, end)| *end < now_s).map(|(issuer, _)| issuer.as_str())
    }

    /// Whether a certificate is revoked by one of the CRLs that webpki does not read.
    fn names(&self, certificate: &CertificateDer<'_>) -> bool {
        X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
            let key = (parsed.issuer().as_raw().into(), parsed.raw_serial().into());
            self.others.contains(&key)
        })
    }

    /// Whether an unexpired CRL covers a certificate. Roots need none.
    fn covers(&self, certificate: &CertificateDer<'_>, now_s: i64) -> bool {
        X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
            let issuer = parsed.issuer().to_string();
            let is_for = |by: &String| self.has_indirect || *by == issuer;
            parsed.issuer().as_raw() == parsed.subject().as_raw()
                || self.ends.iter().any(|(by, end)| *end >= now_s && is_for(by))
        })
    }
}

/// Problems that an operator should know about.
pub fn alarms() -> Vec<Alarm> {
    let now_s = i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX);
    let lists: Vec<_> = all().iter().filter_map(Weak::upgrade).collect();
    distinct(lists.iter().flat_map(|lists| lists.alarms(now_s)))
}

/// Keeps all lists up to date until the process ends.
pub async fn watch() {
    let mut tick = tokio::time::interval(LOOK_EVERY);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let lists: Vec<_> = all().iter().filter_map(Weak::upgrade).collect();
        let refresh = move || lists.iter().for_each(|lists| lists.refresh());
        if let Err(error) = tokio::task::spawn_blocking(refresh).await {
            tracing::error!("revocation lists: {error}");
        }
    }
}

fn versions(files: &[PathBuf]) -> Versions {
    let version = |path: &PathBuf| {
        let data = std::fs::metadata(path).ok()?;
        Some((data.modified().ok()?, data.len()))
    };
    files.iter().map(version).collect()
}

/// Reads all files.
fn read(
    files: &[PathBuf],
    authorities: &[CertificateDer<'static>],
) -> Result<Read, (PathBuf, anyhow::Error)> {
    let mut read = Read { versions: versions(files), ..Read::default() };
    let mut direct = Vec::new();
    for path in files {
        let of_file = |error| (path.clone(), error);
        for list in lists_in(path).map_err(of_file)? {
            add(&mut read, &mut direct, &list, authorities).map_err(of_file)?;
        }
    }
    direct.sort_by_key(|(begin, _)| std::cmp::Reverse(*begin));
    read.direct = direct.into_iter().map(|(_, list)| list).collect();
    read.ends.sort_by_key(|(_, end)| std::cmp::Reverse(*end));
    Ok(read)
}

fn lists_in(path: &Path) -> anyhow::Result<Vec<CertificateRevocationListDer<'static>>> {
    let content = std::fs::read(path)?;
    let mut lists = CertificateRevocationListDer::pem_slice_iter(&content)
        .collect::<Result<Vec<_>, _>>()
        .unwrap_or_default();
    if lists.is_empty() && content.starts_with(&[0x30]) {
        lists.push(content.into());
    }
    if lists.is_empty() { bail!("no revocation list in it") } else { Ok(lists) }
}

/// Adds one list.
fn add(
    read: &mut Read,
    direct: &mut Vec<(i64, CertRevocationList<'static>)>,
    list: &[u8],
    authorities: &[CertificateDer<'static>],
) -> anyhow::Result<()> {
    let (_, parsed) = CertificateRevocationList::from_der(list).context("not a revocation list")?;
    let end = parsed.next_update().map_or(i64::MAX, |end| end.timestamp());
    read.ends.push((parsed.issuer().to_string(), end));
    let is_indirect = parsed.extensions().iter().any(|extension| {
        matches!(extension.parsed_extension(),
            ParsedExtension::IssuingDistributionPoint(point) if point.indirect_crl)
    });
    if !is_indirect && let Ok(list) = OwnedCertRevocationList::from_der(list) {
        direct.push((parsed.last_update().timestamp(), list.into()));
        return Ok(());
    }
    let (message, signature) = (parsed.tbs_cert_list.as_ref(), &parsed.signature_value.data);
    let has_signed = |authority: &CertificateDer<'_>| {
        EndEntityCert::try_from(authority).is_ok_and(|authority| {
            let mut algorithms = webpki::ALL_VERIFICATION_ALGS.iter();
            algorithms.any(|one| authority.verify_signature(*one, message, signature).is_ok())
        })
    };
    if !authorities.iter().any(has_signed) {
        bail!(
            "its signer {} is not among the authorities, as it must be for a delta list, an \
             indirect list, or one without extensions",
            parsed.issuer()
        );
    }
    // An entry without an issuer has that of the entry before it (RFC 5280 §5.3.3).
    let mut issuer: Box<[u8]> = parsed.issuer().as_raw().into();
    for revoked in parsed.iter_revoked_certificates() {
        issuer = issuer_of(revoked).unwrap_or(issuer);
        read.others.insert((issuer.clone(), revoked.raw_serial().into()));
    }
    (read.has_others, read.has_indirect) = (true, read.has_indirect || is_indirect);
    Ok(())
}

/// The issuer that an entry of an indirect list names.
fn issuer_of(revoked: &RevokedCertificate<'_>) -> Option<Box<[u8]>> {
    const CERTIFICATE_ISSUER: &str = "2.5.29.29";
    let mut extensions = revoked.extensions().iter();
    let named = extensions.find(|extension| extension.oid.to_id_string() == CERTIFICATE_ISSUER)?;
    let (_, names) = asn1_rs::Sequence::from_der(named.value).ok()?;
    match GeneralName::from_der(&names.content).ok()?.1 {
        GeneralName::DirectoryName(name) => Some(name.as_raw().into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
