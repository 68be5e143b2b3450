//! Entry point for fuzzing the reader of RADIUS answers: it takes bytes, and panics if a property
//! does not hold.
//!
//! Called by `tests/fuzz.rs` (seeds with damage, on stable) and by the libFuzzer target in
//! `sbc-node/fuzz`. Not for use by the product.

use md5::{Digest as _, Md5};
use sbc_contract::digest::Algorithm;
use sbc_contract::registrar::AskUser;

use super::{Dialect, Fault, Form, HEADER, PACKET_MAX, RadiusReply, Request, hmac, read};

const SECRET: &[u8] = b"s3cret";

/// The digest credentials that the requests carry.
pub(in crate::users::radius) fn ask() -> AskUser {
    AskUser {
        name: "alice".into(),
        aor: "a.smith@example.com".into(),
        realm: "example.com".into(),
        is_tenant: false,
        method: "REGISTER".into(),
        algorithm: Algorithm::Md5,
        nonce: "0123".into(),
        uri: "sip:example.com".into(),
        qop: "auth",
        nc: "00000001".into(),
        cnonce: "c".into(),
        opaque: "".into(),
        response: "0".repeat(32).into(),
    }
}

/// The request that answers are for: identifier 7.
pub(super) fn request(dialect: Dialect) -> Option<Request> {
    let nas_identifier = "sbc".to_owned();
    let form = Form { dialect, nas_identifier, service_type: 15, proved_answers: true };
    Request::new(&ask(), &form, SECRET, 7, [9; 16])
}

/// An answer as a server builds it, with a Message-Authenticator at the end unless `bare`.
pub(super) fn answer(
    code: u8,
    request: &Request,
    secret: &[u8],
    attributes: &[u8],
    bare: bool,
) -> Vec<u8> {
    let mut all = attributes.to_vec();
    if !bare {
        all.extend([80, 18]);
        all.extend([0; 16]);
    }
    let [high, low] = u16::try_from(HEADER + all.len()).unwrap_or(0).to_be_bytes();
    let head = [code, 7, high, low];
    if !bare {
        let proof = hmac(secret, &[&head, &request.authenticator, &all]);
        let at = all.len() - 16;
        all.truncate(at);
        all.extend(proof);
    }
    let made = Md5::new()
        .chain_update(head)
        .chain_update(request.authenticator)
        .chain_update(&all)
        .chain_update(secret)
        .finalize();
    [&head[..], &made, &all].concat()
}

/// Reads the bytes twice. As a datagram they must be refused, because the sender lacks the secret.
/// As code and attributes of an answer with a valid authenticator, they must be read as written or
/// refused for the right reason.
pub fn fuzz_radius(data: &[u8]) {
    let request = request(Dialect::Rfc5090).expect("a request");
    assert!(request.answer(data, SECRET, false).is_err(), "an authenticator by chance");
    let Some((code, attributes)) = data.split_first() else { return };
    let attributes = attributes.get(..PACKET_MAX - HEADER - 18).unwrap_or(attributes);
    for (bare, proved) in [(true, true), (true, false), (false, true)] {
        let datagram = answer(*code, &request, SECRET, attributes, bare);
        let padded = [&datagram[..], b"padding"].concat();
        let answer = request.answer(&datagram, SECRET, proved);
        assert_eq!(request.answer(&padded, SECRET, proved), answer, "what is behind the length");
        let own = read(attributes);
        let proof = own.as_ref().map(|all| all.iter().any(|a| a.kind == 80 && a.value.len() == 16));
        match answer {
            Ok(RadiusReply::Accept(names)) => {
                assert_eq!(*code, 2);
                let own = own.expect("attributes");
                let all = own.iter().filter(|a| a.kind == 122);
                let texts = all.filter_map(|a| std::str::from_utf8(a.value).ok());
                assert!(texts.eq(names.iter().map(String::as_str)), "{names:?}");
            }
            Ok(RadiusReply::Reject) => assert!(matches!(code, 3 | 11)),
            Ok(RadiusReply::Challenge(challenge)) => {
                assert_eq!(*code, 11);
                for value in challenge.values() {
                    assert!(sbc_contract::digest::Challenge::parse(&value).is_ok(), "{value}");
                }
            }
            Err(Fault::Code) => assert!(!matches!(code, 2 | 3 | 11)),
            // Of two Message-Authenticators the first counts, and that is the one in `data`.
            Err(Fault::Authenticator) => assert_ne!(proof, Some(false)),
            // An overlong last attribute may swallow the Message-Authenticator at the end.
            Err(Fault::Length) => assert!(own.is_none(), "well-formed"),
            Err(Fault::Unproved) => {
                assert!(proved && proof != Some(true) && (bare || own.is_none()))
            }
            Err(Fault::Identifier) => panic!("it was ours"),
        }
        // Without the secret, nobody can change an answer unnoticed.
        let mut changed = datagram.clone();
        if let Some(byte) = changed.last_mut() {
            *byte ^= 1;
        }
        assert!(request.answer(&changed, SECRET, proved).is_err());
        assert_eq!(request.answer(&datagram, b"another", proved), Err(Fault::Authenticator));
    }
}
