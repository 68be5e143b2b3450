//! Hides DTMF in a traced message. The length stays, so that `Content-Length` remains right. The
//! core has removed the secrets before (`sbc_contract::redact`).

use bytes::Bytes;
use sbc_contract::sip::{self, HeaderName, Limits};

/// Parts of the content types that carry DTMF: `application/dtmf-relay`, `application/dtmf`,
/// `application/kpml-response+xml` (RFC 4730), `audio/telephone-event` and their relatives.
const DTMF_TYPES: [&str; 3] = ["dtmf", "kpml-response", "telephone-event"];

/// A message with `x` in place of DTMF digits: they may be a PIN.
pub fn without_digits(message: &Bytes) -> Bytes {
    // RFC 3261 §7.5: line ends may come before the start line.
    let request = message.trim_ascii_start();
    if !request.starts_with(b"INFO ") && !request.starts_with(b"NOTIFY ") {
        return message.clone();
    }
    let Ok(parsed) = sip::parse(message.clone(), &Limits::NONE) else { return message.clone() };
    let kind = parsed.header(HeaderName::ContentType).unwrap_or_default().to_ascii_lowercase();
    // A trace also has the bytes beyond `Content-Length`.
    let start = message.len() - request.len() + body_start(request);
    let body = message.get(start..).unwrap_or_default();
    // The parts of a multipart body name their own types.
    let parts = match kind.starts_with("multipart/") {
        true => String::from_utf8_lossy(body).to_ascii_lowercase(),
        false => String::new(),
    };
    let has_dtmf_type = DTMF_TYPES.iter().any(|key| kind.contains(key) || parts.contains(key));
    // A message is traced before the rules of its trunk, which may correct its type.
    let has_signal = body.get(..7).is_some_and(|name| name.eq_ignore_ascii_case(b"signal="));
    if !has_dtmf_type && !has_signal {
        return message.clone();
    }
    let mut masked = message.to_vec();
    for line in masked.get_mut(start..).unwrap_or_default().split_mut(|byte| *byte == b'\n') {
        let shown = shown_bytes(line);
        hide(line.get_mut(shown..).unwrap_or_default());
    }
    masked.into()
}

/// The offset of the body: after the first empty line.
fn body_start(message: &[u8]) -> usize {
    let lines = message.split_inclusive(|byte| *byte == b'\n');
    let mut start = 0;
    for line in lines {
        start += line.len();
        if line == b"\r\n" || line == b"\n" {
            break;
        }
    }
    start
}

/// The number of bytes at the start of a line of such a body that are known to hold no DTMF digit.
fn shown_bytes(line: &[u8]) -> usize {
    let begins = |word: &[u8]| line.get(..word.len()).is_some_and(|s| s.eq_ignore_ascii_case(word));
    if begins(b"signal=") {
        b"signal=".len()
    } else if begins(b"duration=") && line.iter().skip(9).all(|b| b" \r0123456789".contains(b)) {
        line.len()
    } else {
        0
    }
}

fn hide(text: &mut [u8]) {
    text.iter_mut().filter(|byte| **byte != b'\r').for_each(|byte| *byte = b'x');
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request(method: &str, kind: &str, body: &str) -> Bytes {
        let length = body.len();
        format!(
            "{method} sip:a SIP/2.0\r\nVia: SIP/2.0/UDP a;branch=z9hG4bK1\r\nCall-ID: a\r\n\
             CSeq: 5 {method}\r\n{kind}\r\nContent-Length: {length}\r\n\r\n{body}"
        )
        .into()
    }

    #[test]
    fn dtmf_is_hidden_in_every_kind_of_body() {
        let relay = "Content-Type: application/dtmf-relay";
        let part = "--b\r\nContent-Type: application/dtmf\r\n\r\n7";
        let hidden_part = part.replace(|c| c != '\r' && c != '\n', "x");
        for (method, kind, body, wanted) in [
            ("INFO", relay, "Signal=5\r\nDuration=160\r\n", "Signal=x\r\nDuration=160\r\n"),
            ("INFO", relay, "signal = #\r\n", "xxxxxxxxxx\r\n"),
            ("INFO", relay, "Duration=9;Signal=1", "xxxxxxxxxxxxxxxxxxx"),
            ("INFO", "c: Application/DTMF", "*", "x"),
            ("INFO", "Content-Type: multipart/mixed;boundary=b", part, &hidden_part),
            (
                "NOTIFY",
                "c: application/kpml-response+xml",
                "<k digits=\"12\"/>",
                "xxxxxxxxxxxxxxxx",
            ),
            ("INFO", "Content-Type: text/plain", "Signal=5", "Signal=x"),
            ("INFO", "Content-Type: text/plain", "5 dtmf", "5 dtmf"),
            ("NOTIFY", "c: message/sipfrag", "SIP/2.0 200 OK", "SIP/2.0 200 OK"),
        ] {
            assert_eq!(without_digits(&request(method, kind, body)), request(method, kind, wanted));
        }
    }

    #[test]
    fn dtmf_is_hidden_after_leading_line_ends_and_beyond_the_content_length() {
        let framed = |before: &str, body: &str, after: &str| {
            let message = request("INFO", "c: application/dtmf", body);
            Bytes::from([before.as_bytes(), &message[..], after.as_bytes()].concat())
        };
        assert_eq!(without_digits(&framed("\r\n", "5", "")), framed("\r\n", "x", ""));
        assert_eq!(without_digits(&framed("", "", "5")), framed("", "", "x"));
    }

    proptest! {
        #[test]
        fn no_digit_of_a_dtmf_body_is_shown(
            kind in "(Content-Type|c|CONTENT-TYPE) ?:( |\r\n )?application/(dtmf-relay|DTMF)",
            body in "(([Ss]ignal ?= ?|d=|[ -~]{0,5})[1-9*#]\r?\n?){1,4}",
        ) {
            let message = request("INFO", &kind, &body);
            let shown = without_digits(&message);
            let (head, shown_body) = shown.split_at(message.len() - body.len());
            prop_assert!(message.starts_with(head) && shown_body.len() == body.len());
            prop_assert!(!shown_body.iter().any(|byte| b"123456789*#".contains(byte)), "{shown:?}");
        }

        #[test]
        fn every_beginning_of_a_message_keeps_its_length(body in "(?s).{0,20}", cut in 0..220usize) {
            let whole = request("INFO", "c: application/dtmf-relay", &body);
            let length = cut.min(whole.len());
            prop_assert_eq!(without_digits(&whole.slice(..length)).len(), length);
        }
    }
}
