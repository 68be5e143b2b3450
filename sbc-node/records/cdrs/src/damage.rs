//! Finds the damaged lines of a CDR file, and replaces them from another instance of that file.

use crate::record::{RecordKey, lines};

/// The last line of a filtered read that has met damage. An earlier release ignores it, like every
/// line that is not a CDR.
pub(crate) const MARK: &[u8] = b"\ndamaged\n";

/// Whether a line is neither a CDR nor the start of one. A crash may leave such a start, which was
/// never synced, and a read may meet one that is being written.
pub(crate) fn is_damaged(line: &[u8]) -> bool {
    if RecordKey::of(line).is_some() {
        return false;
    }
    // A closing brace that has become a line end leaves the start of a CDR, and then an empty line.
    // No node writes an empty line.
    if line == b"\n" {
        return true;
    }
    let start = line.strip_suffix(b"\n").unwrap_or(line);
    let parsed = serde_json::from_slice::<serde_json::Value>(start);
    // A changed quote also leaves the JSON unfinished, but the line then ends like a CDR.
    line.ends_with(b"}\n") || !parsed.is_err_and(|error| error.is_eof())
}

pub(crate) fn has_damage(text: &[u8]) -> bool {
    lines(text).any(is_damaged)
}

/// Replaces each run of lines that are not CDRs with the same bytes of `other`, if those are sound.
pub(crate) fn mend(text: &[u8], other: &[u8]) -> Vec<u8> {
    let judged: Vec<_> = lines(text).map(|line| (line, RecordKey::of(line).is_some())).collect();
    let mut mended = text.to_vec();
    let mut start = 0;
    for run in judged.chunk_by(|(_, a), (_, b)| a == b) {
        let end = start + run.iter().map(|(line, _)| line.len()).sum::<usize>();
        if let [(_, false), ..] = run
            && let Some(sound) = other.get(start..end)
            && !has_damage(sound)
        {
            mended[start..end].copy_from_slice(sound);
        }
        start = end;
    }
    mended
}

/// Whether `other` has the CDRs of `text` at the same positions, as far as it goes, and at least one.
pub(crate) fn has_same_records(text: &[u8], other: &[u8]) -> bool {
    let mut has_one = false;
    let mut start = 0;
    for line in lines(text) {
        let Some(there) = other.get(start..start + line.len()) else { break };
        if RecordKey::of(line).is_some() {
            if there != line {
                return false;
            }
            has_one = true;
        }
        start += line.len();
    }
    has_one
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::line;

    #[test]
    fn the_start_of_a_cdr_is_not_damage() {
        let mut whole = line(1, 5).replace('}', r#","a":{"name":"Jü\"","mos":-4.5,"b":null}}"#);
        assert!(!is_damaged(whole.as_bytes()));
        assert!(!is_damaged(b"") && is_damaged(b"\n"));
        whole.pop();
        for length in 1..whole.len() {
            let start = &whole.as_bytes()[..length];
            assert!(!is_damaged(start), "{length}");
            assert_eq!(is_damaged(&[start, b"\n"].concat()), start.ends_with(b"}"), "{length}");
        }
    }

    #[test]
    fn a_changed_byte_that_costs_a_cdr_is_found_and_mended() {
        let sound = [line(1, 5), line(2, 6), line(3, 7)].concat().into_bytes();
        for at in 0..sound.len() {
            let flipped = (0..8).map(|bit| sound[at] ^ (1 << bit));
            for byte in flipped.chain([0, b'\n']) {
                let mut text = sound.clone();
                text[at] = byte;
                if lines(&text).filter_map(RecordKey::of).count() < 3 {
                    assert!(lines(&text).any(is_damaged), "{byte} at {at}");
                    assert_eq!(mend(&text, &sound), sound, "{byte} at {at}");
                    assert_eq!(mend(&text, &sound[..at]), text, "the copy is too short");
                }
            }
        }
    }

    #[test]
    fn two_damaged_instances_mend_each_other() {
        let sound = [line(1, 5), line(2, 6), line(3, 7)].concat().into_bytes();
        let (mut first, mut second) = (sound.clone(), sound.clone());
        first[3..9].fill(0);
        second[sound.len() - 9..].fill(0);
        assert_eq!((mend(&first, &second), mend(&second, &first)), (sound.clone(), sound));
    }
}
