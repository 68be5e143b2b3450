//! Finds the message that a receipt names, without I/O.
//!
//! Many SMSCs give the id in hexadecimal when a message is submitted and in decimal in its receipt, or the
//! other way round. So `10` may name three messages. The addresses of the receipt decide between them, and
//! then the way in which the SMSC has written its earlier receipts.

use serde::{Deserialize, Serialize};

use crate::receipt::{Receipt, bounded_id};
use crate::short_message::Submitted;

/// Numbers that have this many digits in common at their end are taken for the same.
const COMMON_DIGITS_MIN: usize = 6;
/// SMPP 3.4 appendix B: the id in the text of a receipt is decimal, and has ten digits.
const DECIMAL_ID_DIGITS: usize = 10;

/// The base of the id in a receipt, compared with that in `submit_sm_resp`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Base {
    Same,
    Decimal,
    Hexadecimal,
}

/// A message that an id may name.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) base: Base,
    /// The key of its row; `None` if it has had its receipt.
    pub(crate) key: Option<String>,
    pub(crate) submitted: Submitted,
}

#[derive(Debug)]
pub(crate) enum Choice {
    Unknown,
    /// Only a later receipt can show which one is meant.
    Ambiguous,
    /// With `is_proof`, no other reading of the id fits a message.
    Found {
        candidate: Box<Candidate>,
        is_proof: bool,
    },
}

/// An id without the differences of case and leading zeros.
pub(crate) fn plain_id(id: &str) -> String {
    bounded_id(id.trim_start_matches('0')).to_ascii_lowercase()
}

/// The plain ids of the messages that a receipt with this id may name.
pub(crate) fn readings(id: &str) -> Vec<(String, Base)> {
    let plain = plain_id(id);
    let decimal = plain.parse::<u128>().ok().map(|number| (format!("{number:x}"), Base::Decimal));
    let hexadecimal =
        u128::from_str_radix(&plain, 16).ok().map(|it| (it.to_string(), Base::Hexadecimal));
    let others = [decimal, hexadecimal].into_iter().flatten().filter(|(other, _)| *other != plain);
    others.chain([(plain.clone(), Base::Same)]).collect()
}

/// Whether a plain id can only be a hexadecimal number.
pub(crate) fn is_hexadecimal(id: &str) -> bool {
    id.bytes().all(|byte| byte.is_ascii_hexdigit()) && id.bytes().any(|byte| !byte.is_ascii_digit())
}

/// Chooses among the messages that `id` of a receipt may name. `usual` is the base that the SMSC has
/// proved last. `has_hexadecimal_ids` says whether any waiting message has an id with letters.
pub(crate) fn choose(
    (receipt, id): (&Receipt, &str),
    mut candidates: Vec<Candidate>,
    usual: Option<Base>,
    has_hexadecimal_ids: impl Fn() -> bool,
) -> Choice {
    let [source, _] = &receipt.addresses;
    if receipt.is_unmarked {
        candidates.retain(|it| is_same_number(source, &it.submitted.message.to));
    }
    // SMSCs differ in the order of the addresses, and some name neither party.
    let fit = |candidate: &Candidate| {
        let names = |party: &str| receipt.addresses.iter().any(|it| is_same_number(it, party));
        (names(&candidate.submitted.message.to), names(&candidate.submitted.message.from))
    };
    // An id that no row has must not find another sender's text by a base that the SMSC does not use.
    if receipt.addresses.iter().any(|it| it.len() >= COMMON_DIGITS_MIN) {
        candidates.retain(|it| it.base == Base::Same || Some(it.base) == usual || fit(it).0);
    }
    let best = candidates.iter().map(fit).max();
    candidates.retain(|candidate| Some(fit(candidate)) == best);
    let is_proof = candidates.len() == 1 && readings(id).len() > 1;
    let find = |base| candidates.iter().position(|it| it.base == base);
    let at = match (usual.and_then(find), find(Base::Same), find(Base::Decimal)) {
        _ if candidates.len() <= 1 => 0,
        (Some(usual), _, _) => usual,
        (None, Some(same), Some(decimal)) if has_hexadecimal_ids() => {
            let is_literal = candidates.get(same).is_some_and(|it| it.submitted.id == id);
            match id.starts_with('0') {
                true if is_literal => same,
                true if id.len() == DECIMAL_ID_DIGITS => decimal,
                true | false => return Choice::Ambiguous,
            }
        }
        (None, Some(same), _) => same,
        (None, None, Some(decimal)) if has_hexadecimal_ids() => decimal,
        (None, None, _) => return Choice::Ambiguous,
    };
    match candidates.into_iter().nth(at) {
        Some(candidate) => Choice::Found { candidate: Box::new(candidate), is_proof },
        None => Choice::Unknown,
    }
}

/// An SMSC may write a number in its national form.
fn is_same_number(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|number| number.trim_start_matches(['+', '0']));
    let (short, long) = if one.len() < other.len() { (one, other) } else { (other, one) };
    short == long || (short.len() >= COMMON_DIGITS_MIN && long.ends_with(short))
}
