//! The MID in the header extension of an RTP packet (RFC 9143 §15.2), in both forms of RFC 8285.

use std::ops::Range;

const HAS_EXTENSION: u8 = 0x10;
const ONE_BYTE: [u8; 2] = [0xbe, 0xde];
/// The lowest four bits are free for the application.
const TWO_BYTES: [u8; 2] = [0x10, 0x00];
/// The highest ID of the one-byte form. The next one ends the list of elements.
const ONE_BYTE_ID_MAX: u8 = 14;
/// The longest value of the one-byte form. Longer MIDs are not written.
const MID_MAX: usize = 16;

/// The header extension of a packet.
struct Extension {
    /// The offset of its header.
    start: usize,
    /// The offset of the payload.
    end: usize,
    /// The length of each element's header: 1 or 2. 0 for a profile that has no such elements.
    form: usize,
}

/// One element of a header extension.
pub(super) struct Element {
    extension: Extension,
    value: Range<usize>,
}

/// The end of the fixed header and the contributing sources.
fn extension_at(packet: &[u8]) -> Option<usize> {
    Some(12 + usize::from(packet.first()? & 0x0f) * 4)
}

impl Extension {
    /// `None` if the packet has no extension.
    fn of(packet: &[u8]) -> Option<Extension> {
        if packet.first()? & HAS_EXTENSION == 0 {
            return None;
        }
        let start = extension_at(packet)?;
        let &[profile, variant, high, low] = packet.get(start..)?.first_chunk()?;
        let form = if [profile, variant] == ONE_BYTE {
            1
        } else if [profile, variant & 0xf0] == TWO_BYTES {
            2
        } else {
            0
        };
        let end = start + 4 + usize::from(u16::from_be_bytes([high, low])) * 4;
        (end <= packet.len()).then_some(Extension { start, end, form })
    }
}

/// The element with an ID.
pub(super) fn find(packet: &[u8], wanted: u8) -> Option<Element> {
    let extension = Extension::of(packet).filter(|extension| extension.form != 0)?;
    let elements = packet.get(..extension.end)?;
    let mut at = extension.start + 4;
    loop {
        let (id, len) = match (*elements.get(at)?, extension.form) {
            // Padding.
            (0, _) => {
                at += 1;
                continue;
            }
            (first, 1) if first >> 4 > ONE_BYTE_ID_MAX => return None,
            (first, 1) => (first >> 4, (first & 0x0f) + 1),
            (id, _) => (id, *elements.get(at + 1)?),
        };
        let value = at + extension.form..at + extension.form + usize::from(len);
        if id == wanted {
            return (value.end <= extension.end).then_some(Element { extension, value });
        }
        at = value.end;
    }
}

impl Element {
    pub(super) fn value<'p>(&self, packet: &'p [u8]) -> &'p [u8] {
        packet.get(self.value.clone()).unwrap_or_default()
    }

    /// Turns the element into padding, and removes an extension that has nothing else. Returns the packet's
    /// new length.
    pub(super) fn remove(self, packet: &mut [u8]) -> usize {
        let Extension { start, end, form } = self.extension;
        packet.get_mut(self.value.start - form..self.value.end).unwrap_or_default().fill(0);
        if packet.get(start + 4..end).unwrap_or_default().iter().any(|byte| *byte != 0) {
            return packet.len();
        }
        packet.copy_within(end.., start);
        if let Some(first) = packet.first_mut() {
            *first &= !HAS_EXTENSION;
        }
        packet.len() - (end - start)
    }
}

/// Adds a MID to the packet in `buffer[..len]`, and returns its new length. An extension that cannot take
/// the element is replaced. `None` if the packet stays as it is.
pub(super) fn insert(buffer: &mut [u8], len: usize, id: u8, mid: &[u8]) -> Option<usize> {
    let packet = buffer.get(..len).filter(|_| (1..=MID_MAX).contains(&mid.len()))?;
    let start = extension_at(packet).filter(|start| *start <= len)?;
    let former = Extension::of(packet);
    let payload = former.as_ref().map_or(start, |extension| extension.end);
    let usual_form = if id > ONE_BYTE_ID_MAX { 2 } else { 1 };
    let present = former.filter(|extension| extension.form >= usual_form);
    let form = present.as_ref().map_or(usual_form, |extension| extension.form);
    let mid_len = u8::try_from(mid.len()).ok()?;
    let element_len = (form + mid.len()).next_multiple_of(4);
    // The new element comes first, so the rest of the packet moves as a whole.
    let (moved, former_len) = match &present {
        Some(extension) => (start + 4, extension.end - start - 4),
        None => (payload, 0),
    };
    let words = u16::try_from((former_len + element_len) / 4).ok()?;
    let target = start + 4 + element_len;
    let new_len = len + target - moved;
    let grown = buffer.get_mut(..len.max(new_len))?;
    grown.copy_within(moved..len, target);
    *grown.first_mut()? |= HAS_EXTENSION;
    let (header, element) = grown.get_mut(start..target)?.split_first_chunk_mut::<4>()?;
    if present.is_none() {
        header[..2].copy_from_slice(if form == 1 { &ONE_BYTE } else { &TWO_BYTES });
    }
    header[2..].copy_from_slice(&words.to_be_bytes());
    let head: &[u8] = if form == 1 { &[id << 4 | (mid_len - 1)] } else { &[id, mid_len] };
    let bytes = head.iter().chain(mid).chain(std::iter::repeat(&0));
    element.iter_mut().zip(bytes).for_each(|(slot, byte)| *slot = *byte);
    Some(new_len)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rtp::GROWTH_MAX;

    fn packet(extension: &[u8]) -> Vec<u8> {
        let first = if extension.is_empty() { 0x80 } else { 0x90 };
        [&[first, 96, 0, 1, 0, 0, 0, 2, 0, 0, 0, 3][..], extension, b"picture"].concat()
    }

    fn with_mid(packet: &[u8], id: u8, mid: &[u8]) -> Option<Vec<u8>> {
        let mut buffer = [packet, &[0xff; GROWTH_MAX - media_crypto::srtp::GROWTH_MAX]].concat();
        let len = insert(&mut buffer, packet.len(), id, mid)?;
        Some(buffer[..len].to_vec())
    }

    #[test]
    fn rfc8285_4_a_mid_joins_the_elements_of_either_form() {
        let cases: [(&[u8], u8, &[u8]); 4] = [
            (&[], 4, &[0xbe, 0xde, 0, 1, 0x40, b'1', 0, 0]),
            (&[], 20, &[0x10, 0, 0, 1, 20, 1, b'1', 0]),
            (
                &[0xbe, 0xde, 0, 1, 0x11, 7, 7, 0],
                4,
                &[0xbe, 0xde, 0, 2, 0x40, b'1', 0, 0, 0x11, 7, 7, 0],
            ),
            (&[0x10, 0, 0, 1, 1, 2, 7, 7], 4, &[0x10, 0, 0, 2, 4, 1, b'1', 0, 1, 2, 7, 7]),
        ];
        for (before, id, after) in cases {
            assert_eq!(with_mid(&packet(before), id, b"1"), Some(packet(after)));
        }
        let foreign = packet(&[0xab, 0xcd, 0, 2, 1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(with_mid(&foreign, 4, b"1"), with_mid(&packet(&[]), 4, b"1"));
    }

    #[test]
    fn other_elements_stay_when_the_mid_is_removed() {
        let mut both = packet(&[0xbe, 0xde, 0, 2, 0x11, 7, 7, 0, 0x41, b'1', b'2', 0]);
        let element = find(&both, 4).unwrap();
        assert_eq!(element.value(&both), b"12");
        let len = element.remove(&mut both);
        assert_eq!(both[..len], packet(&[0xbe, 0xde, 0, 2, 0x11, 7, 7, 0, 0, 0, 0, 0]));
    }

    proptest! {
        #[test]
        fn a_mid_that_was_added_is_found_and_leaves_no_trace(id in 1..=255u8, mid in "[a-z0-9]{1,16}") {
            let mut marked = with_mid(&packet(&[]), id, mid.as_bytes()).unwrap();
            let element = find(&marked, id).unwrap();
            prop_assert_eq!(element.value(&marked), mid.as_bytes());
            let len = element.remove(&mut marked);
            prop_assert_eq!(&marked[..len], packet(&[]));
        }

        #[test]
        fn any_extension_is_read_within_its_packet(
            profile in prop::sample::select(vec![ONE_BYTE, TWO_BYTES]),
            words in 0..6u8,
            elements in prop::collection::vec(prop_oneof![0..4u8, any::<u8>()], 0..24),
            id in 1..20u8,
        ) {
            let mut data = packet(&[&profile[..], &[0, words], &elements].concat());
            if let Some(marked) = with_mid(&data, id, b"a") {
                prop_assert_eq!(find(&marked, id).unwrap().value(&marked), b"a");
            }
            if let Some(element) = find(&data, id) {
                prop_assert!((12..=data.len()).contains(&element.remove(&mut data)));
            }
        }
    }
}
