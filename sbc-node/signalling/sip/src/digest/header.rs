//! The values of WWW-/Proxy-Authenticate and Authorization/Proxy-Authorization.

use std::fmt;

use smallvec::SmallVec;

use super::Algorithm;
use crate::lines::position;
use crate::sip::{List, is_token, quoted_end};

/// Quality of protection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Qop {
    Auth,
    AuthInt,
}

impl Qop {
    pub fn as_str(self) -> &'static str {
        match self {
            Qop::Auth => "auth",
            Qop::AuthInt => "auth-int",
        }
    }

    fn from_token(token: &str) -> Option<Self> {
        [Qop::Auth, Qop::AuthInt].into_iter().find(|q| q.as_str().eq_ignore_ascii_case(token))
    }
}

/// The reason why a challenge or credentials are not usable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum HeaderFault {
    #[error("not a Digest value")]
    NotDigest,
    #[error("malformed parameters")]
    Malformed,
    #[error("parameter given twice")]
    Repeated,
    #[error("mandatory parameter missing")]
    Missing,
    #[error("algorithm or quality of protection not supported")]
    Unsupported,
}

/// The parameters that are evaluated.
#[derive(Clone, Copy)]
enum Name {
    Algorithm,
    Cnonce,
    Nc,
    Nonce,
    Opaque,
    Qop,
    Realm,
    Response,
    Stale,
    Uri,
    Username,
}

impl Name {
    const COUNT: usize = Name::Username as usize + 1;

    fn of(text: &str) -> Option<Name> {
        Self::of_lower(text.as_bytes()).or_else(|| {
            let has_upper = text.bytes().any(|b| b.is_ascii_uppercase());
            has_upper.then(|| Self::of_lower(text.to_ascii_lowercase().as_bytes())).flatten()
        })
    }

    fn of_lower(text: &[u8]) -> Option<Name> {
        Some(match text {
            b"algorithm" => Name::Algorithm,
            b"cnonce" => Name::Cnonce,
            b"nc" => Name::Nc,
            b"nonce" => Name::Nonce,
            b"opaque" => Name::Opaque,
            b"qop" => Name::Qop,
            b"realm" => Name::Realm,
            b"response" => Name::Response,
            b"stale" => Name::Stale,
            b"uri" => Name::Uri,
            b"username" => Name::Username,
            _ => return None,
        })
    }
}

const SCHEME: &str = "Digest";

/// Maximum number of other parameters; real peers send a few at most.
const OTHERS_MAX: usize = 32;

/// The parameters of a Digest value. Quotes are removed but escapes are kept, because hashes cover
/// the text between the quotes as it is (RFC 7616 §3.4.2).
#[derive(Default)]
struct Parameters<'a>([Option<&'a str>; Name::COUNT]);

impl<'a> Parameters<'a> {
    fn parse(value: &'a str) -> Result<Self, HeaderFault> {
        let value = trim(value);
        let rest =
            value.split_at_checked(SCHEME.len()).filter(|(s, _)| s.eq_ignore_ascii_case(SCHEME));
        let rest = rest.map(|(_, rest)| rest).filter(|rest| rest.starts_with([' ', '\t']));
        let rest = rest.ok_or(HeaderFault::NotDigest)?;
        let mut known = Parameters::default();
        let mut others: SmallVec<&str, 8> = SmallVec::new();
        let mut rest = skip(rest, is_separator);
        while !rest.is_empty() {
            let equals = position(rest.as_bytes(), b'=').ok_or(HeaderFault::Malformed)?;
            let (name, behind) = rest.split_at_checked(equals).ok_or(HeaderFault::Malformed)?;
            let name = trim(name);
            let behind = behind.get(1..).unwrap_or("");
            let (value, behind) = value_of(skip(behind, is_blank))?;
            rest = skip(behind, is_separator);
            // With a repeated parameter, the check could see another value than the computation.
            let again = match Name::of(name) {
                Some(name) => {
                    known.0.get_mut(name as usize).and_then(|p| p.replace(value)).is_some()
                }
                None if others.len() == OTHERS_MAX || !is_token(name) => {
                    return Err(HeaderFault::Malformed);
                }
                None => {
                    let again = others.iter().any(|n| n.eq_ignore_ascii_case(name));
                    others.push(name);
                    again
                }
            };
            if again {
                return Err(HeaderFault::Repeated);
            }
        }
        Ok(known)
    }

    fn get(&self, name: Name) -> Option<&'a str> {
        self.0.get(name as usize).copied().flatten()
    }

    fn must(&self, name: Name) -> Result<&'a str, HeaderFault> {
        self.get(name).ok_or(HeaderFault::Missing)
    }

    fn algorithm(&self) -> Result<Algorithm, HeaderFault> {
        match self.get(Name::Algorithm) {
            None => Ok(Algorithm::Md5),
            Some(token) => Algorithm::from_token(token).ok_or(HeaderFault::Unsupported),
        }
    }
}

fn is_blank(b: u8) -> bool {
    matches!(b, b' ' | b'\t')
}

fn is_separator(b: u8) -> bool {
    is_blank(b) || b == b','
}

/// `text` without the bytes at its start that fit `of`, which accepts only ASCII.
#[inline]
fn skip(text: &str, of: impl Fn(u8) -> bool) -> &str {
    let end = text.bytes().position(|b| !of(b)).unwrap_or(text.len());
    text.get(end..).unwrap_or("")
}

/// The value at the start of `text`, and the rest, which is empty or begins with a comma.
fn value_of(text: &str) -> Result<(&str, &str), HeaderFault> {
    let bad = HeaderFault::Malformed;
    if !text.starts_with('"') {
        let end = position(text.as_bytes(), b',').unwrap_or(text.len());
        let (value, behind) = text.split_at_checked(end).ok_or(bad)?;
        let value = trim(value);
        let odd = value.bytes().any(|b| matches!(b, b'"' | b' ' | b'\t'));
        return if odd { Err(bad) } else { Ok((value, behind)) };
    }
    let end = quoted_end(text, 0).ok_or(bad)?;
    let value = text.get(1..end - 1).ok_or(bad)?;
    let behind = skip(text.get(end..).ok_or(bad)?, is_blank);
    if behind.is_empty() || behind.starts_with(',') { Ok((value, behind)) } else { Err(bad) }
}

/// `text` without blanks at its ends. Usually there are none.
fn trim(text: &str) -> &str {
    match text.as_bytes() {
        [b'!'..=b'~'] | [b'!'..=b'~', .., b'!'..=b'~'] => text,
        _ => text.trim(),
    }
}

/// One challenge: a value of WWW-Authenticate or Proxy-Authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Challenge<'a> {
    pub realm: &'a str,
    pub nonce: &'a str,
    pub opaque: Option<&'a str>,
    /// The password was right but the nonce too old: try again with the same password.
    pub stale: bool,
    pub algorithm: Algorithm,
    /// `qop` holds `auth`.
    pub auth: bool,
    /// `qop` holds `auth-int`.
    pub auth_int: bool,
}

impl<'a> Challenge<'a> {
    /// # Errors
    /// [`HeaderFault`]; `Unsupported` for algorithms we do not know.
    pub fn parse(value: &'a str) -> Result<Self, HeaderFault> {
        let all = Parameters::parse(value)?;
        let qop = all.get(Name::Qop);
        let offers =
            |q: Qop| qop.is_some_and(|v| List::new(v).any(|t| Qop::from_token(t) == Some(q)));
        let challenge = Challenge {
            realm: all.must(Name::Realm)?,
            nonce: all.must(Name::Nonce)?,
            opaque: all.get(Name::Opaque),
            stale: all.get(Name::Stale).is_some_and(|v| v.eq_ignore_ascii_case("true")),
            algorithm: all.algorithm()?,
            auth: offers(Qop::Auth),
            auth_int: offers(Qop::AuthInt),
        };
        if qop.is_some() && !challenge.auth && !challenge.auth_int {
            return Err(HeaderFault::Unsupported);
        }
        Ok(challenge)
    }
}

/// The answer to a challenge: a value of Authorization or Proxy-Authorization.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Credentials<'a> {
    pub username: &'a str,
    pub realm: &'a str,
    pub nonce: &'a str,
    pub uri: &'a str,
    pub algorithm: Algorithm,
    pub qop: Option<Qop>,
    /// Nonce count as written, 8 hex digits; empty without `qop`.
    pub nc: &'a str,
    pub cnonce: &'a str,
    /// As in the challenge; empty if that had none.
    pub opaque: &'a str,
    pub(super) response: &'a str,
}

impl<'a> Credentials<'a> {
    /// # Errors
    /// [`HeaderFault`] when a parameter that the check needs is missing or malformed.
    pub fn parse(value: &'a str) -> Result<Self, HeaderFault> {
        let all = Parameters::parse(value)?;
        let qop = match all.get(Name::Qop) {
            None => None,
            Some(token) => Some(Qop::from_token(token).ok_or(HeaderFault::Unsupported)?),
        };
        let (nc, cnonce) = match qop {
            Some(_) => (all.must(Name::Nc)?, all.must(Name::Cnonce)?),
            None => ("", all.get(Name::Cnonce).unwrap_or("")),
        };
        if qop.is_some() && (nc.len() != 8 || !nc.bytes().all(|b| b.is_ascii_hexdigit())) {
            return Err(HeaderFault::Malformed);
        }
        Ok(Credentials {
            username: all.must(Name::Username)?,
            realm: all.must(Name::Realm)?,
            nonce: all.must(Name::Nonce)?,
            uri: all.must(Name::Uri)?,
            algorithm: all.algorithm()?,
            qop,
            nc,
            cnonce,
            opaque: all.get(Name::Opaque).unwrap_or(""),
            response: all.must(Name::Response)?,
        })
    }

    /// The response, for another system that checks it. Never log it.
    pub fn response(&self) -> &'a str {
        self.response
    }

    /// The nonce count as a number; 0 without `qop`.
    pub fn count(&self) -> u32 {
        u32::from_str_radix(self.nc, 16).unwrap_or(0)
    }
}

impl fmt::Debug for Credentials<'_> {
    /// Omits the response, from which a password could be guessed offline.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("realm", &self.realm)
            .field("algorithm", &self.algorithm)
            .finish_non_exhaustive()
    }
}
