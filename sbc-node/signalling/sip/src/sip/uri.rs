//! URIs: sip, sips, tel, and others kept as text (RFC 3261 §19.1, RFC 3966).
//!
//! [`UriRef`] is a view of text; [`Uri`] owns valid text. `uri_eq.rs` compares URIs.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use super::scan::{Params, hex, host_run, is_user_byte, percent_decode};
use super::value::parse_ip;
use super::value::{FromValue, Host, ValueError};
use super::write::{Out, WriteValue};
use crate::lines::{any, position};

/// The scheme of a URI.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scheme {
    Sip,
    Sips,
    Tel,
    /// Anything else; only [`UriRef::as_str`] and [`UriRef::scheme_str`] say more.
    Other,
}

/// A parsed view of a URI's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UriRef<'a> {
    raw: &'a str,
    scheme: Scheme,
    user: Option<&'a str>,
    password: Option<&'a str>,
    host: &'a str,
    port: Option<u16>,
    params: &'a str,
    headers: &'a str,
}

impl<'a> UriRef<'a> {
    /// # Errors
    /// [`ValueError`] if the text is not a URI, or is a sip, sips or tel URI outside its grammar.
    pub fn parse(raw: &'a str) -> Result<Self, ValueError> {
        match Self::plain(raw) {
            Some(uri) => Ok(uri),
            None => Self::any(raw),
        }
    }

    /// Fast path for sip and sips URIs in their usual form. `None` for all others, right or wrong.
    #[inline]
    fn plain(raw: &'a str) -> Option<Self> {
        let (scheme, begin) = match raw.as_bytes() {
            [b's' | b'S', b'i' | b'I', b'p' | b'P', b':', ..] => (Scheme::Sip, 4),
            [b's' | b'S', b'i' | b'I', b'p' | b'P', b's' | b'S', b':', ..] => (Scheme::Sips, 5),
            _ => return None,
        };
        let bytes = raw.as_bytes();
        // A usual user part has the characters of a host name, after the `+` of a number.
        let run_at = begin + usize::from(bytes.get(begin) == Some(&b'+'));
        let run_end = run_at + host_run(bytes.get(run_at..)?);
        let (user, host_at, host_end) = match bytes.get(run_end) {
            Some(b'@') if run_end > begin => {
                let host_at = run_end + 1;
                (Some(raw.get(begin..run_end)?), host_at, host_at + host_run(bytes.get(host_at..)?))
            }
            _ if run_at == begin => (None, begin, run_end),
            _ => return None,
        };
        let (Host { host, port }, end) = Host::with_port(raw, host_at, host_end)?;
        let mut uri = UriRef { scheme, user, host, port, ..Self::blank(raw) };
        match bytes.get(end) {
            None => {}
            Some(b';') => {
                uri.params = raw.get(end..)?;
                // Headers, a second `@`, and characters that no URI may have.
                let odd = |b| is_never_in_uri(b) | (b == b'?') | (b == b'@');
                if any(uri.params.as_bytes(), odd) {
                    return None;
                }
            }
            Some(_) => return None,
        }
        Some(uri)
    }

    #[inline(never)]
    fn any(raw: &'a str) -> Result<Self, ValueError> {
        let colon = position(raw.as_bytes(), b':').ok_or(ValueError::Uri)?;
        let (scheme, rest) = raw.split_at_checked(colon).ok_or(ValueError::Uri)?;
        let rest = rest.get(1..).unwrap_or("");
        if any(raw.as_bytes(), is_never_in_uri) {
            return Err(ValueError::Uri);
        }
        let known = match scheme.len() {
            3 if scheme.eq_ignore_ascii_case("sip") => Scheme::Sip,
            4 if scheme.eq_ignore_ascii_case("sips") => Scheme::Sips,
            3 if scheme.eq_ignore_ascii_case("tel") => Scheme::Tel,
            _ => Scheme::Other,
        };
        match known {
            Scheme::Sip | Scheme::Sips => Self::sip(raw, known, rest),
            Scheme::Tel => Self::tel(raw, rest),
            Scheme::Other => {
                let alpha = scheme.bytes().next().is_some_and(|b| b.is_ascii_alphabetic());
                let ok = alpha
                    && scheme
                        .bytes()
                        .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'-' | b'.'));
                if !ok || rest.is_empty() {
                    return Err(ValueError::Uri);
                }
                Ok(UriRef { scheme: Scheme::Other, ..Self::blank(raw) })
            }
        }
    }

    fn blank(raw: &'a str) -> Self {
        UriRef {
            raw,
            scheme: Scheme::Other,
            user: None,
            password: None,
            host: "",
            port: None,
            params: "",
            headers: "",
        }
    }

    fn sip(raw: &'a str, scheme: Scheme, rest: &'a str) -> Result<Self, ValueError> {
        let (user, password, rest) = match position(rest.as_bytes(), b'@') {
            None => (None, None, rest),
            Some(at) => {
                let userinfo = rest.get(..at).unwrap_or("");
                let (user, password) = match position(userinfo.as_bytes(), b':') {
                    Some(colon) => (userinfo.get(..colon).unwrap_or(""), userinfo.get(colon + 1..)),
                    None => (userinfo, None),
                };
                if user.is_empty() || !well_escaped(user) || !password.is_none_or(well_escaped) {
                    return Err(ValueError::Uri);
                }
                (Some(user), password, rest.get(at + 1..).unwrap_or(""))
            }
        };
        let host_end = rest.bytes().position(|b| matches!(b, b';' | b'?')).unwrap_or(rest.len());
        let (hostport, rest) = rest.split_at_checked(host_end).ok_or(ValueError::Uri)?;
        let Host { host, port } = Host::parse(hostport)?;
        let question = position(rest.as_bytes(), b'?').unwrap_or(rest.len());
        let (params, headers) = rest.split_at_checked(question).ok_or(ValueError::Uri)?;
        if rest.contains('@') && user.is_some() && params.contains('@') {
            return Err(ValueError::Uri);
        }
        let headers = headers.get(1..).unwrap_or("");
        Ok(UriRef { raw, scheme, user, password, host, port, params, headers })
    }

    fn tel(raw: &'a str, rest: &'a str) -> Result<Self, ValueError> {
        let end = position(rest.as_bytes(), b';').unwrap_or(rest.len());
        let (number, params) = rest.split_at_checked(end).ok_or(ValueError::Uri)?;
        let digits = number.strip_prefix('+').unwrap_or(number);
        let legal =
            |b: u8| b.is_ascii_hexdigit() || matches!(b, b'*' | b'#' | b'-' | b'.' | b'(' | b')');
        if !digits.bytes().any(|b| b.is_ascii_hexdigit() || matches!(b, b'*' | b'#'))
            // RFC 3966 has a plain `#`, but RFC 3986 wants it escaped, and we write it so.
            || !digits.split("%23").flat_map(str::bytes).all(legal)
        {
            return Err(ValueError::Uri);
        }
        Ok(UriRef { scheme: Scheme::Tel, user: Some(number), params, ..Self::blank(raw) })
    }

    /// The text as written.
    #[inline]
    pub fn as_str(&self) -> &'a str {
        self.raw
    }

    #[inline]
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// The scheme as written.
    pub fn scheme_str(&self) -> &'a str {
        self.raw.split(':').next().unwrap_or("")
    }

    /// Whether the scheme is sip or sips.
    #[inline]
    pub fn is_sip(&self) -> bool {
        matches!(self.scheme, Scheme::Sip | Scheme::Sips)
    }

    /// User part as written, with its own parameters (`;phone-context=…`); the number of a tel URI.
    #[inline]
    pub fn user(&self) -> Option<&'a str> {
        self.user
    }

    /// User part with escapes resolved; empty when absent.
    pub fn user_decoded(&self) -> Cow<'a, str> {
        self.user.map_or(Cow::Borrowed(""), percent_decode)
    }

    pub fn password(&self) -> Option<&'a str> {
        self.password
    }

    /// Host name or address (IPv6 in brackets); empty for tel and others.
    #[inline]
    pub fn host(&self) -> &'a str {
        self.host
    }

    /// The host as an address, if it is one.
    pub fn ip(&self) -> Option<IpAddr> {
        parse_ip(self.host)
    }

    #[inline]
    pub fn port(&self) -> Option<u16> {
        self.port
    }

    /// URI parameters.
    #[inline]
    pub fn params(&self) -> Params<'a> {
        Params(self.params)
    }

    /// `a=b&c=d` after the `?`, as written; empty if absent.
    pub fn headers_str(&self) -> &'a str {
        self.headers
    }

    /// Headers of the URI as `(name, value)`, still escaped.
    pub fn headers(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.headers
            .split('&')
            .filter(|h| !h.is_empty())
            .map(|h| h.split_once('=').unwrap_or((h, "")))
    }

    /// Whether `lr` is set (RFC 3261 §16.12: loose routing).
    pub fn is_loose(&self) -> bool {
        self.params().has("lr")
    }

    /// An owned copy.
    pub fn to_uri(&self) -> Uri {
        Uri(self.raw.into())
    }
}

/// Free of branches, so that the compiler can check many bytes at once.
#[inline]
fn is_never_in_uri(b: u8) -> bool {
    (b <= b' ') | (b == b'<') | (b == b'>') | (b == b'"') | (b == 0x7f)
}

/// Whether `text` has no stray `%` and no byte that must be escaped.
fn well_escaped(text: &str) -> bool {
    let bytes = text.as_bytes();
    bytes.iter().enumerate().all(|(i, b)| match b {
        b'%' => {
            let digit = |at: usize| bytes.get(at).copied().and_then(hex).is_some();
            digit(i + 1) && digit(i + 2)
        }
        b => is_user_byte(*b) || *b >= 0x80,
    })
}

impl<'a> FromValue<'a> for UriRef<'a> {
    fn from_value(text: &'a str) -> Result<Self, ValueError> {
        UriRef::parse(text)
    }
}

impl WriteValue for UriRef<'_> {
    fn write_value(&self, out: &mut Out<'_>) {
        out.str(self.raw);
    }
}

impl fmt::Display for UriRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.raw)
    }
}

/// A URI that owns its text, which is always valid. Clones share the text.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Uri(Arc<str>);

impl Uri {
    /// # Errors
    /// As [`UriRef::parse`].
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        UriRef::parse(text).map(|u| u.to_uri())
    }

    /// The parsed view.
    pub fn view(&self) -> UriRef<'_> {
        UriRef::parse(&self.0).unwrap_or_else(|_| UriRef::blank(&self.0))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl WriteValue for Uri {
    fn write_value(&self, out: &mut Out<'_>) {
        out.str(&self.0);
    }
}

/// Whether a text is a `sips:` URI.
#[inline]
pub fn is_sips(uri: &str) -> bool {
    matches!(uri.as_bytes(), [b's' | b'S', b'i' | b'I', b'p' | b'P', b's' | b'S', b':', ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_uri_reads_the_same_either_way() {
        let users = ["", "a@", "+1@", "+@", "@", "+", "a+b@", "a,b@", "a:1@", "a;x@", "a@b@", "ä@"];
        let hosts = ["h", "a.b-c_d", "", "+1", "[::1]", "h,"];
        let ports = ["", ":1", ":65535", ":", ":0", ":65536", ":005060", ":123456", ":1x"];
        let mut plain = 0;
        for start in users.iter().flat_map(|user| hosts.map(|host| format!("sip:{user}{host}"))) {
            for (port, end) in
                ports.iter().flat_map(|p| ["", ";lr", ";a@b", "?a=b"].map(|e| (p, e)))
            {
                let text = format!("{start}{port}{end}");
                if let Some(uri) = UriRef::plain(&text) {
                    assert_eq!(UriRef::any(&text), Ok(uri), "{text}");
                    plain += 1;
                }
            }
        }
        assert_eq!(plain, 4 * 2 * 3 * 2);
    }
}
