//! Header field names: one small id per name the SBC knows, compact forms, and how values repeat.
//!
//! `value/` has the values and their grammar.

use std::fmt;

use crate::lines;

/// The form in which a header's value may repeat (RFC 3261 §7.3.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// At most once in a message.
    Once,
    /// `#value`: several lines and comma-separated values are the same thing.
    List,
    /// Several lines, never split at commas (the challenge and credential families).
    Lines,
}

macro_rules! header_names {
    ($($id:ident $name:literal $compact:literal $repeat:ident;)*) => {
        /// A header field name. Unknown names are [`HeaderName::Other`], and their text stays in
        /// the line.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum HeaderName { $($id,)* Other }

        const NAMES: &[(HeaderName, &str, u8, Repeat)] =
            &[$((HeaderName::$id, $name, $compact, Repeat::$repeat),)*];
    };
}

header_names! {
    Via "Via" b'v' List;
    From "From" b'f' Once;
    To "To" b't' Once;
    CallId "Call-ID" b'i' Once;
    CSeq "CSeq" 0 Once;
    MaxForwards "Max-Forwards" 0 Once;
    ContentLength "Content-Length" b'l' Once;
    ContentType "Content-Type" b'c' Once;
    Contact "Contact" b'm' List;
    Route "Route" 0 List;
    RecordRoute "Record-Route" 0 List;
    Accept "Accept" 0 List;
    AcceptContact "Accept-Contact" b'a' List;
    AcceptEncoding "Accept-Encoding" 0 List;
    AcceptLanguage "Accept-Language" 0 List;
    AlertInfo "Alert-Info" 0 List;
    Allow "Allow" 0 List;
    AllowEvents "Allow-Events" b'u' List;
    AuthenticationInfo "Authentication-Info" 0 Once;
    Authorization "Authorization" 0 Lines;
    CallInfo "Call-Info" 0 List;
    ContentDisposition "Content-Disposition" 0 Once;
    ContentEncoding "Content-Encoding" b'e' List;
    ContentId "Content-ID" 0 Once;
    ContentLanguage "Content-Language" 0 List;
    ContentTransferEncoding "Content-Transfer-Encoding" 0 Once;
    Date "Date" 0 Once;
    Diversion "Diversion" 0 List;
    ErrorInfo "Error-Info" 0 List;
    Event "Event" b'o' Once;
    Expires "Expires" 0 Once;
    FeatureCaps "Feature-Caps" 0 List;
    FlowTimer "Flow-Timer" 0 Once;
    Geolocation "Geolocation" 0 List;
    GeolocationError "Geolocation-Error" 0 Once;
    GeolocationRouting "Geolocation-Routing" 0 Once;
    HistoryInfo "History-Info" 0 List;
    Identity "Identity" b'y' Lines;
    IdentityInfo "Identity-Info" b'n' Once;
    InReplyTo "In-Reply-To" 0 List;
    InfoPackage "Info-Package" 0 Once;
    Join "Join" 0 Once;
    MimeVersion "MIME-Version" 0 Once;
    MinExpires "Min-Expires" 0 Once;
    MinSe "Min-SE" 0 Once;
    Organization "Organization" 0 Once;
    PAccessNetworkInfo "P-Access-Network-Info" 0 List;
    PAssertedIdentity "P-Asserted-Identity" 0 List;
    PAssociatedUri "P-Associated-URI" 0 List;
    PCalledPartyId "P-Called-Party-ID" 0 Once;
    PChargingFunctionAddresses "P-Charging-Function-Addresses" 0 Once;
    PChargingVector "P-Charging-Vector" 0 Once;
    PEarlyMedia "P-Early-Media" 0 List;
    PPreferredIdentity "P-Preferred-Identity" 0 List;
    PVisitedNetworkId "P-Visited-Network-ID" 0 List;
    Path "Path" 0 List;
    Priority "Priority" 0 Once;
    Privacy "Privacy" 0 Once;
    ProxyAuthenticate "Proxy-Authenticate" 0 Lines;
    ProxyAuthorization "Proxy-Authorization" 0 Lines;
    ProxyRequire "Proxy-Require" 0 List;
    RAck "RAck" 0 Once;
    RSeq "RSeq" 0 Once;
    Reason "Reason" 0 List;
    RecvInfo "Recv-Info" 0 List;
    ReferSub "Refer-Sub" 0 Once;
    ReferTo "Refer-To" b'r' Once;
    ReferredBy "Referred-By" b'b' Once;
    RejectContact "Reject-Contact" b'j' List;
    RemotePartyId "Remote-Party-ID" 0 List;
    Replaces "Replaces" 0 Once;
    ReplyTo "Reply-To" 0 Once;
    RequestDisposition "Request-Disposition" b'd' List;
    Require "Require" 0 List;
    ResourcePriority "Resource-Priority" 0 List;
    RetryAfter "Retry-After" 0 Once;
    Server "Server" 0 Once;
    ServiceRoute "Service-Route" 0 List;
    SessionExpires "Session-Expires" b'x' Once;
    SessionId "Session-ID" 0 Once;
    SipEtag "SIP-ETag" 0 Once;
    SipIfMatch "SIP-If-Match" 0 Once;
    Subject "Subject" b's' Once;
    SubscriptionState "Subscription-State" 0 Once;
    Supported "Supported" b'k' List;
    SuppressIfMatch "Suppress-If-Match" 0 Once;
    TargetDialog "Target-Dialog" 0 Once;
    Timestamp "Timestamp" 0 Once;
    Unsupported "Unsupported" 0 List;
    UserAgent "User-Agent" 0 Once;
    UserToUser "User-to-User" 0 Lines;
    Warning "Warning" 0 List;
    WwwAuthenticate "WWW-Authenticate" 0 Lines;
}

// The presence set of a message is a `u128`.
const _: () = assert!(NAMES.len() < 128);

/// Number of long names and compact forms together.
const SPELLINGS: usize = {
    let mut count = NAMES.len();
    let mut i = 0;
    while i < NAMES.len() {
        count += (NAMES[i].2 != 0) as usize;
        i += 1;
    }
    count
};

/// A name in lower case, long or compact.
#[derive(Clone, Copy)]
struct Spelling {
    /// The first 16 bytes, by which all names differ.
    words: [u64; 2],
    /// For each letter in `words`, the bit that makes it lower case.
    letters: [u64; 2],
    len: u16,
    id: HeaderName,
}

static KNOWN: [Spelling; SPELLINGS] = {
    let mut known =
        [Spelling { words: [0; 2], letters: [0; 2], len: 0, id: HeaderName::Other }; SPELLINGS];
    let mut at = 0;
    let mut i = 0;
    while i < NAMES.len() {
        let (id, name, compact, _) = NAMES[i];
        known[at] = spelling(name.as_bytes(), id);
        at += 1;
        if compact != 0 {
            known[at] = spelling(&[compact], id);
            at += 1;
        }
        i += 1;
    }
    known
};

const fn spelling(name: &[u8], id: HeaderName) -> Spelling {
    let mut words = [0; 2];
    let mut letters = [0; 2];
    let mut len = 0u16;
    while (len as usize) < name.len() {
        let i = len as usize;
        if i < 16 {
            let letter = if name[i].is_ascii_alphabetic() { 0x20u64 } else { 0 };
            words[i / 8] |= (name[i].to_ascii_lowercase() as u64) << (8 * (i % 8));
            letters[i / 8] |= letter << (8 * (i % 8));
        }
        len += 1;
    }
    Spelling { words, letters, len, id }
}

const SLOTS: usize = 512;
const EMPTY: u8 = u8::MAX;

/// The bit by which upper and lower case differ, in each byte.
const CASE: u64 = 0x2020_2020_2020_2020;

/// Open-addressed table from the hash of a name to an index of [`KNOWN`].
static TABLE: [u8; SLOTS] = {
    assert!(KNOWN.len() < EMPTY as usize);
    let mut table = [EMPTY; SLOTS];
    let mut i = 0u8;
    while (i as usize) < KNOWN.len() {
        let mut slot = hash(KNOWN[i as usize].words);
        while table[slot] != EMPTY {
            slot = (slot + 1) % SLOTS;
        }
        table[slot] = i;
        i += 1;
    }
    table
};

/// The factor was chosen so that no two of the names above share a slot. Names added later may.
const fn hash([low, high]: [u64; 2]) -> usize {
    let mixed = (low ^ high.rotate_left(32)) | CASE;
    (mixed.wrapping_mul(0x8939_0783_d905_f1e1) >> 55 & 0x1ff) as usize
}

impl HeaderName {
    /// The number of ids.
    pub(super) const COUNT: usize = NAMES.len() + 1;

    /// Every name that has an id of its own.
    pub fn all() -> impl Iterator<Item = HeaderName> {
        NAMES.iter().map(|entry| entry.0)
    }

    /// The id of a name in any case or in compact form (RFC 3261 §7.3.3); `Other` when unknown.
    #[inline]
    pub fn from_bytes(name: &[u8]) -> HeaderName {
        let rest = name.get(16..).unwrap_or_default();
        Self::find(lines::words(name), name.len(), rest).map_or(HeaderName::Other, |known| known.id)
    }

    /// [`HeaderName::from_bytes`] for the first `len` bytes of a chunk. `None` for an unknown name, and for
    /// one that fills the chunk.
    #[inline]
    pub(super) fn at_start_of(chunk: &[u8; 16], len: u32) -> Option<HeaderName> {
        let name = u128::from_le_bytes(*chunk) & (1u128.checked_shl(8 * len)? - 1);
        Self::find(lines::words(&name.to_le_bytes()), len as usize, &[]).map(|known| known.id)
    }

    /// Finds a name by its first 16 bytes, its length, and the bytes after the first 16.
    #[inline]
    fn find(words: [u64; 2], len: usize, rest: &[u8]) -> Option<&'static Spelling> {
        let mut slot = hash(words);
        loop {
            let known = KNOWN.get(usize::from(*TABLE.get(slot)?))?;
            let low = (words[0] | known.letters[0]) ^ known.words[0];
            let high = (words[1] | known.letters[1]) ^ known.words[1];
            if low | high == 0
                && usize::from(known.len) == len
                && (len <= 16 || known.id.ends_with(rest))
            {
                return Some(known);
            }
            slot = (slot + 1) % SLOTS;
        }
    }

    /// Whether the name goes on with `rest` after its first 16 bytes.
    fn ends_with(self, rest: &[u8]) -> bool {
        self.as_str().as_bytes().get(16..).is_some_and(|own| own.eq_ignore_ascii_case(rest))
    }

    /// The name as the RFC that defines it writes it; empty for `Other`.
    #[inline]
    pub fn as_str(self) -> &'static str {
        NAMES.get(self as usize).map_or("", |entry| entry.1)
    }

    /// The compact form, where one is defined.
    pub fn compact(self) -> Option<char> {
        NAMES.get(self as usize).filter(|entry| entry.2 != 0).map(|entry| char::from(entry.2))
    }

    /// The form in which values of this header repeat; unknown headers repeat by lines.
    #[inline]
    pub fn repeat(self) -> Repeat {
        NAMES.get(self as usize).map_or(Repeat::Lines, |entry| entry.3)
    }

    /// The bits of all headers that may occur only once. Content-Length is not among them: it may
    /// be repeated if all its values are equal.
    pub(super) const ONCE: u128 = {
        let mut bits = 0u128;
        let mut i = 0;
        while i < NAMES.len() {
            let once = matches!(NAMES[i].3, Repeat::Once);
            if once && !matches!(NAMES[i].0, HeaderName::ContentLength) {
                bits |= 1 << i;
            }
            i += 1;
        }
        bits
    };

    /// This name's bit in a presence set.
    #[inline]
    pub(super) fn bit(self) -> u128 {
        1u128 << (self as u8)
    }
}

impl fmt::Display for HeaderName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_found_in_any_case_and_compact_form() {
        for (index, (id, name, compact, _)) in NAMES.iter().enumerate() {
            assert_eq!(*id as usize, index);
            assert_eq!(HeaderName::from_bytes(name.as_bytes()), *id);
            assert_eq!(HeaderName::from_bytes(name.to_ascii_uppercase().as_bytes()), *id);
            assert_eq!(HeaderName::from_bytes(name.to_ascii_lowercase().as_bytes()), *id);
            assert_eq!(id.as_str(), *name);
            if *compact != 0 {
                assert_eq!(HeaderName::from_bytes(&[*compact]), *id);
                assert_eq!(HeaderName::from_bytes(&[compact.to_ascii_uppercase()]), *id);
                assert_eq!(id.compact(), Some(char::from(*compact)));
            }
        }
    }

    #[test]
    fn unknown_names_are_other() {
        for name in [
            "",
            "w",
            "z",
            "1",
            "[",
            "Via\0",
            "Call\rID",
            "X-Custom",
            "Vi a",
            "Froms",
            "NewFangledHeader",
        ] {
            assert_eq!(HeaderName::from_bytes(name.as_bytes()), HeaderName::Other, "{name}");
        }
        assert_eq!(HeaderName::Other.as_str(), "");
        assert_eq!(HeaderName::Other.repeat(), Repeat::Lines);
    }
}
