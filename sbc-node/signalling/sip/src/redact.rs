//! Removes secrets from SIP messages and URIs before people see them.
//!
//! A message keeps its length, so that `Content-Length` stays right: each byte of a secret becomes
//! `x`. The search is more tolerant than any parser, because a peer that spells a secret in a way
//! that the SBC refuses has still sent it.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;

use crate::lines::position;
use crate::sip::{is_token_byte, percent_decode};

/// Proofs of a password (RFC 7616 §3.4, §3.5). They allow guessing the password offline.
const DIGEST_PARAMS: [&str; 2] = ["response", "rspauth"];
/// The keys of IMS-AKA in the challenge of an S-CSCF (3GPP TS 24.229 §7.2A.1).
const AKA_PARAMS: [&str; 2] = ["ck", "ik"];
/// Push tokens (RFC 8599 §4.1.1), and Linphone's older name. They let anybody wake the phone.
const PUSH_PARAMS: [&str; 2] = ["pn-prid", "pn-tok"];
/// The parameter of Via that lets a connection act for the phones behind another SBC.
const FLOW_KEY_PARAM: &str = "flow-key";
/// Beginnings of the SDP attributes with keys or passwords (RFC 4568, RFC 8839, RFC 4567).
const KEY_ATTRIBUTES: [&str; 3] = ["crypto", "ice-pwd", "key-mgmt"];
/// Endings of the words that name a header with a credential: `X-Api-Key`, `X-AuthToken`.
const CREDENTIAL_WORDS: [&str; 10] = [
    "auth",
    "authorization",
    "cookie",
    "credential",
    "credentials",
    "key",
    "passwd",
    "password",
    "secret",
    "token",
];
/// The longest name of a parameter above, with every letter escaped, and one escape before it.
const ESCAPED_NAME_BYTES_MAX: usize = 27;

/// A message without digest responses, credentials in headers and URIs, media keys, push tokens and
/// flow keys.
pub fn message(message: &Bytes) -> Bytes {
    let mut secrets = secret_params(message);
    secrets.extend(uri_passwords(message));
    secrets.extend(secret_lines(message));
    if secrets.is_empty() {
        return message.clone();
    }
    overwritten(message, secrets).into()
}

/// A SIP URI without its password and its push token.
pub fn uri(uri: &str) -> Cow<'_, str> {
    let mut secrets = secret_params(uri.as_bytes());
    // A password has a colon of its own before the host, besides that of the scheme.
    if after(uri.as_bytes(), b':').and_then(|rest| after(after(rest, b':')?, b'@')).is_some() {
        secrets.extend(uri_passwords(uri.as_bytes()));
    }
    if secrets.is_empty() {
        return Cow::Borrowed(uri);
    }
    Cow::Owned(String::from_utf8_lossy(&overwritten(uri.as_bytes(), secrets)).into_owned())
}

/// The text after the first `mark`.
fn after(text: &[u8], mark: u8) -> Option<&[u8]> {
    text.get(position(text, mark)? + 1..)
}

/// Whether the name of a header says that its value is a credential.
pub fn is_secret_header(name: &[u8]) -> bool {
    let mut words = name.split(|byte| matches!(byte, b'-' | b'_' | b'.'));
    words.any(|word| CREDENTIAL_WORDS.iter().any(|ending| ends_with(word, ending)))
}

/// White space stays, and with it the lines of the message.
fn overwritten(text: &[u8], secrets: Vec<Range<usize>>) -> Vec<u8> {
    let mut text = text.to_vec();
    for secret in secrets {
        let bytes = text.get_mut(secret).unwrap_or_default().iter_mut();
        bytes.filter(|byte| !byte.is_ascii_whitespace()).for_each(|byte| *byte = b'x');
    }
    text
}

/// The values of secret parameters anywhere in the text: in headers, in the headers of a URI, and in
/// bodies that quote either.
fn secret_params(text: &[u8]) -> Vec<Range<usize>> {
    let mut secrets = Vec::new();
    let mut searched = 0;
    for at in memchr::memchr2_iter(b'=', b'%', text) {
        if at < searched {
            continue;
        }
        let (before, sign) = text.split_at(at);
        let value = match sign {
            [b'=', value @ ..] | [b'%', b'3', b'd' | b'D', value @ ..] => value,
            _ => continue,
        };
        let name = last_name(before);
        let is_one_of = |names: [&str; 2]| names.iter().any(|own| is_name(&name, own));
        let ends: &[u8] = if is_one_of(DIGEST_PARAMS) || is_one_of(AKA_PARAMS) {
            b","
        } else if is_one_of(PUSH_PARAMS) {
            b";<>\""
        } else if is_name(&name, FLOW_KEY_PARAM) {
            b";,"
        } else {
            continue;
        };
        let start = text.len() - value.len();
        let secret = param_value(value, ends);
        searched = start + secret.end;
        secrets.push(start + secret.start..searched);
    }
    secrets
}

/// The passwords in `sip:USER:PASSWORD@` (RFC 3261 §19.1.1) and `//USER:PASSWORD@` (RFC 3986 §3.2.1).
fn uri_passwords(text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    memchr::memchr_iter(b'@', text).filter_map(|at| {
        let (before, password) = split_at_colon(text.get(..at)?, b";/?")?;
        let (scheme, user) = split_at_colon(before, b",")?;
        let is_sip = is_name(scheme, "sip") || is_name(scheme, "sips");
        // Some peers write the scheme twice, and the operator needs to see the number behind it.
        let is_scheme = ["sip", "sips", "tel"].iter().any(|own| is_name(user, own));
        let has_password = (is_sip && !is_scheme) || user.starts_with(b"//");
        has_password.then(|| at - password.len()..at)
    })
}

/// Splits at the last colon, if the rest is allowed inside a URI and has none of `excluded`.
fn split_at_colon<'a>(text: &'a [u8], excluded: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let is_end = |byte: &u8| {
        byte.is_ascii_whitespace() || b":@<>\"".contains(byte) || excluded.contains(byte)
    };
    let (before, rest) = text.split_at(text.iter().rposition(is_end)?);
    Some((before, rest.strip_prefix(b":")?))
}

/// The last bytes before an equals sign, without escapes.
fn last_name(before: &[u8]) -> Cow<'_, [u8]> {
    let before = before.trim_ascii_end();
    let (_, last) = before.split_at(before.len().saturating_sub(ESCAPED_NAME_BYTES_MAX));
    if !last.contains(&b'%') {
        return Cow::Borrowed(last);
    }
    Cow::Owned(percent_decode(&String::from_utf8_lossy(last)).into_owned().into_bytes())
}

/// Whether `name` is the last word of the text.
fn is_name(text: &[u8], name: &str) -> bool {
    let before = || text.iter().rev().nth(name.len());
    ends_with(text, name) && before().is_none_or(|byte| !is_token_byte(*byte))
}

/// The position of the value at the start of `text`: inside its quotes, or up to one of `ends`.
fn param_value(text: &[u8], ends: &[u8]) -> Range<usize> {
    // RFC 3261 §25.1: white space may follow the equals sign, also with a folded line.
    let mut start = 0;
    while text.get(start).is_some_and(u8::is_ascii_whitespace) && !ends_line(text, start) {
        start += 1;
    }
    let is_quoted = text.get(start) == Some(&b'"');
    start += usize::from(is_quoted);
    let mut end = start;
    let mut is_escaped = false;
    while let Some(byte) = text.get(end) {
        let is_last = match is_quoted {
            true => (*byte == b'"' && !is_escaped) || ends_line(text, end),
            false => byte.is_ascii_whitespace() || ends.contains(byte),
        };
        if is_last {
            break;
        }
        is_escaped = *byte == b'\\' && !is_escaped;
        end += 1;
    }
    start..end
}

/// Whether a line ends at this position and is not continued (RFC 3261 §7.3.1).
fn ends_line(text: &[u8], at: usize) -> bool {
    match text.get(at..).unwrap_or_default() {
        [b'\r', b'\n', b' ' | b'\t', ..] | [b'\r' | b'\n', b' ' | b'\t', ..] => false,
        [b'\r' | b'\n', ..] | [] => true,
        _ => false,
    }
}

/// The secret parts of headers and SDP lines, each to the end of its folded line.
fn secret_lines(text: &[u8]) -> Vec<Range<usize>> {
    let mut secrets: Vec<Range<usize>> = Vec::new();
    let mut next = 0;
    for end in memchr::memchr2_iter(b'\r', b'\n', text).chain([text.len()]) {
        let start = std::mem::replace(&mut next, end + 1);
        if start == end || secrets.last().is_some_and(|secret| start < secret.end) {
            continue;
        }
        let (_, rest) = text.split_at(start);
        let (line, _) = rest.split_at(end - start);
        if let Some(shown) = shown_bytes(line, rest) {
            let folded_end = (end..text.len()).find(|at| ends_line(text, *at));
            secrets.push(start + shown..folded_end.unwrap_or(text.len()));
        }
    }
    secrets
}

/// The number of bytes before the secret of a line; `None` if it has none. `rest` is the message
/// from the start of the line on.
fn shown_bytes(line: &[u8], rest: &[u8]) -> Option<usize> {
    let named = line.trim_ascii_start();
    let (name, after) = named.split_at(named.iter().position(|byte| !is_token_byte(*byte))?);
    let (sign, value) = after.trim_ascii_start().split_first()?;
    let value_at = line.len() - value.len();
    match (name, sign) {
        // RFC 8866 §5.12.
        (b"k" | b"K", b'=') => Some(value_at),
        (b"a" | b"A", b'=') => Some(value_at + shown_of_attribute(value)?),
        (_, b':') if is_secret_header(name) => {
            // The other parameters of a digest stay: they help to explain a failed authentication.
            let credential = rest.get(value_at..)?.trim_ascii_start();
            let is_digest = starts_with(credential, "digest")
                && credential.get("digest".len()).is_some_and(u8::is_ascii_whitespace);
            (!is_digest).then_some(value_at)
        }
        _ => None,
    }
}

fn shown_of_attribute(attribute: &[u8]) -> Option<usize> {
    // The suite before the key stays, to show which one was negotiated. Keys also occur in `a=acap`
    // (RFC 5939).
    let mut colons = memchr::memchr_iter(b':', attribute);
    let is_inline = |at: &usize| ends_with(attribute.split_at(*at).0.trim_ascii_end(), "inline");
    if let Some(colon) = colons.find(is_inline) {
        return Some(colon + 1);
    }
    let named = attribute.trim_ascii_start();
    let name = KEY_ATTRIBUTES.iter().find(|name| starts_with(named, name))?;
    let name_end = attribute.len() - named.len() + name.len();
    Some(name_end + usize::from(attribute.get(name_end) == Some(&b':')))
}

fn starts_with(text: &[u8], word: &str) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
}

fn ends_with(text: &[u8], word: &str) -> bool {
    let (_, end) = text.split_at(text.len().saturating_sub(word.len()));
    end.eq_ignore_ascii_case(word.as_bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Lines with a secret at `$`. A `~` stands for optional white space, which may fold the line.
    const PLACES: [&str; 18] = [
        "v:~SIP/2.0/TCP h;rport;flow-key~=~$;branch=z9hG4bK1",
        "Authorization:~Digest nonce=\"n\",~response~=~\"$\"~, nc=00000001",
        "Proxy-Authorization :~Digest response~=~$~,nonce=\"n\"",
        "Authorization: Digest response=\"a\\\"~$\"",
        "Authorization: Digest response='$'",
        "Authentication-Info:~qop=auth,~rspauth~=~\"$\"",
        "Authorization:~Bearer ~$",
        "X-Api-Key:~$",
        "X-AuthToken\t:~a ~$",
        "Refer-To: <sip:a@b?Authorization=Digest%20response%3D%22$%22>",
        "m:~<sip:a@b;pn-provider=fcm;pn-prid=a:$&$;ob>",
        "Contact: <sip:a@b;pn%2Dprid=%41$>;pn-tok~=~\"$\"",
        "<target uri=\"sip:a@b;pn-prid=$\"/>",
        "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:~$|2^31|1:1;inline:$",
        " a = crypto:1 AES_CM_128_HMAC_SHA1_80 ~$",
        "a=acap:1 crypto:1 AES_CM_128_HMAC_SHA1_80 inline:$",
        "a=ice-pwd:~$",
        "k=clear:$",
    ];

    fn shown(text: &str) -> String {
        String::from_utf8(message(&Bytes::copy_from_slice(text.as_bytes())).into()).unwrap()
    }

    #[test]
    fn only_the_secrets_of_a_message_are_replaced() {
        let text = "INVITE sip:a@b;pn-prid=$;ob SIP/2.0\r\n\
            WWW-Authenticate: Digest realm=\"r\", nonce=\"ab\", ck=\"$\", ik=\"$\"\r\n\
            Authorization: Digest username=\"u\", response=\"$\", nc=01\r\n\
            k: timer\r\nX-Response=200\r\nX-Token: $\r\nContent-Disposition: inline\r\n\r\n\
            v=0\r\na=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:$\r\na=ice-pwd:$\r\na=mid:0";
        assert_eq!(shown(&text.replace('$', "09aF")), text.replace('$', "xxxx"));
    }

    #[test]
    fn a_uri_loses_only_its_push_token() {
        let contact = "sip:jü@h;pn-provider=apns;pn-prid=ä1:voip;pn-param=T.app";
        assert_eq!(uri(contact), "sip:jü@h;pn-provider=apns;pn-prid=xxxxxxxx;pn-param=T.app");
        assert_eq!(uri("sip:pn-prid@h;transport=tcp"), "sip:pn-prid@h;transport=tcp");
    }

    #[test]
    fn rfc3261_19_1_1_the_password_of_a_uri_is_hidden_and_no_port_or_number() {
        let text = "INVITE sip:+49;npdi:$@h:5060 SIP/2.0\r\nm: <SIPS:a:$@[::1]>\r\n\
            Call-Info: <https://u:$@h/a>, <https://h:8/a@b>\r\nCall-ID: a:b:c@h\r\n\
            Route: <sip:h:5060;lr;ftag=a@b>,sip:h,sip:b@c\r\nTo: <sip:sip:100@h>\r\n";
        assert_eq!(shown(&text.replace('$', "p,%41")), text.replace('$', "xxxxx"));
        assert_eq!(uri("sip:alice:pw@h:5060"), "sip:alice:xx@h:5060");
    }

    proptest! {
        #[test]
        fn no_spelling_of_a_line_shows_its_secret(
            place in prop::sample::select(&PLACES[..]),
            secret in "Z[A-Za-z0-9+/]{8,40}={0,2}",
            line_end in prop::sample::select(&["\r\n", "\n", "\r"][..]),
            gaps in prop::collection::vec(prop::sample::select(&["", " ", "\t", "\n ", "\n\t "][..]), 8),
            capitals in prop::collection::vec(any::<bool>(), 7),
        ) {
            let mut gaps = gaps.iter();
            let mut line = String::new();
            for (letter, is_capital) in place.chars().zip(capitals.iter().cycle()) {
                match letter {
                    '$' => line.push_str(&secret),
                    '~' => line.push_str(gaps.next().unwrap()),
                    _ if *is_capital => line.push(letter.to_ascii_uppercase()),
                    _ => line.push(letter.to_ascii_lowercase()),
                }
            }
            let text = format!("INVITE sip:a SIP/2.0\n{line}\nCall-ID: next\n").replace('\n', line_end);
            let shown = shown(&text);
            prop_assert!(!shown.contains(&secret[..4]) && !shown.contains(&secret[3..]), "{shown}");
            prop_assert!(shown.contains("Call-ID: next"), "{shown}");
        }

        #[test]
        fn any_bytes_keep_their_length_and_change_only_to_x(
            pieces in prop::collection::vec((prop::sample::select(&PLACES[..]), 0..80usize, any::<[u8; 2]>()), 0..6),
        ) {
            let mut text = Vec::new();
            for (place, length, noise) in pieces {
                text.extend(place.bytes().filter(|byte| *byte != b'~').take(length).chain(noise));
            }
            let shown = message(&Bytes::from(text.clone()));
            prop_assert_eq!(shown.len(), text.len());
            prop_assert!(shown.iter().zip(&text).all(|(shown, own)| shown == own || *shown == b'x'));
        }
    }
}
