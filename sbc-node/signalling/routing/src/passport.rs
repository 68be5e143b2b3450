//! Reads the PASSporT in an Identity header (RFC 8225, RFC 8588, RFC 8946), without verifying it.

use data_encoding::BASE64URL_NOPAD;
use serde::Deserialize;

use crate::stir::canonical;

/// Longest Identity value that is read.
const BYTES_MAX: usize = 8 * 1024;
/// Maximum number of PASSporTs that are read for one call.
const VALUES_MAX: usize = 10;
/// The longest `origid` or certificate URL in a [`Signature`]. Peers choose both.
const CLAIM_BYTES_MAX: usize = 256;

/// The claims of a caller's PASSporT that a traceback needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signature {
    pub attestation: Option<char>,
    pub origid: Option<Box<str>>,
    /// The URL of the signer's certificate.
    pub certificate: Box<str>,
}

impl Signature {
    /// The first `shaken` PASSporT among the values of Identity headers.
    pub fn of_caller<'v>(values: impl IntoIterator<Item = &'v str>) -> Option<Signature> {
        let mut passports = values.into_iter().take(VALUES_MAX).filter_map(read);
        let passport = passports.find(Passport::is_of_caller)?;
        Some(Signature {
            attestation: passport.attestation,
            origid: passport.origid.as_deref().map(shortened),
            certificate: shortened(&passport.url),
        })
    }
}

fn shortened(claim: &str) -> Box<str> {
    claim.get(..claim.floor_char_boundary(CLAIM_BYTES_MAX)).unwrap_or_default().into()
}

/// The content of a PASSporT, not yet verified.
#[derive(Debug, PartialEq, Eq)]
pub struct Passport {
    pub ppt: String,
    /// The URL of the certificate.
    pub url: String,
    pub attestation: Option<char>,
    /// The identifier by which the signer traces the call back (RFC 8588 §5).
    pub origid: Option<String>,
    /// Numbers are canonical.
    pub caller: String,
    pub called: Vec<String>,
    /// The number that has diverted the call (RFC 8946).
    pub diverted: Option<String>,
    pub issued_s: u64,
    /// The signed bytes, and the signature.
    pub signed: String,
    pub signature: Vec<u8>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    ppt: Option<String>,
    typ: String,
    x5u: String,
}

#[derive(Deserialize)]
struct Payload {
    attest: Option<String>,
    dest: Called,
    div: Option<Caller>,
    iat: u64,
    orig: Caller,
    /// Any JSON value, so that an odd one does not fail the verification.
    origid: Option<serde_json::Value>,
}

#[derive(Deserialize)]
struct Called {
    #[serde(default)]
    tn: Vec<String>,
}

#[derive(Deserialize)]
struct Caller {
    tn: Option<String>,
}

impl Passport {
    /// Whether it is a `shaken` PASSporT, which the caller's provider signs (RFC 8588).
    pub fn is_of_caller(&self) -> bool {
        self.ppt == "shaken"
    }
}

/// Reads the Identity values of a call, except for those that are not a known kind of PASSporT.
pub fn read_all(values: &[impl AsRef<str>]) -> Vec<Passport> {
    values.iter().filter_map(|value| read(value.as_ref())).take(VALUES_MAX).collect()
}

/// The caller's PASSporT and the `div` PASSporTs that chain from it (RFC 8946 §5), each with the
/// index of its predecessor.
pub fn reached<'p>(first: &'p Passport, all: &'p [Passport]) -> Vec<(usize, &'p Passport)> {
    let mut reached = vec![(0, first)];
    let mut at = 0;
    while let Some((_, current)) = reached.get(at).copied() {
        for next in all.iter().filter(|next| next.ppt == "div" && next.caller == first.caller) {
            let leads = next.diverted.as_ref().is_some_and(|from| current.called.contains(from));
            if leads && !reached.iter().any(|(_, known)| std::ptr::eq(*known, next)) {
                reached.push((at, next));
            }
        }
        at += 1;
    }
    reached
}

/// The chain of PASSporTs from `first` to the number `called`, the last one first; empty if there
/// is no such chain.
pub fn diversion_chain<'p>(
    first: &'p Passport,
    all: &'p [Passport],
    called: &str,
) -> Vec<&'p Passport> {
    let reached = reached(first, all);
    let is_there = |(_, one): &(usize, &Passport)| one.called.iter().any(|number| number == called);
    let mut chain = Vec::new();
    let mut at = reached.iter().position(is_there);
    while let Some((before, passport)) = at.and_then(|at| reached.get(at)) {
        chain.push(*passport);
        at = if std::ptr::eq(*passport, first) { None } else { Some(*before) };
    }
    chain
}

/// Reads the value of an Identity header; `None` if it is not a known kind of PASSporT.
pub fn read(value: &str) -> Option<Passport> {
    if value.len() > BYTES_MAX {
        return None;
    }
    let token = value.split(';').next()?.trim();
    let (signed, signature) = token.rsplit_once('.')?;
    let (header, payload) = signed.split_once('.')?;
    let decoded = |text: &str| BASE64URL_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok();
    let header: Header = serde_json::from_slice(&decoded(header)?).ok()?;
    let payload: Payload = serde_json::from_slice(&decoded(payload)?).ok()?;
    if header.alg != "ES256" || !header.typ.eq_ignore_ascii_case("passport") {
        return None;
    }
    Some(Passport {
        ppt: header.ppt.unwrap_or_default(),
        url: header.x5u,
        attestation: payload.attest.and_then(|letter| letter.chars().next()),
        origid: payload.origid.and_then(|id| Some(id.as_str()?.to_owned())),
        caller: canonical(&payload.orig.tn?)?,
        called: payload.dest.tn.iter().filter_map(|number| canonical(number)).collect(),
        diverted: payload.div.and_then(|div| canonical(&div.tn?)),
        issued_s: payload.iat,
        signed: signed.to_owned(),
        signature: decoded(signature)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_has_the_claims_of_the_caller_with_a_bounded_length() {
        let token = |ppt: &str, origid: &str| {
            let header = format!(r#"{{"alg":"ES256","ppt":"{ppt}","typ":"passport","x5u":"u"}}"#);
            let claims = r#""attest":"B","dest":{"tn":["2"]},"iat":1,"orig":{"tn":"1"}"#;
            let payload = format!(r#"{{{claims},"origid":{origid}}}"#);
            let parts = [header, payload].map(|part| BASE64URL_NOPAD.encode(part.as_bytes()));
            format!("{}.AA;info=<u>", parts.join("."))
        };
        let values = ["x".to_owned(), token("div", "\"other\""), token("shaken", "\"one\"")];
        let expected = Signature {
            attestation: Some('B'),
            origid: Some("one".into()),
            certificate: "u".into(),
        };
        assert_eq!(Signature::of_caller(values.iter().map(String::as_str)), Some(expected));
        let origid = |json: &str| Signature::of_caller([&*token("shaken", json)]).unwrap().origid;
        assert_eq!(origid("7"), None);
        assert_eq!(origid(&format!("\"{}\"", "ü".repeat(999))).unwrap().len(), CLAIM_BYTES_MAX);
    }

    #[test]
    fn rfc8946_diversions_lead_from_the_first_number_to_the_last() {
        let one = |ppt: &str, from: Option<&str>, called: &str| Passport {
            ppt: ppt.into(),
            url: String::new(),
            attestation: None,
            origid: None,
            caller: "1".into(),
            called: vec![called.into()],
            diverted: from.map(Into::into),
            issued_s: 0,
            signed: String::new(),
            signature: Vec::new(),
        };
        let first = one("shaken", None, "2");
        // In any order, with a loop and a chain that leads elsewhere.
        let mut all = vec![
            one("div", Some("3"), "4"),
            one("div", Some("2"), "3"),
            one("div", Some("3"), "2"),
            one("div", Some("2"), "5"),
            one("div", Some("6"), "7"),
        ];
        let numbers = |all: &[Passport], to| {
            diversion_chain(&first, all, to)
                .iter()
                .flat_map(|p| p.called.clone())
                .collect::<Vec<_>>()
                .join("<")
        };
        assert_eq!(numbers(&all, "2"), "2");
        assert_eq!(numbers(&all, "4"), "4<3<2");
        assert_eq!(numbers(&all, "5"), "5<2");
        assert_eq!(numbers(&all, "7"), "");
        all[1].caller = "8".into();
        assert_eq!(numbers(&all, "4"), "");
    }

    #[test]
    fn a_malformed_token_is_refused() {
        for value in ["", "a.b.c", "..", "e30.e30.e30;info=<x>", &"x".repeat(10_000)] {
            assert_eq!(read(value), None, "{value}");
        }
    }
}
