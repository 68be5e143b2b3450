//! The text of a short message: its alphabets (3GPP TS 23.038) and its parts (TS 23.040 §9.2.3.24.1).

use sbc_config::interconnect::Alphabet;

/// `data_coding` for the default alphabet, with one character in each octet.
pub(crate) const GSM: u8 = 0;
pub(crate) const UCS2: u8 = 8;
const ESCAPE: u8 = 0x1b;

/// The characters of the default alphabet, in the order of their codes.
const ALPHABET: &str = "@£$¥èéùìòÇ\nØø\rÅåΔ_ΦΓΛΩΠΨΣΘΞ\u{1b}ÆæßÉ !\"#¤%&'()*+,-./0123456789:;<=>?\
                        ¡ABCDEFGHIJKLMNOPQRSTUVWXYZÄÖÑÜ§¿abcdefghijklmnopqrstuvwxyzäöñüà";
/// The codes that follow an escape.
const EXTENSION: [(u8, char); 10] = [
    (0x0a, '\u{c}'),
    (0x14, '^'),
    (0x28, '{'),
    (0x29, '}'),
    (0x2f, '\\'),
    (0x3c, '['),
    (0x3d, '~'),
    (0x3e, ']'),
    (0x40, '|'),
    (0x65, '€'),
];

/// The position of a part in a long message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartPosition {
    pub(crate) reference: u16,
    pub(crate) total: u8,
    /// From 1.
    pub(crate) number: u8,
}

/// The `data_coding` of a text and its parts, without their headers. No character is cut in two.
pub(crate) fn split(text: &str, alphabet: Alphabet) -> (u8, Vec<Vec<u8>>) {
    let in_default: Option<Vec<_>> = text.chars().map(|c| default_code(c, alphabet)).collect();
    let in_ucs2 = |c: char| {
        let code = c.encode_utf16(&mut [0; 2]).iter().flat_map(|u| u.to_be_bytes()).collect();
        (code, 2 * c.len_utf16())
    };
    let (coding, codes, alone_max, part_max) = match in_default {
        Some(codes) => (GSM, codes, 160, 153),
        None => (UCS2, text.chars().map(in_ucs2).collect(), 140, 134),
    };
    let is_short = codes.iter().map(|(_, width)| width).sum::<usize>() <= alone_max;
    let mut parts = vec![Vec::new()];
    let mut used = 0;
    for (code, width) in codes {
        used += width;
        match parts.last_mut().filter(|_| is_short || used <= part_max) {
            Some(part) => part.extend(code),
            None => {
                parts.push(code);
                used = width;
            }
        }
    }
    (coding, parts)
}

/// A character in the SMSC's alphabet, and its septets. The SMSC converts every alphabet to that of GSM.
fn default_code(c: char, alphabet: Alphabet) -> Option<(Vec<u8>, usize)> {
    let gsm = gsm_code(c)?;
    let septets = gsm.len();
    let code = match alphabet {
        Alphabet::Gsm => gsm,
        Alphabet::Latin1 => vec![u8::try_from(c).ok()?],
        Alphabet::Ascii => vec![u8::try_from(c).ok().filter(u8::is_ascii)?],
    };
    Some((code, septets))
}

fn gsm_code(c: char) -> Option<Vec<u8>> {
    let basic = (0..).zip(ALPHABET.chars()).find(|(code, known)| *known == c && *code != ESCAPE);
    let extended =
        || EXTENSION.iter().find(|(_, known)| *known == c).map(|(code, _)| vec![ESCAPE, *code]);
    basic.map(|(code, _)| vec![code]).or_else(extended)
}

/// The text of a message; `None` if it is binary or in an unknown alphabet.
pub(crate) fn decode(coding: u8, alphabet: Alphabet, data: &[u8]) -> Option<String> {
    match coding {
        // No code of GSM is above 0x7f.
        GSM if alphabet != Alphabet::Gsm || !data.is_ascii() => Some(from_latin1(data)),
        // SMPP 3.4 §5.2.19: IA5 and Latin-1.
        1 | 3 => Some(from_latin1(data)),
        6 => Some(data.iter().copied().map(of_cyrillic).collect()),
        7 => Some(data.iter().copied().map(of_hebrew).collect()),
        // With a message class, or an indication of waiting messages.
        GSM | 0x10..=0x13 | 0xc0..=0xdf | 0xf0..=0xf3 => Some(from_gsm(data)),
        UCS2 | 0x18..=0x1b | 0xe0..=0xef => {
            let units: Vec<u16> =
                data.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
            Some(String::from_utf16_lossy(&units))
        }
        _ => None,
    }
}

pub(crate) fn from_latin1(data: &[u8]) -> String {
    data.iter().copied().map(char::from).collect()
}

/// ISO 8859-5
fn of_cyrillic(code: u8) -> char {
    match code {
        ..=0xa0 | 0xad => code.into(),
        0xf0 => '№',
        0xfd => '§',
        _ => char::from_u32(0x360 + u32::from(code)).unwrap_or(char::REPLACEMENT_CHARACTER),
    }
}

/// ISO 8859-8
fn of_hebrew(code: u8) -> char {
    match code {
        0xaa => '×',
        0xba => '÷',
        0xdf => '‗',
        0xe0..=0xfa => {
            char::from_u32(0x4f0 + u32::from(code)).unwrap_or(char::REPLACEMENT_CHARACTER)
        }
        0xfd => '\u{200e}',
        0xfe => '\u{200f}',
        _ => code.into(),
    }
}

fn from_gsm(data: &[u8]) -> String {
    let basic = |code: u8| ALPHABET.chars().nth(code.into()).filter(|_| code != ESCAPE);
    let mut codes = data.iter().copied();
    let mut text = String::new();
    while let Some(code) = codes.next() {
        let found = match code {
            // TS 23.038 §6.2.1.1: an unknown extension is shown as its character in the alphabet.
            ESCAPE => codes.next().and_then(|code| {
                EXTENSION.iter().find(|(known, _)| *known == code).map(|(_, c)| *c).or(basic(code))
            }),
            _ => basic(code),
        };
        text.push(found.unwrap_or(char::REPLACEMENT_CHARACTER));
    }
    text
}

/// The user data header of a part.
pub(crate) fn header(reference: u8, total: u8, number: u8) -> [u8; 6] {
    [5, 0, 3, reference, total, number]
}

/// The elements of a user data header that the gateway acts on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) position: Option<PartPosition>,
    /// The message is for an application, not for a person (TS 23.040 §9.2.3.24.3 and §9.2.3.24.4).
    pub(crate) has_ports: bool,
}

/// Takes the user data header off a message. `None` if it is malformed.
pub(crate) fn without_header(data: &[u8]) -> Option<(Header, &[u8])> {
    let (length, rest) = data.split_first()?;
    let (mut elements, text) = rest.split_at_checked(usize::from(*length))?;
    let mut position = None;
    let mut has_ports = false;
    while let [id, length, rest @ ..] = elements {
        let (value, next) = rest.split_at_checked(usize::from(*length))?;
        elements = next;
        has_ports |= matches!(id, 4 | 5);
        position = match (id, value) {
            (0, &[reference, total, number]) => {
                Some(PartPosition { reference: reference.into(), total, number })
            }
            (8, &[high, low, total, number]) => {
                Some(PartPosition { reference: u16::from_be_bytes([high, low]), total, number })
            }
            (_, _) => position,
        };
    }
    Some((Header { position, has_ports }, text))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lengths(text: &str) -> (u8, Vec<usize>) {
        let (coding, parts) = split(text, Alphabet::Gsm);
        (coding, parts.iter().map(Vec::len).collect())
    }

    #[test]
    fn a_text_takes_the_default_alphabet_if_it_fits() {
        assert_eq!(ALPHABET.chars().count(), 128);
        assert_eq!(split("@Aà€", Alphabet::Gsm), (GSM, vec![vec![0, 0x41, 0x7f, 0x1b, 0x65]]));
        assert_eq!(
            split("ж😀", Alphabet::Gsm),
            (UCS2, vec![vec![0x04, 0x36, 0xd8, 0x3d, 0xde, 0x00]])
        );
    }

    #[test]
    fn smpp34_5_2_19_the_default_alphabet_is_that_of_the_smsc() {
        assert_eq!(split("@_ü", Alphabet::Latin1), (GSM, vec![b"@_\xfc".to_vec()]));
        assert_eq!(split("€", Alphabet::Latin1).0, UCS2);
        assert_eq!(split("ü", Alphabet::Ascii).0, UCS2);
        assert_eq!(split(&"{".repeat(81), Alphabet::Ascii).1.len(), 2);
        assert_eq!(decode(GSM, Alphabet::Ascii, b"a@b").unwrap(), "a@b");
        assert_eq!(decode(GSM, Alphabet::Gsm, b"\xfc@b").unwrap(), "ü@b");
    }

    #[test]
    fn smpp34_5_2_19_cyrillic_and_hebrew_are_read() {
        assert_eq!(decode(6, Alphabet::Gsm, b"\xb6\xd0\xf1 1").unwrap(), "Жаё 1");
        assert_eq!(decode(7, Alphabet::Gsm, b"\xe0\xfa").unwrap(), "\u{5d0}\u{5ea}");
    }

    #[test]
    fn a_long_text_is_split_between_characters() {
        assert_eq!(lengths(&"a".repeat(160)), (GSM, vec![160]));
        assert_eq!(lengths(&"a".repeat(161)), (GSM, vec![153, 8]));
        assert_eq!(lengths(&"€".repeat(81)), (GSM, vec![152, 10]));
        assert_eq!(lengths(&"ж".repeat(70)), (UCS2, vec![140]));
        assert_eq!(lengths(&"😀".repeat(36)), (UCS2, vec![132, 12]));
    }

    #[test]
    fn a_header_may_have_a_long_reference_and_other_elements() {
        let position = PartPosition { reference: 0x0102, total: 3, number: 2 };
        let data = [9, 0x24, 1, 1, 8, 4, 1, 2, 3, 2, b'x'];
        assert_eq!(
            without_header(&data),
            Some((Header { position: Some(position), has_ports: false }, &b"x"[..]))
        );
        assert_eq!(without_header(&[5, 0, 4, 1, 2, 1]), None);
    }

    proptest! {
        #[test]
        fn each_part_can_be_read_alone(text in "[a-z€{Δж😀\\x1b]{0,400}|[a-z€{Δ]{0,400}|[a-z{@ü]{0,400}") {
            for alphabet in [Alphabet::Gsm, Alphabet::Latin1, Alphabet::Ascii] {
                let (coding, parts) = split(&text, alphabet);
                let read: Option<String> = parts.iter().map(|it| decode(coding, alphabet, it)).collect();
                prop_assert_eq!(read.as_ref(), Some(&text));
            }
        }
    }
}
