//! Decodes files: byte-order marks, UTF-16, code pages, line ends.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use unicode_normalization::{IsNormalized, UnicodeNormalization as _, is_nfc_quick};

/// The number of bytes that are examined to recognise UTF-16 without a byte-order mark.
const SAMPLE: usize = 4_096;

/// The text of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text {
    /// With `\n` or `\r\n` at the ends of lines, without a byte-order mark.
    pub text: String,
    /// The file names no encoding and is not UTF-8: letters beyond ASCII are guesses.
    pub guessed: bool,
}

impl Text {
    /// Decodes a whole file.
    ///
    /// # Errors
    /// The file is damaged, or not a text.
    pub fn of(bytes: Vec<u8>) -> Result<Text, String> {
        let (encoding, mark) = match Encoding::for_bom(&bytes) {
            Some((encoding, mark)) => (encoding, mark),
            None => (wide(&bytes).unwrap_or(UTF_8), 0),
        };
        let (text, guessed) = if encoding == UTF_8 {
            let bytes = if mark > 0 { bytes[mark..].to_vec() } else { bytes };
            match String::from_utf8(bytes) {
                Ok(text) => (text, false),
                Err(error) => (code_page(error.as_bytes())?, true),
            }
        } else {
            let (text, bad) = encoding.decode_without_bom_handling(&bytes[mark..]);
            if bad {
                return Err(format!("the file is damaged: it is not a whole {}", encoding.name()));
            }
            (text.into_owned(), false)
        };
        if text.contains('\0') {
            return Err("this is not a text file".to_owned());
        }
        // Classic Mac line ends, which some spreadsheets still offer.
        let text = match text.contains('\n') {
            false if text.contains('\r') => text.replace('\r', "\n"),
            _ => text,
        };
        if text.is_ascii() {
            return Ok(Text { text, guessed });
        }
        // macOS writes `ü` as two characters in some files, and phones send one (RFC 8265 §3.3).
        let text = match is_nfc_quick(text.chars()) {
            IsNormalized::Yes => text,
            IsNormalized::No | IsNormalized::Maybe => text.nfc().collect(),
        };
        Ok(Text { text, guessed })
    }

    /// Like [`Text::of`], for texts in which every letter matters, such as passwords.
    ///
    /// # Errors
    /// As for [`Text::of`], or the encoding would be a guess.
    pub fn certain(bytes: Vec<u8>) -> Result<String, String> {
        let text = Text::of(bytes)?;
        if text.guessed {
            let bad = text.text.lines().position(|line| !line.is_ascii()).unwrap_or(0);
            return Err(format!("line {} is not UTF-8: save the file as UTF-8", bad + 1));
        }
        Ok(text.text)
    }
}

impl Text {
    /// The entries of a file that has one in each line, trimmed and with their line numbers. Blank
    /// lines and comments are left out. An entry whose letters are guesses is an error.
    pub fn lines(&self) -> impl Iterator<Item = (usize, Result<&str, String>)> {
        let entries = (1..).zip(self.text.lines()).filter(|(_, line)| is_entry(line));
        entries.map(|(number, line)| match self.guessed && !line.is_ascii() {
            true => {
                let message = "this line is in an unknown code page: save the file as UTF-8";
                (number, Err(message.to_owned()))
            }
            false => (number, Ok(trim(line))),
        })
    }
}

/// Whether a line is neither blank nor a comment.
pub fn is_entry(line: &str) -> bool {
    let line = trim(line);
    !line.is_empty() && !line.starts_with(['#', ';']) && !line.starts_with("//")
}

/// UTF-16 without a mark: every other byte of mostly Latin text is 0.
fn wide(bytes: &[u8]) -> Option<&'static Encoding> {
    let sample = bytes.get(..bytes.len().min(SAMPLE) & !1)?;
    let zeros = |odd: usize| sample.iter().skip(odd).step_by(2).filter(|b| **b == 0).count();
    let (even, odd, most) = (zeros(0), zeros(1), sample.len() / 2);
    match (even * 10 > most * 7, odd * 10 > most * 7) {
        (false, true) => Some(UTF_16LE),
        (true, false) => Some(UTF_16BE),
        _ => None,
    }
}

/// Decodes text in an unknown code page. Only ASCII letters are certain: all code pages share them.
fn code_page(bytes: &[u8]) -> Result<String, String> {
    if bytes.contains(&0) {
        return Err("this is not a text file".to_owned());
    }
    Ok(WINDOWS_1252.decode_without_bom_handling(bytes).0.into_owned())
}

/// Whether a character is invisible: marks of direction and width, which are copied along with
/// numbers from web pages and address books.
pub fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Removes white space and invisible characters at both ends.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || is_invisible(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> (String, bool) {
        let Text { text, guessed } = Text::of(bytes.to_vec()).unwrap();
        (text, guessed)
    }

    #[test]
    fn every_usual_encoding_gives_the_same_text() {
        let text = "+49,grün\n";
        let wide = |order: fn(u16) -> [u8; 2], mark: bool| -> Vec<u8> {
            let mark = mark.then_some(0xfeff);
            mark.into_iter().chain(text.encode_utf16()).flat_map(order).collect()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            b"+49,gru\xcc\x88n\n".to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            wide(u16::to_le_bytes, true),
            wide(u16::to_be_bytes, true),
            wide(u16::to_le_bytes, false),
            wide(u16::to_be_bytes, false),
        ] {
            assert_eq!(read(&bytes), (text.to_owned(), false), "{bytes:?}");
        }
        assert_eq!(read(b"+49,gr\xfcn\n"), (text.to_owned(), true));
        assert_eq!(read(b"a\rb"), ("a\nb".to_owned(), false));
        assert_eq!(read(b""), (String::new(), false));
    }

    #[test]
    fn files_without_text_or_with_an_unknown_encoding_are_refused() {
        assert!(Text::of(b"PK\x03\x04\0\0\xff".to_vec()).is_err());
        assert!(Text::of(b"\xff\xfea\0b".to_vec()).unwrap_err().contains("UTF-16LE"));
        let refused = Text::certain(b"one\ngr\xfcn\n".to_vec()).unwrap_err();
        assert_eq!(refused, "line 2 is not UTF-8: save the file as UTF-8");
    }
}
