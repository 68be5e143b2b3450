//! Creates Call-IDs, tags and branches, and reads the shard hint that they carry.
//!
//! A call lives on the shard that its hint selects. The hint of a call is that of its first
//! request. Every Call-ID, tag and branch created for any leg of the call contains it. So
//! [`HintKey::of_message`] finds the same hint in every later message of every leg, on every node
//! and for any number of shards, from the message alone.
//!
//! The hint of a foreign Call-ID is a keyed hash of it. Someone who sees only the other leg can
//! therefore not tell which Call-ID it belongs to, nor aim a flood at one shard.
//!
//! All forms are lower-case hexadecimal: Call-ID `hint(8) random(24)`, tag `hint(8) random(12)`,
//! branch `z9hG4bK hint(8) node(4) random(12)`. In a cluster, a tag is `hint(8) node(2) random(10)`.
//! A foreign value of the same form is read as if it were ours. That is harmless, because it is
//! read the same way every time.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use siphasher::sip::SipHasher24;
use std::fmt;
use std::hash::Hasher as _;

use crate::registrar::DomainAliases;
use crate::sip::NameAddr;
use crate::sip::value::FromValue;
use sbc_sip::lines::{line_starts, position};

/// The magic cookie of RFC 3261 §8.1.1.7.
pub const MAGIC_COOKIE: &str = "z9hG4bK";

/// 32 bits that select the shard of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardHint(pub u32);

/// The secret key for the hints of foreign Call-IDs. All nodes of a cluster share it, because a
/// node carries on the calls of another that is down.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct HintKey([u64; 2]);

impl fmt::Debug for HintKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HintKey")
    }
}

impl HintKey {
    pub fn new(secret: u128) -> Self {
        let half = |n: u128| u64::try_from(n & u128::from(u64::MAX)).unwrap_or(0);
        HintKey([half(secret), half(secret >> 64)])
    }

    /// Derives the key from a secret text.
    pub fn derive(secret: &[u8]) -> Self {
        use sha2::{Digest, Sha256};
        let digest =
            Sha256::new().chain_update(b"sbc shard hint\0").chain_update(secret).finalize();
        let secret = digest.iter().take(16).fold(0, |n: u128, &b| n << 8 | u128::from(b));
        HintKey::new(secret)
    }

    /// A number for `text` that nobody can compute without the key. Hints do not have this
    /// property: a stranger sees the hint of a text of his choice in the identifiers that we
    /// create.
    pub fn token(&self, text: &str) -> u64 {
        use sha2::{Digest, Sha256};
        let key = || self.0.iter().flat_map(|half| half.to_be_bytes()).collect::<Vec<u8>>();
        let digest = Sha256::new().chain_update(key()).chain_update(text).chain_update(key());
        digest.finalize().iter().take(8).fold(0, |n, &byte| n << 8 | u64::from(byte))
    }

    /// Hides the Call-ID of one leg for use on the other leg, because many Call-IDs contain an
    /// address. Every node can [`HintKey::unveil`] it.
    pub fn veil(&self, text: &str) -> String {
        let seal = self.token(&format!("veil {text}"));
        let mut out = format!("{seal:016x}");
        for (byte, mask) in text.bytes().zip(self.mask(seal)) {
            out.push_str(&format!("{:02x}", byte ^ mask));
        }
        out
    }

    /// The Call-ID that [`HintKey::veil`] has hidden; `None` for any other text.
    pub fn unveil(&self, text: &str) -> Option<String> {
        let (seal, rest) = text.as_bytes().split_at_checked(16)?;
        let seal = hex_value(seal)?;
        let bytes = rest.chunks(2).map(|two| u8::try_from(hex_value(two)?).ok());
        let plain = bytes.zip(self.mask(seal)).map(|(byte, mask)| Some(byte? ^ mask));
        let plain = String::from_utf8(plain.collect::<Option<_>>()?).ok()?;
        (self.token(&format!("veil {plain}")) == seal).then_some(plain)
    }

    /// The key stream with which the Call-ID under this `seal` is XORed.
    fn mask(&self, seal: u64) -> impl Iterator<Item = u8> + '_ {
        (0u16..).flat_map(move |n| self.token(&format!("mask {seal:016x} {n}")).to_be_bytes())
    }

    /// The unguessable URI parameter in our Contact by which requests of a trunk that we have registered
    /// with are recognised. It is the same on every node of a cluster.
    pub fn line(&self, trunk: &str, aor: &str) -> String {
        format!("{:016x}", self.token(&format!("line {trunk} {aor}")))
    }

    /// The hint of a Call-ID: the one it contains if we created it, otherwise its keyed hash.
    pub fn of_call_id(&self, call_id: &[u8]) -> ShardHint {
        carried::<CALL_ID_LEN>(call_id).unwrap_or_else(|| self.hash(call_id))
    }

    /// The hint of any other text that has an owning shard, such as an address of record.
    pub fn hash(&self, text: &[u8]) -> ShardHint {
        let hash = siphash(self.0, text);
        ShardHint(u32::try_from((hash ^ hash >> 32) & u64::from(u32::MAX)).unwrap_or(0))
    }
}

impl ShardHint {
    /// The hint in a tag; `None` unless it has our form.
    pub fn of_tag(tag: &[u8]) -> Option<Self> {
        carried::<TAG_LEN>(tag)
    }

    /// Index of the shard, below `shards`. Zero shards count as one.
    pub fn shard(self, shards: u32) -> u32 {
        self.0 % shards.max(1)
    }
}

/// The part that the two tags of [`Ids::tag_pair`] have in common; `None` for a tag without our
/// form.
pub fn shared_part(tag: &str) -> Option<&str> {
    ShardHint::of_tag(tag.as_bytes()).and(tag.get(..TAG_LEN - 1))
}

/// Whether a tag names `node` as its maker. That can also be true of a tag from an earlier release or
/// from another cluster.
pub fn is_made_by(tag: &str, node: u16) -> bool {
    let unique =
        ShardHint::of_tag(tag.as_bytes()).and_then(|_| hex_value(tag.as_bytes().get(8..)?));
    unique.is_some_and(|unique| unique == with_maker(unique, node))
}

/// The unique part of a tag, with the lowest byte of a node's number.
fn with_maker(random: u64, node: u16) -> u64 {
    u64::from(node & 0xff) << MAKER_AT | random & ((1 << MAKER_AT) - 1)
}

const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";
const CALL_ID_LEN: usize = 32;
const TAG_LEN: usize = 20;
const BRANCH_LEN: usize = 31;
/// Position of the node's number in the unique part of a branch; the 48 bits below are random.
const NODE_AT: u32 = 48;
/// Position of the node's byte in the unique part of a tag. RFC 3261 §19.3 asks for 32 random bits.
const MAKER_AT: u32 = 40;

/// A short ASCII string of fixed length, stored inline.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Token<const N: usize>([u8; N]);

pub type CallId = Token<CALL_ID_LEN>;
pub type Tag = Token<TAG_LEN>;

impl<const N: usize> Token<N> {
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("minted from ASCII only")
    }

    /// Writes the lowest `len` hexadecimal digits of `value` at position `at`.
    fn put_hex(&mut self, at: usize, len: usize, value: u64) {
        for (n, byte) in self.0[at..at + len].iter_mut().rev().enumerate() {
            *byte = HEX_DIGITS[(value >> (4 * n) & 0xf) as usize];
        }
    }
}

impl Tag {
    fn new(hint: ShardHint, unique: u64) -> Self {
        let mut token = Token([0; TAG_LEN]);
        token.put_hex(0, 8, u64::from(hint.0));
        token.put_hex(8, 12, unique);
        token
    }
}

impl<const N: usize> std::ops::Deref for Token<N> {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl<const N: usize> fmt::Display for Token<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl<const N: usize> fmt::Debug for Token<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// A branch that we created (RFC 3261 §8.1.1.7); 12 bytes instead of its 31 characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Branch {
    pub hint: ShardHint,
    unique: u64,
}

impl Branch {
    /// The branch of a proxy, which follows from its request (RFC 3261 §16.11). It names no node.
    pub fn derived(hint: ShardHint, unique: u64) -> Self {
        Branch { hint, unique }
    }

    /// Reads the value of a `branch` parameter; `None` unless it has our form.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let hex = value.strip_prefix(MAGIC_COOKIE.as_bytes())?;
        if value.len() != BRANCH_LEN {
            return None;
        }
        let (hint, unique) = hex.split_at_checked(8)?;
        Some(Branch {
            hint: ShardHint(u32::try_from(hex_value(hint)?).ok()?),
            unique: hex_value(unique)?,
        })
    }

    /// The number of the node that created it.
    pub fn node(&self) -> u16 {
        u16::try_from(self.unique >> NODE_AT).unwrap_or(0)
    }

    pub fn token(&self) -> Token<BRANCH_LEN> {
        let mut token = Token([0; BRANCH_LEN]);
        token.0[..MAGIC_COOKIE.len()].copy_from_slice(MAGIC_COOKIE.as_bytes());
        token.put_hex(7, 8, u64::from(self.hint.0));
        token.put_hex(15, 16, self.unique);
        token
    }
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.token().as_str())
    }
}

/// Creates identifiers with a seedable, cryptographically strong generator (RFC 3261 §19.3 requires
/// tags that nobody can guess).
pub struct Ids {
    rng: StdRng,
    hints: HintKey,
    node: u16,
}

impl Ids {
    /// For tests and replay: the same seed gives the same identifiers.
    pub fn from_seed(seed: u64) -> Self {
        Ids { rng: StdRng::seed_from_u64(seed), hints: HintKey::default(), node: 0 }
    }

    /// Seeded with 256 bits; in production these are entropy from the operating system.
    pub fn new(seed: [u8; 32], hints: HintKey) -> Self {
        Ids { rng: StdRng::from_seed(seed), hints, node: 0 }
    }

    /// Sets the number of this node in its cluster.
    pub fn of_node(mut self, node: u16) -> Self {
        self.node = node;
        self
    }

    /// The key for the hints of foreign Call-IDs.
    pub fn hints(&self) -> &HintKey {
        &self.hints
    }

    /// The generator itself, for nonces and jitter.
    pub fn rng(&mut self) -> &mut StdRng {
        &mut self.rng
    }

    pub fn call_id(&mut self, hint: ShardHint) -> CallId {
        let mut token = Token([0; CALL_ID_LEN]);
        token.put_hex(0, 8, u64::from(hint.0));
        token.put_hex(8, 16, self.rng.next_u64());
        token.put_hex(24, 8, u64::from(self.rng.next_u32()));
        token
    }

    pub fn tag(&mut self, hint: ShardHint) -> Tag {
        Tag::new(hint, self.unique_part_of_tag())
    }

    fn unique_part_of_tag(&mut self) -> u64 {
        let random = self.rng.next_u64();
        if self.node == 0 { random } else { with_maker(random, self.node) }
    }

    /// Our tags in the two dialogs of a subscription. They differ in their last digit alone, so that
    /// [`shared_part`] is the same for both.
    pub fn tag_pair(&mut self, hint: ShardHint) -> [Tag; 2] {
        let unique = self.unique_part_of_tag();
        [unique & !1, unique | 1].map(|unique| Tag::new(hint, unique))
    }

    /// The tag of a stateless response. The same topmost Via gives the same tag, because its branch
    /// identifies the request (RFC 3261 §8.2.7).
    pub fn tag_for(&self, hint: ShardHint, via: &str) -> Tag {
        Tag::new(hint, siphash(self.hints.0, via.as_bytes()))
    }

    /// A new branch. Its topmost bits contain the number of this node, so that another node that
    /// receives the response can pass it on.
    pub fn branch(&mut self, hint: ShardHint) -> Branch {
        let random = self.rng.next_u64() & ((1 << NODE_AT) - 1);
        Branch { hint, unique: u64::from(self.node) << NODE_AT | random }
    }
}

impl fmt::Debug for Ids {
    /// The generator's state would reveal future tags.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ids")
    }
}

impl HintKey {
    /// The shard hint of a whole SIP message as received, without parsing it.
    ///
    /// Responses: the topmost Via's branch, if it is ours. Requests: the To tag, if it is ours; so
    /// a dialog that Replaces moved to another call keeps the shard of that call. REGISTER: the
    /// address of record. Otherwise the Call-ID, which counts as empty if it is missing.
    pub fn of_message(&self, message: &[u8]) -> ShardHint {
        self.of_message_with(message, None)
    }

    /// Like [`HintKey::of_message`]. A REGISTER for an alias of a domain belongs to the shard that
    /// has the bindings of the user at that domain.
    pub fn of_message_with(&self, message: &[u8], aliases: Option<&DomainAliases>) -> ShardHint {
        let (hint, call_id, to) = scan(message);
        let user = if message.starts_with(b"REGISTER ") { to } else { None };
        let of_user = || Some(self.hash(aor_in(user?, aliases)?.as_bytes()));
        hint.or_else(of_user).unwrap_or_else(|| self.of_call_id(call_id))
    }

    /// The shard hint of a message at a proxy. A request has that of its Call-ID: its tags are not ours, even
    /// if a B2BUA behind the proxy has given them our form.
    pub fn of_proxied(&self, message: &[u8]) -> ShardHint {
        if message.starts_with(b"SIP/2.0 ") {
            return self.of_message(message);
        }
        for begin in line_starts(message) {
            let rest = message.get(begin..).unwrap_or_default();
            match rest {
                [b'c' | b'C', b'a' | b'A', ..] | [b'i' | b'I', ..] => {}
                [] | [b'\n', ..] | [b'\r', b'\n', ..] => break,
                _ => continue,
            }
            let (name, value) = header(rest);
            if eq(name, b"call-id") || eq(name, b"i") {
                return self.of_call_id(value);
            }
        }
        self.of_call_id(b"")
    }
}

/// The address of record in a To value, in lower case.
fn aor_in(to: &[u8], aliases: Option<&DomainAliases>) -> Option<String> {
    let to = <NameAddr<'_> as FromValue<'_>>::from_value(std::str::from_utf8(to).ok()?).ok()?;
    let mut aor = crate::registrar::aor_of(&to.uri().ok()?)?;
    if let Some(aliases) = aliases {
        aor = aliases.resolve(aor);
    }
    aor.make_ascii_lowercase();
    Some(aor)
}

/// The hint that a message contains, its Call-ID and its To. Reads no further than necessary.
fn scan(message: &[u8]) -> (Option<ShardHint>, &[u8], Option<&[u8]>) {
    let response = message.starts_with(b"SIP/2.0 ");
    let mut via_seen = false;
    let mut call_id = None;
    let mut to = None;
    for begin in line_starts(message) {
        // The first letters select the lines that may be Via, To or Call-ID, also in compact form. An empty
        // line ends the headers.
        match message.get(begin..).unwrap_or_default() {
            [b'v' | b'V', ..] if response && !via_seen => {}
            [b't' | b'T', ..] if !response && to.is_none() => {}
            [b'c' | b'C', b'a' | b'A', ..] | [b'i' | b'I', ..] if call_id.is_none() => {}
            [] | [b'\n', ..] | [b'\r', b'\n', ..] => break,
            // Another header, or the continuation of a folded one.
            _ => continue,
        }
        let (name, value) = header(message.get(begin..).unwrap_or_default());
        if eq(name, b"via") || eq(name, b"v") {
            via_seen = true;
            let branch = parameter(value, b"branch").and_then(Branch::parse);
            if let Some(branch) = branch {
                return (Some(branch.hint), b"", None);
            }
        } else if eq(name, b"to") || eq(name, b"t") {
            let after_uri = match value {
                [.., b'>'] => &[],
                _ => memchr::memrchr(b'>', value).map_or(value, |at| &value[at..]),
            };
            let tag = parameter(after_uri, b"tag").and_then(ShardHint::of_tag);
            if tag.is_some() {
                return (tag, b"", Some(value));
            }
            to = Some(value);
        } else if eq(name, b"call-id") || eq(name, b"i") {
            call_id = Some(value);
        }
        if call_id.is_some() && (to.is_some() || via_seen) {
            break;
        }
    }
    (None, call_id.unwrap_or_default(), to)
}

/// Name and value of the header at the start of `rest`. The value is still folded, but trimmed.
fn header(rest: &[u8]) -> (&[u8], &[u8]) {
    let mut end = 0;
    while let Some(feed) = position(rest.get(end..).unwrap_or_default(), b'\n') {
        end += feed;
        if !matches!(rest.get(end + 1), Some(b' ' | b'\t')) {
            break;
        }
        end += 1;
    }
    // The last header may lack a line end.
    let end = if rest.get(end) == Some(&b'\n') { end } else { rest.len() };
    let line = rest.get(..end).unwrap_or_default();
    let (name, value) = match position(line, b':') {
        Some(colon) => (line.get(..colon), line.get(colon + 1..)),
        None => (Some(line), None),
    };
    (name.unwrap_or_default().trim_ascii(), value.unwrap_or_default().trim_ascii())
}

/// The value of a `;name=value` parameter, up to the next separator, quote or blank.
fn parameter<'a>(value: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let mut rest = value;
    while let Some(semicolon) = position(rest, b';') {
        rest = rest.get(semicolon + 1..)?;
        let part = rest.get(..position(rest, b';').unwrap_or(rest.len()))?;
        let Some(equals) = position(part, b'=') else { continue };
        let (key, value) = part.split_at(equals);
        if eq(key.trim_ascii(), name) {
            let value = value.get(1..)?.trim_ascii();
            let end = value.iter().position(|b| b" \t\r\n,\"".contains(b)).unwrap_or(value.len());
            return value.get(..end);
        }
    }
    None
}

fn eq(a: &[u8], b: &[u8]) -> bool {
    a.eq_ignore_ascii_case(b)
}

/// The shard hint in an identifier of our own form: exactly `N` lower-case hexadecimal digits.
fn carried<const N: usize>(value: &[u8]) -> Option<ShardHint> {
    if value.len() != N {
        return None;
    }
    let (hint, random) = value.split_at_checked(8)?;
    let ours = random.iter().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if !ours {
        return None;
    }
    u32::try_from(hex_value(hint)?).ok().map(ShardHint)
}

/// Up to 16 lower-case hexadecimal digits.
fn hex_value(digits: &[u8]) -> Option<u64> {
    const NO_DIGIT: u8 = 16;
    static VALUES: [u8; 256] = {
        let mut values = [NO_DIGIT; 256];
        let mut value = 0;
        while value < NO_DIGIT {
            values[HEX_DIGITS[value as usize] as usize] = value;
            value += 1;
        }
        values
    };
    let mut number = 0;
    let mut seen = 0;
    for value in digits.iter().map(|digit| VALUES[usize::from(*digit)]) {
        number = number << 4 | u64::from(value);
        seen |= value;
    }
    // Any byte that is not a digit has left the bit `NO_DIGIT` in `seen`.
    (seen < NO_DIGIT).then_some(number)
}

/// SipHash-2-4. It must be the same on every node and in every version, because calls must keep
/// their shard while nodes are upgraded.
fn siphash(key: [u64; 2], text: &[u8]) -> u64 {
    let mut hash = SipHasher24::new_with_keys(key[0], key[1]);
    hash.write(text);
    hash.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: HintKey = HintKey([0x0706050403020100, 0x0f0e0d0c0b0a0908]);

    #[test]
    fn minted_values_carry_the_hint() {
        let mut ids = Ids::from_seed(1);
        let hint = ShardHint(0x00c0_ffee);
        let call_id = ids.call_id(hint);
        let tag = ids.tag(hint);
        let branch = ids.branch(hint);
        assert_eq!(KEY.of_call_id(call_id.as_bytes()), hint);
        assert_eq!(ShardHint::of_tag(tag.as_bytes()), Some(hint));
        assert_eq!(Branch::parse(branch.token().as_bytes()), Some(branch));
        assert!(branch.to_string().starts_with("z9hG4bK00c0ffee"));
        assert_eq!((call_id.len(), tag.len(), branch.to_string().len()), (32, 20, 31));
        assert_ne!(ids.tag(hint), tag);
    }

    #[test]
    fn a_tag_names_the_node_that_made_it() {
        let hint = ShardHint(7);
        for node in [1, 2, 255, 256, 4_095] {
            let mut ids = Ids::from_seed(1).of_node(node);
            let [one, other] = ids.tag_pair(hint);
            for tag in [ids.tag(hint), one, other] {
                assert_eq!(ShardHint::of_tag(tag.as_bytes()), Some(hint));
                assert!(is_made_by(&tag, node) && !is_made_by(&tag, node + 1), "{tag} of {node}");
            }
        }
        assert!(!is_made_by("0000000701", 1) && !is_made_by("0000000701ABCDEF0123", 1));
    }

    #[test]
    fn a_seed_replays() {
        let mint = |seed| Ids::from_seed(seed).call_id(ShardHint(7)).to_string();
        assert_eq!(mint(3), mint(3));
        assert_ne!(mint(3), mint(4));
    }

    #[test]
    fn both_legs_land_together_whatever_the_form() {
        let a_leg = b"INVITE sip:b@x SIP/2.0\r\nv: SIP/2.0/UDP h;branch=z9hG4bK1\r\ni: f00@10.0.0.1\r\n\r\n";
        let hint = KEY.of_message(a_leg);
        assert_eq!(hint, KEY.of_call_id(b"f00@10.0.0.1"));
        let mut ids = Ids::from_seed(2);
        let call_id = ids.call_id(hint);
        let tag = ids.tag(hint);
        let branch = ids.branch(hint);
        let b_response = format!(
            "SIP/2.0 180 Ringing\r\nVia: SIP/2.0/UDP h:5060;rport=1;branch={branch}, SIP/2.0/UDP z\r\n\
             Call-ID: other\r\n\r\n"
        );
        assert_eq!(KEY.of_message(b_response.as_bytes()), hint);
        let b_request = format!(
            "BYE sip:x SIP/2.0\r\nFrom: <sip:b@h>;tag=1\r\nCALL-ID :\r\n {call_id}\r\n\r\n"
        );
        assert_eq!(KEY.of_message(b_request.as_bytes()), hint);
        let a_bye = format!(
            "BYE sip:x SIP/2.0\r\nTo: \"a;tag=x\" <sip:b@h;tag=no>;tag={tag}\r\ni:moved\r\n\r\n"
        );
        assert_eq!(KEY.of_message(a_bye.as_bytes()), hint);
    }

    #[test]
    fn the_hash_is_siphash_2_4_and_never_changes() {
        // Vectors of the authors' reference implementation: key 00..0f, input 00..n.
        let input: Vec<u8> = (0..15).collect();
        assert_eq!(siphash(KEY.0, b""), 0x726f_db47_dd0e_0e31);
        assert_eq!(siphash(KEY.0, &input), 0xa129_ca61_49be_45e5);
        assert_eq!(siphash(KEY.0, &input[..8]), 0x93f5_f579_9a93_2462);
    }

    #[test]
    fn without_the_key_a_call_id_does_not_reveal_its_hint() {
        let call_id = b"a84b4c76e66710@pc33.atlanta.com";
        let other = HintKey::new(7);
        assert_ne!(KEY.of_call_id(call_id), other.of_call_id(call_id));
        // Every key reads our own values the same way.
        let ours = Ids::from_seed(1).call_id(ShardHint(0xbeef));
        assert_eq!(KEY.of_call_id(ours.as_bytes()), ShardHint(0xbeef));
        assert_eq!(other.of_call_id(ours.as_bytes()), ShardHint(0xbeef));
    }

    #[test]
    fn hashes_spread_over_any_number_of_shards() {
        for shards in [2, 3, 4, 7, 16] {
            let mut counts = vec![0u32; shards as usize];
            for n in 0..16_000 {
                let hint = KEY.of_call_id(format!("{n}-4711@10.0.0.1").as_bytes());
                counts[hint.shard(shards) as usize] += 1;
            }
            let mean = 16_000 / shards;
            assert!(counts.iter().all(|&c| c.abs_diff(mean) < mean / 5), "{counts:?}");
        }
    }

    #[test]
    fn garbage_has_the_hint_of_an_empty_call_id() {
        for garbage in
            [&b""[..], b"\r\n", b"\n:\n", b"SIP/2.0 \r\nv:;branch\r\nv", b"x\r\nto:>;tag=\r\n "]
        {
            assert_eq!(KEY.of_message(garbage), KEY.of_call_id(b""), "{garbage:?}");
        }
    }
}
