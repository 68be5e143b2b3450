//! Chains with lists from files that appear, change and expire.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, IsCa,
    KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};

use super::*;

/// An authority, and a certificate of it for each serial number.
struct Authority {
    dir: tempfile::TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        Authority { dir: tempfile::tempdir().unwrap(), issuer }
    }

    fn certificate(&self, serial: u64) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["a.example".to_owned()]).unwrap();
        params.serial_number = Some(SerialNumber::from(serial));
        let key = KeyPair::generate().unwrap();
        params.signed_by(&key, &self.issuer).unwrap().der().clone()
    }

    /// Writes a CRL that expires in `year`.
    fn revokes(&self, serials: &[u64], year: i32, file: &str) -> PathBuf {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(year - 1, 1, 1),
            next_update: date_time_ymd(year, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let path = self.dir.path().join(file);
        std::fs::write(&path, list.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
        path
    }

    fn check(&self, lists: &Lists, serial: u64) -> Result<(), webpki::Error> {
        let root = webpki::anchor_from_trusted_cert(self.issuer.der()).unwrap();
        let (certificate, now) = (self.certificate(serial), UnixTime::now());
        lists.verify((&certificate, &[]), &[root], now, KeyUsage::server_auth())
    }
}

fn open(files: &[PathBuf], strict: bool) -> Arc<Lists> {
    Lists::open(&Policy { files: files.to_vec(), strict }, &[]).unwrap().unwrap()
}

#[test]
fn a_revoked_certificate_is_refused_as_soon_as_the_file_says_so() {
    let authority = Authority::new();
    let file = authority.revokes(&[7], 2100, "a.crl");
    let lists = open(std::slice::from_ref(&file), false);
    assert_eq!(authority.check(&lists, 7), Err(webpki::Error::CertRevoked));
    assert_eq!(authority.check(&lists, 8), Ok(()));
    authority.revokes(&[7, 8, 9], 2100, "a.crl");
    lists.refresh();
    assert_eq!(authority.check(&lists, 8), Err(webpki::Error::CertRevoked));
    assert_eq!(lists.alarms(0), []);
    // A file that is lost or broken changes nothing, and is an alarm.
    for broken in [None, Some("-----BEGIN X509 CRL-----")] {
        match broken {
            None => std::fs::remove_file(&file).unwrap(),
            Some(text) => std::fs::write(&file, text).unwrap(),
        }
        lists.refresh();
        assert_eq!(authority.check(&lists, 8), Err(webpki::Error::CertRevoked));
        let alarms = lists.alarms(0);
        assert!(alarms[0].text.ends_with("; the previous one stays active"), "{alarms:?}");
    }
    authority.revokes(&[], 2100, "a.crl");
    lists.refresh();
    assert_eq!((authority.check(&lists, 8), lists.alarms(0).len()), (Ok(()), 0));
}

#[test]
fn an_expired_or_missing_list_refuses_only_if_that_is_wanted() {
    let (authority, other) = (Authority::new(), Authority::new());
    let expired = [authority.revokes(&[7], 2021, "old.crl")];
    for strict in [false, true] {
        let lists = open(&expired, strict);
        assert!(authority.check(&lists, 7).is_err());
        assert_eq!(authority.check(&lists, 8).is_err(), strict);
        let now_s = i64::try_from(UnixTime::now().as_secs()).unwrap();
        let alarms = lists.alarms(now_s);
        assert!(alarms[0].text.contains(": expired, "), "{alarms:?}");
        // The list says nothing about certificates of others, even if they have the same name.
        assert_eq!(other.check(&lists, 7).is_err(), strict);
        // Only the newest CRL of an issuer is used.
        let newer = authority.revokes(&[8], 2100, "new.crl");
        let lists = open(&[expired[0].clone(), newer], strict);
        assert_eq!(authority.check(&lists, 8), Err(webpki::Error::CertRevoked));
        assert_eq!((authority.check(&lists, 9), lists.alarms(now_s).len()), (Ok(()), 0));
    }
    let missing = Policy { files: vec!["/none.crl".into()], strict: false };
    assert!(Lists::open(&missing, &[]).is_err());
}

/// Each file holds the CRL's signer, a CA, two certificates of the CA, and a CRL that revokes the
/// CA's serial number 7. In `indirect.pem` the signer is an administrator, whose CRL also revokes
/// its own serial number 8. In `plain.pem` the CA itself has signed the CRL, which has no
/// extensions.
#[test]
fn rfc5280_5_3_3_indirect_and_old_lists_revoke_certificates_too() {
    for file in ["indirect.pem", "plain.pem"] {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/transport/revocation");
        let path = folder.join(file);
        let certificates: Vec<_> =
            CertificateDer::pem_file_iter(&path).unwrap().collect::<Result<_, _>>().unwrap();
        let policy = Policy { files: vec![path], strict: true };
        let lists = Lists::open(&policy, &certificates[..1]).unwrap().unwrap();
        let root = webpki::anchor_from_trusted_cert(&certificates[1]).unwrap();
        let check = |certificate| {
            let roots = std::slice::from_ref(&root);
            lists.verify((certificate, &[]), roots, UnixTime::now(), KeyUsage::client_auth())
        };
        assert_eq!(check(&certificates[2]), Err(webpki::Error::CertRevoked), "{file}");
        assert_eq!(check(&certificates[3]), Ok(()), "{file}");
        // A CRL from an unknown signer is refused.
        assert!(Lists::open(&policy, &certificates[2..3]).is_err(), "{file}");
    }
}
