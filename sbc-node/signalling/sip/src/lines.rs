//! Finds line ends in a text, 64 bytes at a time, and single bytes in short texts, 16 at a time.
//! Parsing message heads and SDPs spends most of its time on this. With `memchr` instead, a call
//! takes 15 % more instructions in the core.
//!
//! Header values are a few dozen bytes long. General search functions for long texts spend more
//! time on choosing their method than a whole search takes here.

/// Number of bytes examined together.
const BLOCK: usize = 64;
const CHUNK: usize = 16;

/// Walks a message line by line.
pub(crate) struct Lines<'a> {
    data: &'a [u8],
    begin: usize,
    /// Start of the next line.
    next: usize,
    /// Start of the block that `controls` describes.
    block: usize,
    /// Control characters of the block that have not been reached yet.
    controls: u64,
    /// See [`Lines::odd`].
    odd: bool,
}

/// One line, without its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LineSpan {
    /// Position of its CRLF or LF.
    pub(crate) end: usize,
    /// Start of the next line.
    pub(crate) next: usize,
}

impl<'a> Lines<'a> {
    /// Starts at the byte `begin`.
    #[inline]
    pub(crate) fn new(data: &'a [u8], begin: usize) -> Self {
        let controls = data.get(begin..).map_or(0, |rest| of_block(data, rest, controls));
        Lines { data, begin, next: begin, block: begin, controls, odd: false }
    }

    /// Whether the text passed so far needs a closer look: it has a non-ASCII byte or a control
    /// character that is not part of a line end.
    #[inline]
    pub(crate) fn odd(&self) -> bool {
        self.odd
    }

    /// The next line; `None` when no LF is left.
    #[inline]
    pub(crate) fn next_line(&mut self) -> Option<LineSpan> {
        loop {
            while self.controls != 0 {
                let end = self.block + self.controls.trailing_zeros() as usize;
                self.controls &= self.controls - 1;
                let next = match self.data.get(end..) {
                    Some([b'\r', b'\n', ..]) => {
                        // If the LF is in the next block, it is found again there.
                        self.controls &= self.controls.wrapping_sub(1);
                        end + 2
                    }
                    Some([b'\n', ..]) if end >= self.next => end + 1,
                    Some([b'\n', ..]) => continue,
                    _ => {
                        self.odd = true;
                        continue;
                    }
                };
                self.next = next;
                return Some(LineSpan { end, next });
            }
            self.block += BLOCK;
            let rest = self.data.get(self.block..).filter(|rest| !rest.is_empty())?;
            self.controls = of_block(self.data, rest, controls);
        }
    }

    /// A part of the text passed so far; `None` if [`odd`](Lines::odd) is set.
    #[inline]
    pub(crate) fn text(&self, from: usize, to: usize) -> Option<&'a str> {
        let text = self.data.get(from..to)?;
        if self.odd || from < self.begin || to > self.next {
            return None;
        }
        debug_assert!(text.is_ascii());
        // SAFETY: `next_line` has looked at every byte from `begin` to `next`. For each non-ASCII
        // one it sets `odd`, which is never reset.
        Some(unsafe { std::str::from_utf8_unchecked(text) })
    }
}

/// The start of every line except the first: the position after each LF.
#[inline]
pub fn line_starts(data: &[u8]) -> impl Iterator<Item = usize> {
    let mut block = 0;
    let mut feeds = of_block(data, data, feeds);
    std::iter::from_fn(move || {
        while feeds == 0 {
            block += BLOCK;
            let rest = data.get(block..).filter(|rest| !rest.is_empty())?;
            feeds = of_block(data, rest, self::feeds);
        }
        let feed = block + feeds.trailing_zeros() as usize;
        feeds &= feeds - 1;
        Some(feed + 1)
    })
}

/// Applies `mask` to the first block of `rest`, which is the end of `data`.
#[inline]
fn of_block(data: &[u8], rest: &[u8], mask: fn(&[u8; BLOCK]) -> u64) -> u64 {
    match rest.first_chunk::<BLOCK>() {
        Some(block) => mask(block),
        None => of_last_block(data, rest, mask),
    }
}

#[cold]
fn of_last_block(data: &[u8], rest: &[u8], mask: fn(&[u8; BLOCK]) -> u64) -> u64 {
    match data.last_chunk::<BLOCK>() {
        Some(block) if !rest.is_empty() => mask(block) >> (BLOCK - rest.len()),
        _ => {
            let mut block = [b' '; BLOCK];
            if let Some(begin) = block.get_mut(..rest.len()) {
                begin.copy_from_slice(rest);
            }
            mask(&block)
        }
    }
}

#[inline]
fn feeds(block: &[u8; BLOCK]) -> u64 {
    let (chunks, _) = block.as_chunks::<CHUNK>();
    chunks.iter().rev().fold(0, |mask, chunk| mask << CHUNK | u64::from(equal(chunk, b'\n')))
}

/// Marks control characters and non-ASCII bytes, lowest bit first.
#[cfg(target_arch = "x86_64")]
#[inline]
fn controls(block: &[u8; BLOCK]) -> u64 {
    use std::arch::x86_64::{
        _mm_add_epi8, _mm_cmpgt_epi8, _mm_loadu_si128, _mm_movemask_epi8, _mm_set1_epi8,
    };
    let (chunks, _) = block.as_chunks::<CHUNK>();
    let printable = chunks.iter().rev().fold(0, |mask, chunk| {
        // SAFETY: SSE2 is part of x86_64, and the load takes the 16 bytes of `chunk`, aligned or not.
        let found = unsafe {
            let bytes = _mm_loadu_si128(chunk.as_ptr().cast());
            // After adding one, DEL and non-ASCII bytes are negative or zero.
            let more = _mm_add_epi8(bytes, _mm_set1_epi8(1));
            _mm_movemask_epi8(_mm_cmpgt_epi8(more, _mm_set1_epi8(0x20)))
        };
        mask << CHUNK | u64::from(found.cast_unsigned())
    });
    !printable
}

/// Marks which of 16 bytes equal `wanted`, lowest bit first.
#[cfg(target_arch = "x86_64")]
#[inline]
pub(crate) fn equal(chunk: &[u8; CHUNK], wanted: u8) -> u32 {
    use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_loadu_si128, _mm_movemask_epi8, _mm_set1_epi8};
    // SAFETY: as in `controls`.
    let found = unsafe {
        let bytes = _mm_loadu_si128(chunk.as_ptr().cast());
        _mm_movemask_epi8(_mm_cmpeq_epi8(bytes, _mm_set1_epi8(wanted.cast_signed())))
    };
    found.cast_unsigned()
}

/// Marks which of 16 bytes are blanks or control characters except DEL, lowest bit first.
#[cfg(target_arch = "x86_64")]
#[inline]
fn blanks(chunk: &[u8; CHUNK]) -> u32 {
    use std::arch::x86_64::{
        _mm_cmpeq_epi8, _mm_loadu_si128, _mm_min_epu8, _mm_movemask_epi8, _mm_set1_epi8,
    };
    // SAFETY: as in `controls`.
    let found = unsafe {
        let bytes = _mm_loadu_si128(chunk.as_ptr().cast());
        _mm_movemask_epi8(_mm_cmpeq_epi8(bytes, _mm_min_epu8(bytes, _mm_set1_epi8(0x20))))
    };
    found.cast_unsigned()
}

#[cfg(not(target_arch = "x86_64"))]
fn controls(block: &[u8; BLOCK]) -> u64 {
    by_bytes(block, |b| !matches!(b, b' '..=b'~'))
}

#[cfg(not(target_arch = "x86_64"))]
#[inline]
pub(crate) fn equal(chunk: &[u8; CHUNK], wanted: u8) -> u32 {
    u32::try_from(by_bytes(chunk, |b| b == wanted)).unwrap_or(0)
}

#[cfg(not(target_arch = "x86_64"))]
#[inline]
fn blanks(chunk: &[u8; CHUNK]) -> u32 {
    u32::try_from(by_bytes(chunk, |b| b <= b' ')).unwrap_or(0)
}

/// Marks the bytes for which `is` returns true, one byte at a time.
#[cfg(any(test, not(target_arch = "x86_64")))]
fn by_bytes(bytes: &[u8], is: impl Fn(u8) -> bool) -> u64 {
    (0..).zip(bytes).fold(0, |mask, (n, b)| mask | u64::from(is(*b)) << n)
}

/// First position of `wanted`.
#[inline]
pub fn position(text: &[u8], wanted: u8) -> Option<usize> {
    first(text, |chunk| equal(chunk, wanted))
}

/// First position of `wanted`, a quote, a blank or a control character; the length of `text` if
/// there is none.
#[inline]
pub(crate) fn end_of_word(text: &[u8], wanted: u8) -> usize {
    let ends = |chunk: &[u8; CHUNK]| equal(chunk, wanted) | equal(chunk, b'"') | blanks(chunk);
    first(text, ends).unwrap_or(text.len())
}

/// First position of `a` or `b`.
#[inline]
pub fn position2(text: &[u8], a: u8, b: u8) -> Option<usize> {
    first(text, |chunk| equal(chunk, a) | equal(chunk, b))
}

#[inline]
fn first(text: &[u8], mask: impl Fn(&[u8; CHUNK]) -> u32) -> Option<usize> {
    let (chunks, rest) = text.as_chunks::<CHUNK>();
    let mut at = 0;
    for chunk in chunks {
        let found = mask(chunk);
        if found != 0 {
            return Some(at + found.trailing_zeros() as usize);
        }
        at += CHUNK;
    }
    if rest.is_empty() {
        return None;
    }
    let found = match text.last_chunk::<CHUNK>() {
        // Some of these bytes were examined before.
        Some(last) => mask(last) >> (CHUNK - rest.len()),
        None => mask(&filled(words(rest))) & ((1 << rest.len()) - 1),
    };
    (found != 0).then(|| at + found.trailing_zeros() as usize)
}

/// Whether `is` returns true for any byte. It runs on many bytes at once, so it should be a few
/// comparisons.
#[inline]
pub(crate) fn any(text: &[u8], is: impl Fn(u8) -> bool) -> bool {
    #[inline]
    fn of<const N: usize>(bytes: &[u8; N], is: &impl Fn(u8) -> bool) -> bool {
        bytes.iter().fold(false, |found, b| found | is(*b))
    }
    if let Some(last) = text.last_chunk::<CHUNK>() {
        let (chunks, _) = text.as_chunks::<CHUNK>();
        return of(last, &is) || chunks.iter().any(|chunk| of(chunk, &is));
    }
    if let (Some(first), Some(last)) = (text.first_chunk::<8>(), text.last_chunk::<8>()) {
        return of(first, &is) | of(last, &is);
    }
    match (text.first_chunk::<4>(), text.last_chunk::<4>()) {
        (Some(&[a, b, c, d]), Some(&[e, f, g, h])) => of(&[a, b, c, d, e, f, g, h], &is),
        _ => text.iter().any(|b| is(*b)),
    }
}

/// The first 16 bytes as two little-endian numbers, padded with zeros.
#[inline]
pub(crate) fn words(text: &[u8]) -> [u64; 2] {
    let word = |bytes: &[u8; 8]| u64::from_le_bytes(*bytes);
    let half = |bytes: &[u8; 4]| u64::from(u32::from_le_bytes(*bytes));
    if let Some((low, rest)) = text.split_first_chunk::<8>() {
        return match (rest.first_chunk::<8>(), text.last_chunk::<8>()) {
            (Some(high), _) => [word(low), word(high)],
            // `last` overlaps `low` except for its last `rest.len()` bytes.
            (None, Some(last)) => [word(low), word(last) >> 1 >> (63 - 8 * rest.len())],
            (None, None) => [word(low), 0],
        };
    }
    if let (Some(first), Some(last)) = (text.first_chunk::<4>(), text.last_chunk::<4>()) {
        return [half(first) | half(last) << (8 * (text.len() - 4)), 0];
    }
    [text.iter().rev().fold(0, |word, b| word << 8 | u64::from(*b)), 0]
}

#[inline]
fn filled([low, high]: [u64; 2]) -> [u8; CHUNK] {
    (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(data: &[u8], begin: usize) -> (Vec<LineSpan>, bool) {
        let mut lines = Lines::new(data, begin);
        let mut found = Vec::new();
        while let Some(line) = lines.next_line() {
            let text = lines.text(begin, line.next);
            assert_eq!(text.map(str::as_bytes), (!lines.odd()).then(|| &data[begin..line.next]));
            assert_eq!(lines.text(begin, line.next + 1), None);
            found.push(line);
        }
        (found, lines.odd())
    }

    /// Finds the same lines by looking at every byte.
    fn slowly(data: &[u8], begin: usize) -> Vec<LineSpan> {
        let mut found = Vec::new();
        let mut start = begin;
        while let Some(lf) = data[start..].iter().position(|b| *b == b'\n').map(|at| start + at) {
            let end = if lf > start && data[lf - 1] == b'\r' { lf - 1 } else { lf };
            found.push(LineSpan { end, next: lf + 1 });
            start = lf + 1;
        }
        found
    }

    #[test]
    fn an_odd_byte_is_reported_wherever_it_stands() {
        for at in 0..200 {
            for bad in [b'\r', 0, 0xc3] {
                let mut text = vec![b'x'; 200];
                text[at] = bad;
                text.extend_from_slice(b"\r\n");
                assert!(all(&text, 0).1, "{bad} at {at}");
            }
        }
        for before in 0..130 {
            let text = format!("{}\r\n{}\r\n", "a".repeat(before), "b".repeat(70));
            assert!(!all(text.as_bytes(), 0).1, "{before}");
        }
    }

    proptest::proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig {
            failure_persistence: None,
            ..proptest::prelude::ProptestConfig::default()
        })]

        #[test]
        fn lines_are_those_of_a_byte_by_byte_walk(
            data in proptest::collection::vec(
                proptest::sample::select(vec![b'\n', b'\r', b':', b'~', b' ', 0, 0x7f, 0x80, 0xff]), 0..300),
            begin in 0usize..4,
        ) {
            let begin = begin.min(data.len());
            let (found, odd) = all(&data, begin);
            proptest::prop_assert_eq!(found, slowly(&data, begin));
            let starts = slowly(&data, 0).iter().map(|line| line.next).collect::<Vec<_>>();
            proptest::prop_assert_eq!(line_starts(&data).collect::<Vec<_>>(), starts);
            let text = &data[begin..];
            let stray = (0..text.len()).any(|n| text[n] == b'\r' && text.get(n + 1) != Some(&b'\n'));
            proptest::prop_assert_eq!(odd, stray || text.iter().any(|b| *b == 0 || *b >= 0x7f));
            let (blocks, _) = text.as_chunks::<BLOCK>();
            for block in blocks {
                proptest::prop_assert_eq!(
                    controls(block), by_bytes(block, |b| !matches!(b, b' '..=b'~')));
            }
        }

        #[test]
        fn searches_find_what_a_byte_by_byte_walk_finds(
            data in proptest::collection::vec(b' '..b'&', 0..70), a in b' '..b'(', b in b' '..b'(',
        ) {
            let at = |is: &dyn Fn(u8) -> bool| data.iter().position(|b| is(*b));
            proptest::prop_assert_eq!(position(&data, a), at(&|x| x == a));
            proptest::prop_assert_eq!(position2(&data, a, b), at(&|x| x == a || x == b));
            let word = at(&|x| x == a || matches!(x, b' ' | b'"'));
            proptest::prop_assert_eq!(end_of_word(&data, a), word.unwrap_or(data.len()));
            proptest::prop_assert_eq!(any(&data, |x| x == a), at(&|x| x == a).is_some());
            let mut padded = data.clone();
            padded.resize(data.len().max(16), 0);
            proptest::prop_assert_eq!(&filled(words(&data))[..], &padded[..16]);
        }
    }
}
