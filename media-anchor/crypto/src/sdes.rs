//! SDES keys: the value of `a=crypto` in SDP (RFC 4568).

use data_encoding::BASE64;
use zeroize::Zeroizing;

use crate::{MasterKey, Suite};

/// A supported `a=crypto` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crypto {
    /// Identifies the line: the answer repeats the tag of the offered line that it accepts.
    pub tag: u32,
    pub key: MasterKey,
    /// Length of the master key identifier (MKI) in each packet that this key protects, in bytes.
    pub mki_len: usize,
    /// The line has the parameter `UNENCRYPTED_SRTCP`, which an answer repeats (§6.3.2).
    pub has_plain_rtcp: bool,
}

const UNENCRYPTED_SRTCP: &str = "UNENCRYPTED_SRTCP";

/// The reason why a line cannot be used. Other lines of the same offer may still be usable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("the line is malformed")]
    Malformed,
    #[error("the suite is not supported")]
    Suite,
    #[error("more than one key in a line is not supported")]
    SeveralKeys,
    #[error("a session parameter is not supported")]
    Parameter,
}

impl Crypto {
    /// Parses the value of `a=crypto`.
    pub fn parse(value: &str) -> Result<Crypto, Unusable> {
        let mut words = value.split_ascii_whitespace();
        let tag = words.next().filter(|tag| tag.len() <= 9).and_then(|tag| tag.parse().ok());
        let (Some(tag), Some(suite), Some(keys)) = (tag, words.next(), words.next()) else {
            return Err(Unusable::Malformed);
        };
        let suite = Suite::from_name(suite).ok_or(Unusable::Suite)?;
        if keys.contains(';') {
            return Err(Unusable::SeveralKeys);
        }
        let mut has_plain_rtcp = false;
        for parameter in words {
            if parameter.eq_ignore_ascii_case(UNENCRYPTED_SRTCP) {
                has_plain_rtcp = true;
            } else if !is_harmless(parameter) {
                return Err(Unusable::Parameter);
            }
        }
        let (method, keys) = keys.split_once(':').ok_or(Unusable::Malformed)?;
        if !method.eq_ignore_ascii_case("inline") {
            return Err(Unusable::Malformed);
        }
        let mut parts = keys.split('|');
        let key = decode(suite, parts.next().unwrap_or("")).ok_or(Unusable::Malformed)?;
        let mut mki_len = 0;
        for part in parts {
            // A part without a colon is the key's lifetime. It is ignored: calls end before they
            // reach it.
            if let Some((_, len)) = part.split_once(':') {
                let len = len.parse().ok().filter(|len| (1..=128).contains(len));
                mki_len = len.ok_or(Unusable::Malformed)?;
            }
        }
        Ok(Crypto { tag, key, mki_len, has_plain_rtcp })
    }

    /// The attribute value with the key in clear. A `Display` would make leaks too easy.
    pub fn expose(&self) -> Zeroizing<String> {
        let key = Zeroizing::new(BASE64.encode(self.key.expose()));
        let (tag, suite) = (self.tag, self.key.suite().name());
        if self.has_plain_rtcp {
            Zeroizing::new(format!("{tag} {suite} inline:{} {UNENCRYPTED_SRTCP}", *key))
        } else {
            Zeroizing::new(format!("{tag} {suite} inline:{}", *key))
        }
    }
}

/// Whether a session parameter leaves the packets as they are (§6.3): only the window size hint
/// does.
fn is_harmless(parameter: &str) -> bool {
    parameter.get(..4).is_some_and(|name| name.eq_ignore_ascii_case("WSH="))
}

/// Decodes the key with or without its padding, which some peers leave out.
fn decode(suite: Suite, text: &str) -> Option<MasterKey> {
    let bare = text.trim_end_matches('=');
    let bytes = Zeroizing::new(data_encoding::BASE64_NOPAD.decode(bare.as_bytes()).ok()?);
    MasterKey::new(suite, &bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KEY: &str = "d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj";

    #[test]
    fn rfc4568_6_1_a_line_with_lifetime_and_identifier() {
        let line = format!("1 AES_CM_128_HMAC_SHA1_80 inline:{KEY}|2^20|1:4 WSH=64");
        let crypto = Crypto::parse(&line).unwrap();
        assert_eq!((crypto.tag, crypto.mki_len), (1, 4));
        assert_eq!(&**crypto.expose(), format!("1 AES_CM_128_HMAC_SHA1_80 inline:{KEY}"));
        assert!(!format!("{crypto:?}").contains(KEY));
    }

    #[test]
    fn rfc4568_6_3_unencrypted_rtcp_is_repeated_and_the_window_size_is_not() {
        let line = format!("1 AES_CM_128_HMAC_SHA1_80 inline:{KEY}");
        let parameters = "unencrypted_srtcp WSH=64";
        let crypto = Crypto::parse(&format!("{line} {parameters}")).unwrap();
        assert_eq!(**crypto.expose(), format!("{line} UNENCRYPTED_SRTCP"));
    }

    #[test]
    fn lines_that_we_cannot_use_say_why() {
        let line = |rest: &str| Crypto::parse(&format!("2 AES_CM_128_HMAC_SHA1_32 {rest}"));
        assert_eq!(line(&format!("inline:{KEY};inline:{KEY}")), Err(Unusable::SeveralKeys));
        assert_eq!(line(&format!("inline:{KEY} UNENCRYPTED_SRTP")), Err(Unusable::Parameter));
        assert_eq!(line("inline:c2hvcnQ="), Err(Unusable::Malformed));
        assert_eq!(line(&format!("inline:{KEY}|1:0")), Err(Unusable::Malformed));
        assert_eq!(Crypto::parse("1 F8_128_HMAC_SHA1_80 inline:x"), Err(Unusable::Suite));
        assert_eq!(Crypto::parse("1"), Err(Unusable::Malformed));
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "\\PC{0,120}") {
            if let Ok(crypto) = Crypto::parse(&text) {
                prop_assert_eq!(Crypto::parse(&crypto.expose()).unwrap().key, crypto.key);
            }
        }
    }
}
