//! STIR/SHAKEN signing: the claims about the caller of an INVITE that we send.
//!
//! The edge holds the key and writes the PASSporT (RFC 8225). It also verifies received PASSporTs
//! before the core routes their calls (`consult.rs`).

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

/// The lengths of a number in E.164, with its country code.
const GLOBAL_DIGITS: std::ops::RangeInclusive<usize> = 7..=15;

/// The attestation level (RFC 8588 §4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Attestation {
    /// The caller is our customer and may use the number.
    Full,
    /// The caller is our customer; we do not know whether it may use the number.
    Partial,
    /// The call only entered our network here.
    Gateway,
}

impl Attestation {
    /// The letter in the PASSporT.
    pub fn letter(self) -> char {
        match self {
            Attestation::Full => 'A',
            Attestation::Partial => 'B',
            Attestation::Gateway => 'C',
        }
    }

    pub fn of_letter(letter: &str) -> Option<Attestation> {
        let all = [Attestation::Full, Attestation::Partial, Attestation::Gateway];
        all.into_iter().find(|one| letter.chars().eq([one.letter()]))
    }
}

/// The way in which the calls of a trunk get their attestation level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttestationPolicy {
    Fixed(Attestation),
    /// A for a number that the caller owns, and B for any other.
    ByOwnership,
}

impl AttestationPolicy {
    /// The policy of a trunk whose callers are not our customers.
    pub const GATEWAY: AttestationPolicy = AttestationPolicy::Fixed(Attestation::Gateway);

    pub fn level(self, owns_number: impl FnOnce() -> bool) -> Attestation {
        match self {
            AttestationPolicy::Fixed(level) => level,
            AttestationPolicy::ByOwnership if owns_number() => Attestation::Full,
            AttestationPolicy::ByOwnership => Attestation::Partial,
        }
    }
}

/// The party for which a call is signed. It selects the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Customer<'a> {
    pub trunk: &'a str,
    pub class: Option<&'a str>,
    pub tenant: Option<&'a str>,
}

/// The claims of a PASSporT. Numbers are canonical ([`canonical`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement<'a> {
    /// `shaken` (RFC 8588): this caller calls this number.
    Caller { attestation: Attestation, caller: &'a str, called: &'a str, origid: &'a str },
    /// `div` (RFC 8946): the call for one number was diverted to another.
    Diverted { caller: &'a str, from: &'a str, called: &'a str },
}

/// Writes and reads the values of Identity headers.
pub trait Signer: Send + Sync + fmt::Debug {
    /// `None` if there is no key for the customer, or if signing fails. Both are counted.
    fn sign(
        &self,
        customer: Customer<'_>,
        unix_s: u64,
        statement: &Statement<'_>,
    ) -> Option<String>;

    /// The call as the received PASSporTs describe it together, without verifying them; `None` if
    /// none of them is about the caller.
    fn traced(&self, identities: &[&str]) -> Option<Traced>;
}

/// A call as its PASSporTs describe it. Numbers are canonical.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Traced {
    pub caller: String,
    /// The number that the call was for after the last diversion.
    pub called: String,
}

/// The `origid` of a call, in the form of a UUID (RFC 8588 §5). All targets of the call get the same
/// one, also from a node that has taken it over, so the one in its CDR serves every traceback.
pub fn origid(call: u64, started_ms: u64) -> String {
    let digest = Sha256::new().chain_update(call.to_be_bytes());
    let digest = HEXLOWER.encode(&digest.chain_update(started_ms.to_be_bytes()).finalize());
    let mut digits = digest.chars();
    // RFC 9562 §5.4: the version and the variant have fixed positions.
    let form = "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx".chars();
    form.map(|position| if position == 'x' { digits.next().unwrap_or('0') } else { position })
        .collect()
}

/// The results of the requests to one signing service. All shards share them.
#[derive(Debug, Default)]
pub struct SigningCounts {
    pub signed: AtomicU64,
    pub declined: AtomicU64,
    pub failed: AtomicU64,
    /// The number of failures since the last usable answer, and the cause of the latest.
    failures: Mutex<Option<(u64, String)>>,
}

impl SigningCounts {
    pub fn note_signed(&self) {
        self.signed.fetch_add(1, Relaxed);
        *self.failures.lock() = None;
    }

    pub fn note_declined(&self) {
        self.declined.fetch_add(1, Relaxed);
        *self.failures.lock() = None;
    }

    pub fn note_failure(&self, cause: String) {
        self.failed.fetch_add(1, Relaxed);
        let mut failures = self.failures.lock();
        let before = failures.as_ref().map_or(0, |(count, _)| *count);
        *failures = Some((before + 1, cause));
    }

    /// The number of failures in a row, and the cause of the latest; `None` if the service works.
    pub fn failures(&self) -> Option<(u64, String)> {
        self.failures.lock().clone()
    }
}

/// Whether a canonical number can be one of E.164. A short code or a national number cannot, so
/// nobody can attest a caller's right to it.
pub fn may_be_global(number: &str) -> bool {
    GLOBAL_DIGITS.contains(&number.len())
        && !number.starts_with('0')
        && number.bytes().all(|byte| byte.is_ascii_digit())
}

/// A telephone number without `+` and separators (RFC 8224 §8.3); `None` for a name.
pub fn canonical(user: &str) -> Option<String> {
    let user = user.split(';').next().unwrap_or_default();
    let kept = |c: &char| !matches!(c, '+' | '-' | '.' | '(' | ')' | ' ');
    let number: String = user.chars().filter(kept).collect();
    let is_number = |c: char| c.is_ascii_digit() || matches!(c, '*' | '#');
    (!number.is_empty() && number.chars().all(is_number)).then_some(number)
}

/// The global form (RFC 8224 §8.3) of a number that a trunk sees as `shown`: without the trunk's
/// prefix, and with the country code if the trunk omits it. `known` are the candidates for that
/// form; those that are other numbers are ignored.
pub fn global<'a>(shown: &str, known: impl Iterator<Item = &'a str> + Clone) -> Option<String> {
    let seen = canonical(shown)?;
    let fits = |number: &String| is_form_of(&seen, shown.starts_with('+'), number);
    let mut certain = known.clone().filter(|n| n.starts_with('+')).filter_map(canonical);
    if let Some(number) = certain.find(fits) {
        return Some(number);
    }
    // Without a `+`, up to three more digits may be the country code.
    let mut longer = known.filter_map(canonical).filter(|n| seen.len() > n.len() + 3);
    Some(longer.find(fits).unwrap_or(seen))
}

/// Whether `seen` is another form of a global number: the number with a prefix, or its national
/// form.
fn is_form_of(seen: &str, is_global: bool, number: &str) -> bool {
    /// A match of fewer digits would fit many numbers.
    const SAME_MIN: usize = 6;
    if number.len() < SAME_MIN {
        return seen == number;
    }
    if seen.ends_with(number) {
        return true;
    }
    if is_global {
        return false;
    }
    // Most countries write 0 before a national number, some 8.
    let bare = seen.strip_prefix(['0', '8']).unwrap_or(seen);
    let is_national = |form: &str| form.len() >= SAME_MIN && number.ends_with(form);
    let has_prefix = || {
        let nationals = (1..=3).filter_map(|code| number.get(code..));
        seen.len() > number.len()
            && nationals.filter(|n| n.len() >= SAME_MIN).any(|n| seen.ends_with(n))
    };
    is_national(seen) || is_national(bare) || has_prefix()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc8588_5_the_origid_is_a_uuid_that_only_one_call_has() {
        let groups: Vec<usize> = origid(1, 2).split('-').map(str::len).collect();
        assert_eq!(groups, [8, 4, 4, 4, 12]);
        assert_eq!(origid(1, 2), origid(1, 2));
        assert!(origid(1, 2) != origid(2, 2) && origid(1, 2) != origid(1, 3));
    }

    #[test]
    fn rfc8224_8_3_numbers_are_compared_without_decoration() {
        assert_eq!(canonical("+1 (202) 555-0100").as_deref(), Some("12025550100"));
        assert_eq!(canonical("+12025550100;rn=+1303").as_deref(), Some("12025550100"));
        assert_eq!(canonical("alice"), None);
        assert_eq!(canonical("+"), None);
    }

    #[test]
    fn rfc8224_8_3_a_signed_number_is_global_whatever_the_trunk_wants() {
        let of = |shown, known: &[&str]| global(shown, known.iter().copied()).unwrap();
        for shown in [
            "+12025550101",
            "12025550101",
            "2025550101",
            "0012025550101",
            "99102025550101",
            "991012025550101",
            "#12#12025550101",
            "5550101",
        ] {
            assert_eq!(of(shown, &["100", "+12025550101"]), "12025550101", "{shown}");
        }
        assert_eq!(of("0301234567", &["+49301234567"]), "49301234567");
        assert_eq!(of("84951234567", &["+74951234567"]), "74951234567");
        assert_eq!(of("991012025550101", &["12025550101"]), "12025550101");
        // The trunk's translation has made the number global.
        assert_eq!(of("+12025550101", &["2025550101"]), "12025550101");
        assert_eq!(of("12025550101", &["2025550101"]), "12025550101");
        // Another number in its place, such as that of the switchboard, is signed as it is.
        assert_eq!(of("+493012340", &["+493012342"]), "493012340");
        assert_eq!(of("13025550101", &["+12025550101"]), "13025550101");
        assert_eq!(of("+13025550101", &["+12025550101"]), "13025550101");
        assert_eq!(of("100", &["+12025550100"]), "100");
        assert_eq!(global("alice", ["+12025550101"].into_iter()), None);
    }
}
