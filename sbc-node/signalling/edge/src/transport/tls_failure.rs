//! Failures of TLS in an operator's words, with the dates and names that TLS itself knows.

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription as Alert, CertificateError as Bad, Error, ExtendedKeyPurpose};
use sbc_contract::net::TlsFault;
use sbc_files::time::Utc;

/// The explanation for a client whose certificate has only the usage `serverAuth`.
pub(super) const SERVER_ONLY: &str = "its certificate is only for servers: give its trunk \
                                      `tls-names`, or set `server-certificates` in `tls`";

/// The kind of a failure, and its text for the log.
pub(super) fn explain(error: &Error, accepted: bool) -> (TlsFault, String) {
    match error {
        Error::InvalidCertificate(bad) => certificate(bad),
        Error::AlertReceived(alert) => alerted(*alert, accepted),
        Error::NoCertificatesPresented => (
            TlsFault::Certificate,
            "the peer shows no certificate, and `tls` demands one".to_owned(),
        ),
        Error::InvalidMessage(_) => {
            (TlsFault::NoTls, "the peer does not speak TLS on this connection".to_owned())
        }
        Error::PeerIncompatible(_) => {
            (TlsFault::Incompatible, "no TLS version or cipher in common".to_owned())
        }
        other => (TlsFault::Certificate, other.to_string()),
    }
}

fn certificate(bad: &Bad) -> (TlsFault, String) {
    let utc = |time: &UnixTime| Utc(time.as_secs().saturating_mul(1_000));
    match bad {
        Bad::ExpiredContext { time, not_after } => {
            let (end, now) = (utc(not_after), utc(time));
            let text = format!("its certificate expired at {end}; the clock here says {now}");
            (TlsFault::Expired(Some(end.0)), text)
        }
        Bad::Expired => (TlsFault::Expired(None), "its certificate has expired".to_owned()),
        Bad::NotValidYetContext { time, not_before } => {
            let (begin, now) = (utc(not_before), utc(time));
            let text = format!("its certificate is valid from {begin}; the clock here says {now}");
            (TlsFault::NotYetValid(Some(begin.0)), text)
        }
        Bad::NotValidYet => {
            (TlsFault::NotYetValid(None), "its certificate is not valid yet".to_owned())
        }
        Bad::NotValidForNameContext { expected, presented } => {
            let presented = match presented.as_slice() {
                [] => "no name".to_owned(),
                names => names.join(", "),
            };
            let wanted = expected.to_str();
            (TlsFault::OtherName, format!("its certificate is for {presented}, not for {wanted}"))
        }
        Bad::NotValidForName => {
            (TlsFault::OtherName, "its certificate is for another name".to_owned())
        }
        Bad::UnknownIssuer => {
            let text = "its certificate is of an authority that is not in `ca` of `tls`";
            (TlsFault::UnknownAuthority, text.to_owned())
        }
        Bad::InvalidPurposeContext { required: ExtendedKeyPurpose::ClientAuth, presented }
            if presented.contains(&ExtendedKeyPurpose::ServerAuth) =>
        {
            (TlsFault::Certificate, SERVER_ONLY.to_owned())
        }
        Bad::InvalidPurposeContext { required, presented } => {
            let usages: Vec<String> = presented.iter().map(usage).collect();
            let usages = if usages.is_empty() { "no usage".to_owned() } else { usages.join(", ") };
            let text = format!("its certificate is not valid for {required}, only for {usages}");
            (TlsFault::Certificate, text)
        }
        Bad::Revoked => (TlsFault::Certificate, "its certificate is revoked".to_owned()),
        Bad::UnknownRevocationStatus
        | Bad::ExpiredRevocationList
        | Bad::ExpiredRevocationListContext { .. } => {
            let text = "`crl-strict` demands a revocation list of its authority that is up to date";
            (TlsFault::Certificate, text.to_owned())
        }
        // The library reports this failure only as text.
        Bad::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => {
            let text = "its certificate is that of an authority, which no server may show: it needs \
                        one without CA:TRUE";
            (TlsFault::Certificate, text.to_owned())
        }
        other => (TlsFault::Certificate, format!("its certificate is not valid: {other}")),
    }
}

/// An extended key usage by its name (RFC 5280 §4.2.1.12), or else by its OID.
fn usage(purpose: &ExtendedKeyPurpose) -> String {
    let ExtendedKeyPurpose::Other(oid) = purpose else { return purpose.to_string() };
    match oid[..] {
        [1, 3, 6, 1, 5, 5, 7, 3, 3] => "code signing".to_owned(),
        [1, 3, 6, 1, 5, 5, 7, 3, 4] => "e-mail".to_owned(),
        _ => oid.iter().map(ToString::to_string).collect::<Vec<_>>().join("."),
    }
}

/// The peer ended the handshake with an alert.
fn alerted(alert: Alert, accepted: bool) -> (TlsFault, String) {
    let why = match alert {
        Alert::UnknownCA => "it does not know the authority of our certificate",
        Alert::CertificateExpired => "it says that our certificate has expired",
        Alert::CertificateRequired => "it demands a certificate, and we have shown none",
        Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate => {
            "it does not accept our certificate"
        }
        Alert::CertificateRevoked => "it says that our certificate is revoked",
        Alert::AccessDenied if !accepted => "it does not let our certificate in",
        Alert::UnrecognisedName => "it does not serve the name that we ask for",
        _ => {
            let text =
                "no TLS version or cipher in common, or the peer refuses us without a reason";
            return (TlsFault::Incompatible, text.to_owned());
        }
    };
    (TlsFault::OurCertificate, why.to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::ServerName;

    use super::*;

    #[test]
    fn failures_name_the_setting_to_change() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let expected = ServerName::try_from("carrier.example").unwrap();
        let presented = vec!["other.example".to_owned()];
        for (error, accepted, fault, words) in [
            (
                Error::InvalidCertificate(Bad::ExpiredContext {
                    time: at(86_400),
                    not_after: at(0),
                }),
                false,
                TlsFault::Expired(Some(0)),
                "expired at 1970-01-01T00:00:00.000Z; the clock here says 1970-01-02",
            ),
            (
                Error::InvalidCertificate(Bad::NotValidYetContext {
                    time: at(0),
                    not_before: at(86_400),
                }),
                false,
                TlsFault::NotYetValid(Some(86_400_000)),
                "valid from 1970-01-02",
            ),
            (
                Error::InvalidCertificate(Bad::NotValidForNameContext { expected, presented }),
                false,
                TlsFault::OtherName,
                "is for other.example, not for carrier.example",
            ),
            (
                Error::InvalidCertificate(Bad::UnknownIssuer),
                false,
                TlsFault::UnknownAuthority,
                "`ca`",
            ),
            (
                Error::InvalidCertificate(Bad::InvalidPurposeContext {
                    required: ExtendedKeyPurpose::ServerAuth,
                    presented: vec![
                        ExtendedKeyPurpose::Other(vec![1, 3, 6, 1, 5, 5, 7, 3, 4]),
                        ExtendedKeyPurpose::Other(vec![2, 999, 1]),
                    ],
                }),
                false,
                TlsFault::Certificate,
                "not valid for server authentication, only for e-mail, 2.999.1",
            ),
            (Error::InvalidCertificate(Bad::Revoked), true, TlsFault::Certificate, "revoked"),
            (
                Error::InvalidCertificate(Bad::UnknownRevocationStatus),
                false,
                TlsFault::Certificate,
                "`crl-strict`",
            ),
            (
                Error::AlertReceived(Alert::UnknownCA),
                true,
                TlsFault::OurCertificate,
                "authority of our",
            ),
            (
                Error::AlertReceived(Alert::HandshakeFailure),
                false,
                TlsFault::Incompatible,
                "cipher",
            ),
        ] {
            let (found, text) = explain(&error, accepted);
            assert_eq!(found, fault, "{text}");
            assert!(text.contains(words), "{text}");
        }
    }
}
