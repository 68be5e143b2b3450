//! Lexical helpers of RFC 3261 §25.1: tokens, white space, quoted strings, lists, parameters.
//!
//! Everything works on `&str` slices of the message and copies nothing unless unescaping must.

use std::borrow::Cow;

use crate::lines::{any, end_of_word, position, position2};

const TOKEN: u8 = 1;
const HOST: u8 = 2;
const USER: u8 = 4;

static CLASS: [u8; 256] = build_classes();

const fn build_classes() -> [u8; 256] {
    let mut table = [0u8; 256];
    let mut b = 0u8;
    loop {
        let i = b as usize;
        if b.is_ascii_alphanumeric() {
            table[i] = TOKEN | HOST | USER;
        }
        if matches!(b, b'-' | b'.' | b'!' | b'%' | b'*' | b'_' | b'+' | b'`' | b'\'' | b'~') {
            table[i] |= TOKEN;
        }
        // Underscores are not legal in host names, but Windows domains have them.
        if matches!(b, b'-' | b'.' | b'_') {
            table[i] |= HOST;
        }
        // unreserved, escaped, user-unreserved (§25.1), and '#', which phones dial unescaped.
        let mark = matches!(b, b'-' | b'_' | b'.' | b'!' | b'~' | b'*' | b'\'' | b'(' | b')');
        if mark || matches!(b, b'&' | b'=' | b'+' | b'$' | b',' | b';' | b'?' | b'/' | b'%' | b'#')
        {
            table[i] |= USER;
        }
        if b == u8::MAX {
            return table;
        }
        b += 1;
    }
}

/// Whether a byte may stand in a `token`.
#[inline]
pub fn is_token_byte(b: u8) -> bool {
    CLASS[usize::from(b)] & TOKEN != 0
}

/// Whether `text` is a `token`: not empty, token bytes only.
#[inline]
pub fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(is_token_byte)
}

/// Whether `text` could be a host name (not an address in brackets).
#[inline]
pub(crate) fn is_host_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| CLASS[usize::from(b)] & HOST != 0)
}

/// Whether a byte may stand in the user part of a SIP URI as it is.
#[inline]
pub(crate) fn is_user_byte(b: u8) -> bool {
    CLASS[usize::from(b)] & USER != 0
}

/// Whether a user part has only letters, digits and the characters `+,-._`. Nearly all do; other
/// user parts may be legal as well.
#[inline]
pub(crate) fn is_usual_user(bytes: &[u8]) -> bool {
    !any(bytes, |b| !(is_alphanumeric(b) | matches!(b, b'+'..=b'.') | (b == b'_')))
}

/// Length of the run of host name characters at the start of `bytes`.
#[inline]
pub(crate) fn host_run(bytes: &[u8]) -> usize {
    bytes.iter().position(|b| CLASS[usize::from(*b)] & HOST == 0).unwrap_or(bytes.len())
}

/// Free of branches, so that the compiler can check many bytes at once.
#[inline]
fn is_alphanumeric(b: u8) -> bool {
    ((b | 0x20).wrapping_sub(b'a') < 26) | (b.wrapping_sub(b'0') < 10)
}

/// Strips linear white space from both ends.
#[inline]
pub(crate) fn trim(text: &str) -> &str {
    let bytes = text.as_bytes();
    match (bytes.first(), bytes.last()) {
        (Some(first), Some(last)) if *first > b' ' && *last > b' ' => return text,
        (None, _) | (_, None) => return text,
        (Some(_), Some(_)) => {}
    }
    trim_blanks(text)
}

#[cold]
fn trim_blanks(text: &str) -> &str {
    text.trim_matches([' ', '\t', '\r', '\n'])
}

/// Offset just after a quoted string that begins at `start` (which holds `"`); `None` if unclosed.
pub(crate) fn quoted_end(text: &str, start: usize) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut at = start + 1;
    loop {
        at += position2(bytes.get(at..)?, b'"', b'\\')?;
        if bytes.get(at) == Some(&b'"') {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// Offset of the first of `a` or `b` outside quoted strings (and outside `<>` if `angles`);
/// `text.len()` when there is none or a quote is not closed.
pub(crate) fn find_outside(text: &str, a: u8, b: u8, angles: bool) -> usize {
    let bytes = text.as_bytes();
    let mut at = 0;
    let mut in_angles = false;
    while let Some(&c) = bytes.get(at) {
        if c == b'"' && !in_angles {
            match quoted_end(text, at) {
                Some(end) => at = end,
                None => return bytes.len(),
            }
            continue;
        }
        if in_angles {
            in_angles = c != b'>';
        } else if c == a || c == b {
            return at;
        } else if angles && c == b'<' {
            in_angles = true;
        }
        at += 1;
    }
    bytes.len()
}

/// Whether every quoted string that begins in `text` also ends in it. An open one would swallow
/// whatever is written after it.
#[inline]
pub(crate) fn quotes_closed(text: &str) -> bool {
    !any(text.as_bytes(), |b| b == b'"') || each_quote_is_closed(text)
}

fn each_quote_is_closed(text: &str) -> bool {
    let mut at = 0;
    while let Some(open) = position(text.as_bytes().get(at..).unwrap_or_default(), b'"') {
        match quoted_end(text, at + open) {
            Some(end) => at = end,
            None => return false,
        }
    }
    true
}

/// The elements of a comma-separated list, trimmed, empty ones skipped (RFC 3261 §7.3.1).
#[derive(Clone, Debug)]
pub struct List<'a> {
    rest: Option<&'a str>,
}

impl<'a> List<'a> {
    /// Splits at commas outside quoted strings and `<>`.
    #[inline]
    pub fn new(text: &'a str) -> Self {
        List { rest: Some(text) }
    }

    /// An empty list.
    #[inline]
    pub(crate) fn end() -> Self {
        List { rest: None }
    }

    fn next_of_several(&mut self) -> Option<&'a str> {
        loop {
            let text = self.rest?;
            let at = find_outside(text, b',', b',', true);
            self.rest = text.get(at + 1..);
            let element = trim(text.get(..at).unwrap_or(""));
            if !element.is_empty() {
                return Some(element);
            }
        }
    }
}

impl<'a> Iterator for List<'a> {
    type Item = &'a str;

    #[inline]
    fn next(&mut self) -> Option<&'a str> {
        let text = self.rest?;
        // Most lists have one element.
        if position(text.as_bytes(), b',').is_some() {
            return self.next_of_several();
        }
        self.rest = None;
        Some(trim(text)).filter(|element| !element.is_empty())
    }
}

/// Parameters after a header value, a URI or a MIME type: `;a=b;c;d="e"`.
///
/// Holds the raw text. Names match in any case; values are returned as written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Params<'a>(pub &'a str);

impl<'a> Params<'a> {
    /// Value of the first parameter called `name`; `Some("")` when it has none.
    /// Quotes of a quoted value are kept: see [`unquote`].
    #[inline]
    pub fn get(self, name: &str) -> Option<&'a str> {
        self.get_inlined(name)
    }

    /// [`Params::get`] for the parameters of every message, whose names are then compared as constants.
    #[inline(always)]
    pub(super) fn get_inlined(self, name: &str) -> Option<&'a str> {
        if self.0.is_empty() {
            return None;
        }
        self.leading(name).or_else(|| self.search(name))
    }

    /// The first parameter in the usual spelling: `;name=value` in the given case, no blank, no quote.
    #[inline(always)]
    fn leading(self, name: &str) -> Option<&'a str> {
        let (own, value) = self.0.strip_prefix(';')?.split_at_checked(name.len())?;
        let value = value.strip_prefix('=').filter(|_| own == name)?;
        let end = end_of_word(value.as_bytes(), b';');
        matches!(value.as_bytes().get(end), None | Some(b';')).then(|| value.get(..end))?
    }

    fn search(self, name: &str) -> Option<&'a str> {
        match self.pieces() {
            Some(mut pieces) => pieces.find_map(|piece| piece.value_of(name)),
            None => {
                let found = self.iter().find(|(n, _)| n.eq_ignore_ascii_case(name));
                found.map(|(_, v)| v.unwrap_or(""))
            }
        }
    }

    /// The parameters one by one, for text with neither blanks nor quotes. `None` for other text,
    /// which needs [`Params::iter`].
    #[inline]
    pub(super) fn pieces(self) -> Option<Pieces<'a>> {
        let odd = |b| (b <= b' ') | (b == b'"');
        (self.0.starts_with(';') && !any(self.0.as_bytes(), odd)).then_some(Pieces(self.0))
    }

    /// Whether a parameter of that name is there, with or without value.
    pub fn has(self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Each `(name, value)` in order.
    pub fn iter(self) -> ParamIter<'a> {
        ParamIter { rest: self.0 }
    }

    pub fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }
}

/// The iterator of [`Params::pieces`].
pub(super) struct Pieces<'a>(&'a str);

/// One parameter, with its leading semicolon.
#[derive(Clone, Copy)]
pub(super) struct Piece<'a>(pub(super) &'a str);

impl<'a> Iterator for Pieces<'a> {
    type Item = Piece<'a>;

    #[inline]
    fn next(&mut self) -> Option<Piece<'a>> {
        let behind = self.0.as_bytes().get(1..)?;
        let end = position(behind, b';').map_or(self.0.len(), |at| at + 1);
        let (piece, rest) = self.0.split_at_checked(end)?;
        self.0 = rest;
        Some(Piece(piece))
    }
}

impl<'a> Piece<'a> {
    /// Its value, `""` if it has none; `None` if the parameter has another name.
    #[inline]
    pub(super) fn value_of(self, name: &str) -> Option<&'a str> {
        let (own, value) = self.0.get(1..)?.split_at_checked(name.len())?;
        if !own.eq_ignore_ascii_case(name) {
            return None;
        }
        if value.is_empty() { Some("") } else { value.strip_prefix('=') }
    }
}

/// The iterator of [`Params::iter`].
#[derive(Clone, Debug)]
pub struct ParamIter<'a> {
    rest: &'a str,
}

impl<'a> Iterator for ParamIter<'a> {
    type Item = (&'a str, Option<&'a str>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let bytes = self.rest.as_bytes();
            let mut begin = 0;
            while let Some(b';' | b' ' | b'\t') = bytes.get(begin) {
                begin += 1;
            }
            let one = bytes.get(begin..).filter(|one| !one.is_empty())?;
            let mut end = begin + position2(one, b';', b'"').unwrap_or(one.len());
            if bytes.get(end) == Some(&b'"') {
                let text = self.rest.get(begin..).unwrap_or("");
                end = begin + find_outside(text, b';', b';', false);
            }
            let one = bytes.get(begin..end).unwrap_or_default();
            let equals = position(one, b'=').map(|at| begin + at);
            let text = self.rest;
            self.rest = text.get(end + 1..).unwrap_or("");
            match equals {
                Some(at) => {
                    let name = trim(text.get(begin..at).unwrap_or(""));
                    let value = trim(text.get(at + 1..end).unwrap_or(""));
                    return Some((name, Some(value)));
                }
                None => {
                    let one = trim(text.get(begin..end).unwrap_or(""));
                    if !one.is_empty() {
                        return Some((one, None));
                    }
                }
            }
        }
    }
}

/// The text of a token or quoted string: without quotes, quoted pairs resolved.
pub fn unquote(text: &str) -> Cow<'_, str> {
    let text = trim(text);
    let Some(inner) = text.strip_prefix('"').map(|t| t.strip_suffix('"').unwrap_or(t)) else {
        return Cow::Borrowed(text);
    };
    if position(inner.as_bytes(), b'\\').is_none() {
        return Cow::Borrowed(inner);
    }
    let mut out = String::with_capacity(inner.len());
    let mut chars = inner.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => out.extend(chars.next()),
            c => out.push(c),
        }
    }
    Cow::Owned(out)
}

/// `text` as a quoted string: quotes around, `"` and `\` escaped, control characters dropped.
pub fn quote(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars().filter(|c| !c.is_control()) {
        if matches!(c, '"' | '\\') {
            out.push('\\');
        }
        out.push(c);
    }
    out.push('"');
    out
}

/// Resolves `%hh` (RFC 3261 §19.1.2). Bytes that are not UTF-8 become U+FFFD.
pub fn percent_decode(text: &str) -> Cow<'_, str> {
    if position(text.as_bytes(), b'%').is_none() {
        return Cow::Borrowed(text);
    }
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&b, tail)) = rest.split_first() {
        rest = tail;
        match (b, tail.first().copied().and_then(hex), tail.get(1).copied().and_then(hex)) {
            (b'%', Some(high), Some(low)) => {
                out.push(high << 4 | low);
                rest = tail.get(2..).unwrap_or_default();
            }
            _ => out.push(b),
        }
    }
    Cow::Owned(String::from_utf8_lossy(&out).into_owned())
}

pub(crate) fn hex(b: u8) -> Option<u8> {
    match b {
        b'0'..=b'9' => Some(b - b'0'),
        b'a'..=b'f' => Some(b - b'a' + 10),
        b'A'..=b'F' => Some(b - b'A' + 10),
        _ => None,
    }
}

/// A decimal number with nothing around it: digits only, no sign, no overflow.
#[inline]
pub(crate) fn number(text: &str) -> Option<u64> {
    number_in(text.as_bytes())
}

/// [`number`] for bytes.
#[inline]
pub(crate) fn number_in(text: &[u8]) -> Option<u64> {
    if text.is_empty() || text.len() > 19 {
        return long_number(text);
    }
    let mut value = 0u64;
    for b in text {
        if !b.is_ascii_digit() {
            return None;
        }
        value = value * 10 + u64::from(b - b'0');
    }
    Some(value)
}

/// Leading zeros are legal in 1*DIGIT.
#[cold]
fn long_number(text: &[u8]) -> Option<u64> {
    let zeros = text.iter().take_while(|b| **b == b'0').count();
    match text.get(zeros..) {
        Some([]) => (zeros > 0).then_some(0),
        Some(short) if short.len() <= 19 => number_in(short),
        _ => None,
    }
}

/// A decimal `u32`.
#[inline]
pub(crate) fn number_u32(text: &str) -> Option<u32> {
    number(text).and_then(|n| u32::try_from(n).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_split_outside_quotes_and_angles() {
        let all: Vec<_> = List::new(r#" "a, \"b" <sip:a,b@c> , , <sip:x> ;q=1,y"#).collect();
        assert_eq!(all, [r#""a, \"b" <sip:a,b@c>"#, "<sip:x> ;q=1", "y"]);
        assert_eq!(List::new("").count(), 0);
        assert_eq!(List::new("\"unclosed, x").count(), 1);
    }

    #[test]
    fn params_keep_quoted_separators() {
        let params = Params(r#" ; a=1;B ; c = "x;y=\"z" ;; d="#);
        let all: Vec<_> = params.iter().collect();
        assert_eq!(
            all,
            [("a", Some("1")), ("B", None), ("c", Some(r#""x;y=\"z""#)), ("d", Some(""))]
        );
        assert_eq!(params.get("b"), Some(""));
        assert_eq!(params.get("C").map(unquote).as_deref(), Some("x;y=\"z"));
        assert_eq!(params.get("e"), None);
    }

    proptest::proptest! {
        /// The quick search finds the same value as the full iterator, however the text is written.
        #[test]
        fn a_parameter_is_found_either_way(text in "[;;; =\"abAB1]{0,24}", name in "[aAbB]{1,2}") {
            let params = Params(&text);
            let found = params.iter().find(|(n, _)| n.eq_ignore_ascii_case(&name));
            let found = found.map(|(_, value)| value.unwrap_or(""));
            proptest::prop_assert_eq!(params.search(&name), found);
            proptest::prop_assert_eq!(params.get(&name), found);
        }
    }

    #[test]
    fn numbers_are_digits_only() {
        for (text, value) in [
            ("0", Some(0)),
            ("0009", Some(9)),
            ("00000000000000000000000000042", Some(42)),
            ("9999999999999999999", Some(9_999_999_999_999_999_999)),
            ("18446744073709551616", None),
            ("-1", None),
            ("+1", None),
            ("", None),
            ("1 ", None),
        ] {
            assert_eq!(number(text), value, "{text}");
        }
    }

    #[test]
    fn quoting_round_trips_and_drops_controls() {
        assert_eq!(quote("a\"b\\c\r\nd\0"), "\"a\\\"b\\\\cd\"");
        assert_eq!(unquote(&quote("say \"hi\" \\o/")), "say \"hi\" \\o/");
        assert_eq!(percent_decode("a%40b%2"), "a@b%2");
    }
}
