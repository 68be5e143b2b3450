//! Turns an uploaded file into the UTF-8 text that is stored (XML 1.0 §4.3.3 and appendix F).

use std::ops::Range;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::fault::Fault;

/// The size of a script in UTF-8. It is the size of the largest item in the cluster.
pub(crate) const BYTES_MAX: usize = 64 * 1024;

/// Decodes a file. The text has no byte order mark, its lines end in LF, and its declaration names no other
/// encoding than UTF-8.
///
/// # Errors
/// The file is too large, or is not in the encoding that it names.
pub fn decode(file: &[u8]) -> Result<String, Fault> {
    let too_large = || Fault::new(1, format!("a script may have {} KiB", BYTES_MAX / 1024));
    // UTF-16 with CRLF needs up to four bytes for one of the stored text.
    if file.len() > 4 * BYTES_MAX {
        return Err(too_large());
    }
    let (encoding, mark_bytes) = Encoding::for_bom(file).unwrap_or_else(|| (encoding_of(file), 0));
    let (text, is_damaged) =
        encoding.decode_without_bom_handling(file.get(mark_bytes..).unwrap_or_default());
    let mut text = text.replace("\r\n", "\n").replace('\r', "\n");
    if is_damaged {
        let offset = text.find(char::REPLACEMENT_CHARACTER).unwrap_or(0);
        let cause = format!("this is not {}: save the file as UTF-8", encoding.name());
        return Err(Fault::at(&text, offset, cause));
    }
    if let Some(label) = declared_label(&text) {
        text.replace_range(label, "UTF-8");
    }
    if text.len() > BYTES_MAX { Err(too_large()) } else { Ok(text) }
}

/// The encoding of a file without a byte order mark.
fn encoding_of(file: &[u8]) -> &'static Encoding {
    match file {
        [0, 1..=255, ..] => return UTF_16BE,
        [1..=255, 0, ..] => return UTF_16LE,
        _ => {}
    }
    // Editors save UTF-8 without changing the declaration, and text in a code page is hardly ever valid UTF-8.
    if str::from_utf8(file).is_ok() {
        return UTF_8;
    }
    let text = String::from_utf8_lossy(file);
    let label = declared_label(&text).and_then(|label| text.get(label));
    let declared = label.and_then(|label| Encoding::for_label(label.as_bytes()));
    declared.filter(|encoding| encoding.is_ascii_compatible()).unwrap_or(UTF_8)
}

/// The position of the encoding's name in the XML declaration.
fn declared_label(text: &str) -> Option<Range<usize>> {
    if !text.trim_start().starts_with("<?xml") {
        return None;
    }
    let (declaration, _) = text.split_once("?>")?;
    let (_, rest) = declaration.split_once("encoding")?;
    let (_, rest) = rest.split_once(['"', '\''])?;
    let (label, _) = rest.split_once(['"', '\''])?;
    let start = declaration.len() - rest.len();
    Some(start..start + label.len())
}
