//! The reader of the stream, and the writer.

use proptest::prelude::*;

use super::*;
use crate::reader::{DEPTH_MAX, STANZA_BYTES_MAX};

/// The parts behind the greeting, if the stream comes in pieces of this size.
fn read(text: &str, piece: usize) -> Result<Vec<StreamPart>, String> {
    let (mut reader, mut parts) = (Reader::new(), Vec::new());
    for mut rest in [GREETING, text].concat().as_bytes().chunks(piece) {
        while let Some(part) = reader.read(&mut rest).map_err(|error| error.to_string())? {
            parts.push(part);
        }
        assert!(rest.is_empty());
    }
    Ok(parts.split_off(2))
}

#[test]
fn rfc6120_11_1_a_dtd_a_comment_and_an_instruction_end_the_stream() {
    for bad in ["<!DOCTYPE a [<!ENTITY x 'y'>]>", "<!-- a -->", "<?run this?>"] {
        assert!(read(bad, 7).is_err(), "{bad}");
    }
    for bad in ["<!DOCTYPE stream SYSTEM 'stream.dtd'><stream>", "HTTP/1.1 400", "</a>"] {
        assert!(Reader::new().read(&mut bad.as_bytes()).is_err(), "{bad}");
    }
}

#[test]
fn a_large_deep_or_malformed_stanza_loses_its_content_and_the_next_one_is_read() {
    let large = "x".repeat(STANZA_BYTES_MAX);
    let nested = |depth| format!("{}{}", "<a>".repeat(depth), "</a>".repeat(depth));
    let reserved = "'http://www.w3.org/XML/1998/namespace'";
    for (attribute, content) in [
        (String::new(), format!("<body>{large}</body>")),
        (String::new(), "<a/>".repeat(20_000)),
        (String::new(), nested(DEPTH_MAX)),
        (String::new(), nested(20_000)),
        (format!("pad='{large}'"), String::new()),
        (String::new(), "&own;".to_owned()),
        (String::new(), "<a>\u{1}</b>".to_owned()),
        // Prosody writes `xml:x='1'` and `<xml:a/>` like this.
        (format!("xmlns:ns1={reserved} ns1:x='1'"), String::new()),
        (String::new(), format!("<a xmlns={reserved}/>")),
    ] {
        let text = format!("<message id='1' {attribute}>{content}</message><next/>");
        let first = StreamPart::Unreadable(Element::new("message").with("id", "1"));
        assert_eq!(read(&text, 4_096), Ok(vec![first, StreamPart::Stanza(Element::new("next"))]));
    }
    let allowed = format!("{}<message>{}</message>", " ".repeat(100_000), nested(DEPTH_MAX - 1));
    assert!(matches!(read(&allowed, 4_096).unwrap()[..], [StreamPart::Stanza(_)]));
}

#[test]
fn markup_in_a_value_or_in_cdata_ends_no_stanza() {
    let text = "<a b='/>\"' c=\"'>\"><![CDATA[</a>]>]]]></a >";
    let element = Element::new("a").with("b", "/>\"").with("c", "'>").with_text("</a>]>]");
    assert_eq!(read(text, 1), Ok(vec![StreamPart::Stanza(element)]));
}

proptest! {
    #[test]
    fn any_text_stays_text(text in "[\\x00-\\x7f\u{e9}\u{ffff}\u{1f600}]{1,30}", piece in 1..20_usize) {
        let element = |text: &str| Element::new("message").with("id", text).and_text("body", text);
        let is_forbidden = |c: char| (c < ' ' && !"\t\r\n".contains(c)) || c == '\u{ffff}';
        let shown = element(&text.replace(is_forbidden, "\u{fffd}"));
        prop_assert_eq!(read(&element(&text).to_string(), piece), Ok(vec![StreamPart::Stanza(shown)]));
    }
}
