//! The identities for which a certificate is valid: SIP domains by RFC 5922 §7, and IP addresses.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The subject alternative names of a certificate. The common name is ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identities {
    /// Hosts of `sip:` URIs without a user part. If there are any, `dns`
    /// is ignored (RFC 5922 §7.1).
    sip: Vec<Box<str>>,
    dns: Vec<Box<str>>,
    addresses: Vec<IpAddr>,
    /// The expiry of the certificate, Unix time.
    pub(super) expires_s: u64,
}

impl Identities {
    /// Reads an end entity's certificate; empty if it cannot be parsed.
    pub fn of(certificate: &CertificateDer<'_>) -> Identities {
        let mut all = Identities::default();
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return all };
        all.expires_s = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
        let Ok(Some(names)) = parsed.subject_alternative_name() else { return all };
        for name in &names.value.general_names {
            match name {
                GeneralName::URI(uri) => all.sip.extend(sip_domain(uri)),
                GeneralName::DNSName(name) => all.dns.push(name.to_ascii_lowercase().into()),
                GeneralName::IPAddress(bytes) => all.addresses.extend(address(bytes)),
                _ => {}
            }
        }
        all
    }

    /// Whether the certificate is valid for a SIP domain. The names must be equal except for case;
    /// wildcards match nothing (RFC 5922 §7.2).
    pub fn domain(&self, domain: &str) -> bool {
        let names = if self.sip.is_empty() { &self.dns } else { &self.sip };
        let domain = domain.trim_end_matches('.');
        names.iter().any(|n| n.eq_ignore_ascii_case(domain))
    }

    /// Whether a wildcard of the certificate covers a name. RFC 5922 forbids that, but carriers
    /// have such certificates: a trunk may allow it. A whole top-level domain is never covered.
    pub fn wildcard(&self, host: &str) -> bool {
        let names = if self.sip.is_empty() { &self.dns } else { &self.sip };
        let host = host.trim_end_matches('.');
        host.matches('.').count() > 1 && names.iter().any(|name| covers(name, host))
    }

    pub fn address(&self, ip: IpAddr) -> bool {
        self.addresses.contains(&ip)
    }

    /// Whether the certificate is valid for the host of a URI, a name or an address.
    pub fn host(&self, host: &str) -> bool {
        match host.trim_matches(['[', ']']).parse() {
            Ok(ip) => self.address(ip),
            Err(_) => self.domain(host),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.sip.is_empty() && self.dns.is_empty() && self.addresses.is_empty()
    }

    /// The names under which a client may request this certificate (SNI), including wildcards.
    pub(super) fn served(&self) -> impl Iterator<Item = &str> {
        self.dns.iter().chain(&self.sip).map(|n| &**n)
    }
}

/// Whether `*.example.com` covers a name: `sip.example.com`, but not `a.sip.example.com`
/// (RFC 9525 §6.3).
pub(super) fn covers(wildcard: &str, name: &str) -> bool {
    let of = wildcard.strip_prefix("*.");
    let parent = name.split_once('.').map(|(_, parent)| parent);
    of.zip(parent).is_some_and(|(of, parent)| of.eq_ignore_ascii_case(parent))
}

/// The domain of `sip:example.com`; `None` if the URI has a user or another scheme.
fn sip_domain(uri: &str) -> Option<Box<str>> {
    let uri = sbc_contract::sip::UriRef::parse(uri).ok()?;
    let whole = uri.is_sip() && uri.scheme() == sbc_contract::sip::Scheme::Sip;
    (whole && uri.user().is_none_or(str::is_empty)).then(|| uri.host().to_ascii_lowercase().into())
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(v4.into());
    }
    <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identities(sans: Vec<rcgen::SanType>) -> Identities {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.subject_alt_names = sans;
        Identities::of(params.self_signed(&key).unwrap().der())
    }

    fn dns(name: &str) -> rcgen::SanType {
        rcgen::SanType::DnsName(name.try_into().unwrap())
    }

    fn uri(text: &str) -> rcgen::SanType {
        rcgen::SanType::URI(text.try_into().unwrap())
    }

    #[test]
    fn rfc5922_dns_names_count_where_there_is_no_sip_uri() {
        let ids = identities(vec![dns("Example.com"), dns("*.wild.example")]);
        assert!(ids.domain("example.COM") && ids.domain("example.com."));
        assert!(!ids.domain("sip.example.com"));
        // §7.2: no wildcards.
        assert!(!ids.domain("a.wild.example") && !ids.domain("wild.example"));
        // Only where a trunk allows them, and for one label.
        assert!(ids.wildcard("A.wild.example.") && !ids.wildcard("a.b.wild.example"));
        assert!(!ids.wildcard("wild.example") && !ids.wildcard("example.com"));
        // A server may show such a certificate, but it proves no trunk's name.
        assert!(covers("*.lan", "sbc.lan") && !identities(vec![dns("*.lan")]).wildcard("sbc.lan"));
    }

    #[test]
    fn rfc5922_a_sip_uri_goes_before_dns_names_and_a_user_is_no_domain() {
        let ids = identities(vec![uri("sip:carrier.example"), dns("host.carrier.example")]);
        assert!(ids.domain("carrier.example"));
        assert!(!ids.domain("host.carrier.example"));
        let user = identities(vec![uri("sip:bob@carrier.example"), uri("https://carrier.example")]);
        assert!(!user.domain("carrier.example"));
    }

    #[test]
    fn an_ip_address_in_a_certificate_is_valid_only_for_itself() {
        let ids = identities(vec![rcgen::SanType::IpAddress([192, 0, 2, 7].into())]);
        assert!(ids.host("192.0.2.7") && !ids.host("192.0.2.8") && !ids.is_empty());
        assert!(!ids.domain("192.0.2.7"));
        assert!(Identities::of(&CertificateDer::from(vec![1, 2, 3])).is_empty());
    }
}
