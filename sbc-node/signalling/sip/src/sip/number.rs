//! Telephone numbers in URIs (RFC 3966): separates a number from its parameters and its visual
//! separators. `sip:+49-30-555;rn=+4930999@h;user=phone` and `tel:+4930555;rn=+4930999` are the
//! same number.

use std::borrow::Cow;

use super::scan::{Params, hex, is_user_byte, is_usual_user, percent_decode};
use super::uri::{Scheme, UriRef};
use crate::lines::{any, position};

/// Parameters of a number that name trunk groups (RFC 4904). They mean nothing on the other leg.
const LOCAL: [&str; 2] = ["tgrp", "trunk-context"];

/// Parameters of a SIP URI that describe the call and name no hosts, so that they may cross to the
/// other leg: why it was diverted (RFC 4458), the ported number (RFC 4694), the kind of caller.
const CALL_PARAMS: [&str; 7] = ["cause", "rn", "npdi", "cpc", "oli", "isup-oli", "phone-context"];

/// The service URNs of RFC 5031.
const SERVICE: &str = "urn:service:";

impl<'a> UriRef<'a> {
    /// Whether the URI says that its user part is a telephone number: a tel URI, or `user=phone`.
    pub fn is_phone(&self) -> bool {
        match self.scheme() {
            Scheme::Tel => true,
            Scheme::Sip | Scheme::Sips => {
                self.params().get("user").is_some_and(|u| u.eq_ignore_ascii_case("phone"))
            }
            Scheme::Other => false,
        }
    }

    /// The whole URI where it is a service URN (`urn:service:sos.fire`).
    #[inline]
    pub fn service(&self) -> Option<&'a str> {
        let text = self.as_str();
        (!self.is_sip() && text.get(..SERVICE.len())?.eq_ignore_ascii_case(SERVICE)).then_some(text)
    }

    /// The parameters of the number, each with its semicolon. Empty if the user part is a name.
    pub fn number_params(&self) -> Params<'a> {
        match (self.scheme(), self.user()) {
            (Scheme::Tel, _) => self.params(),
            (_, Some(user)) => match position(user.as_bytes(), b';') {
                Some(at) if is_number(user.get(..at).unwrap_or("")) => {
                    Params(user.get(at..).unwrap_or(""))
                }
                Some(_) | None => Params(""),
            },
            (_, None) => Params(""),
        }
    }

    /// Appends `user` in place of this URI's own user part, with those parameters of the number
    /// that may cross to the other leg. `phone-context` goes along only if the number is unchanged.
    pub fn push_user(&self, out: &mut String, user: &str) {
        push_escaped(out, user);
        let params = self.number_params();
        if params.is_empty() {
            return;
        }
        // The caller may have escaped the number already.
        let number = percent_decode(user);
        let same = self.user().is_some_and(|own| bare_user(own, self.is_phone()) == number);
        for (name, value) in params.iter() {
            let is = |other: &str| name.eq_ignore_ascii_case(other);
            if LOCAL.into_iter().any(is) || (is("phone-context") && !same) {
                continue;
            }
            out.push(';');
            push_escaped(out, name);
            if let Some(value) = value {
                out.push('=');
                push_escaped(out, value);
            }
        }
    }

    /// Appends `user=phone` if it applies, and the URI parameters that may cross to the other leg.
    pub fn push_params(&self, out: &mut String) {
        if self.is_phone() {
            out.push_str(";user=phone");
        }
        // The parameters of a tel URI belong to its number.
        if !self.is_sip() {
            return;
        }
        for (name, value) in self.params().iter() {
            if !CALL_PARAMS.iter().any(|kept| name.eq_ignore_ascii_case(kept)) {
                continue;
            }
            out.push(';');
            out.push_str(name);
            if let Some(value) = value {
                out.push('=');
                out.push_str(value);
            }
        }
    }
}

/// The number or name in a user part, as it is routed and translated. Escapes are resolved, because
/// an escape equals its character (RFC 3261 §19.1.4): `%2331%23` and `#31#` are one number. A number
/// also loses its parameters, and a telephone number (`phone` is set, or it begins with `+`) the
/// separators `-.()` and blanks.
pub fn bare_user(user: &str, phone: bool) -> Cow<'_, str> {
    // Free of branches, so that the compiler can check many bytes at once.
    let is_in = |b: u8, first: u8, last: u8| b.wrapping_sub(first) <= last - first;
    let odd = |b| (b == b'%') | is_in(b, b'(', b')') | is_in(b, b'-', b'.') | is_in(b, b':', b';');
    if !any(user.as_bytes(), odd) {
        return Cow::Borrowed(user);
    }
    if user.get(..SERVICE.len()).is_some_and(|head| head.eq_ignore_ascii_case(SERVICE)) {
        return Cow::Owned(user.to_ascii_lowercase());
    }
    let head = user.split(';').next().unwrap_or("");
    if !is_number(head) {
        return unescaped(user);
    }
    let text = percent_decode(head);
    if !phone && !text.starts_with('+') {
        return text;
    }
    Cow::Owned(text.chars().filter(|c| !matches!(c, '-' | '.' | '(' | ')' | ' ')).collect())
}

/// A user part without needless escapes. Two kinds of escapes stay: those of reserved characters,
/// which do not equal their character (RFC 3261 §19.1.4), and those of characters that are not
/// allowed in a user part.
pub fn unescaped(user: &str) -> Cow<'_, str> {
    if !user.contains('%') {
        return Cow::Borrowed(user);
    }
    let mut out = String::with_capacity(user.len());
    let mut rest = user;
    while let Some(at) = rest.find('%') {
        let (before, escape) = rest.split_at(at);
        out.push_str(before);
        let byte = escape_at(escape.as_bytes());
        let reserved = |b: u8| b";/?:@&=+$,%".contains(&b);
        match byte.filter(|b| is_user_byte(*b) && !reserved(*b)) {
            Some(byte) => out.push(char::from(byte)),
            None => out.push_str(escape.get(..if byte.is_some() { 3 } else { 1 }).unwrap_or("")),
        }
        rest = escape.get(if byte.is_some() { 3 } else { 1 }..).unwrap_or("");
    }
    out.push_str(rest);
    Cow::Owned(out)
}

/// The byte of the escape `%hh` at the start of a text.
fn escape_at(text: &[u8]) -> Option<u8> {
    match text {
        [b'%', high, low, ..] => Some(hex(*high)? << 4 | hex(*low)?),
        _ => None,
    }
}

/// Whether a text is a telephone number with or without separators.
fn is_number(text: &str) -> bool {
    let text = percent_decode(text);
    let digits = text.strip_prefix('+').unwrap_or(&text);
    let may = |b: u8| {
        b.is_ascii_hexdigit() || matches!(b, b'*' | b'#' | b'-' | b'.' | b'(' | b')' | b' ')
    };
    digits.bytes().all(may) && digits.bytes().any(|b| b.is_ascii_digit() || b == b'*' || b == b'#')
}

/// Appends a text as a user part or a part of it, escaping what is not allowed there
/// (RFC 3261 §25.1). Escapes that it has already stay.
pub fn push_escaped(out: &mut String, text: &str) {
    if is_usual_user(text.as_bytes()) {
        return out.push_str(text);
    }
    for (at, c) in text.char_indices() {
        let legal = match c {
            // The parser accepts `#` and `%` unescaped, but we must not write them so.
            '#' => false,
            '%' => escape_at(text.as_bytes().get(at..).unwrap_or_default()).is_some(),
            c => u8::try_from(c).is_ok_and(is_user_byte) || !c.is_ascii(),
        };
        if legal {
            out.push(c);
        } else {
            out.push_str(&format!("%{:02X}", u32::from(c)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3966_5_1_1_visual_separators_are_ignored() {
        for (user, phone, bare) in [
            ("+4930555001", false, "+4930555001"),
            ("+49-30-555.001", false, "+4930555001"),
            ("%2B49(30)555", false, "+4930555"),
            ("+49%2030%20555", false, "+4930555"),
            ("030-555", true, "030555"),
            ("1-1-2", true, "112"),
            ("*31%23030", true, "*31#030"),
            ("%2331%23030", false, "#31#030"),
            ("%2a31%23", false, "*31#"),
            // Names, and local numbers without `user=phone`.
            ("100-1", false, "100-1"),
            ("john.doe", true, "john.doe"),
            ("alice;day=1", false, "alice;day=1"),
            ("%61lice%23%20x%3b%zz%", false, "alice#%20x%3b%zz%"),
            ("7001;phone-context=+4930555", false, "7001"),
            ("+4930;npdi;rn=+4931", false, "+4930"),
            ("URN:Service:SOS.fire", false, "urn:service:sos.fire"),
            ("", false, ""),
        ] {
            assert_eq!(bare_user(user, phone), bare, "{user}");
        }
    }

    #[test]
    fn rfc3261_19_1_6_a_number_takes_its_parameters_along() {
        for (uri, user, written) in [
            ("tel:+4930555;npdi;rn=+4930999", "+4930555", "+4930555;npdi;rn=+4930999"),
            ("tel:+49-30-555", "+4930555", "+4930555"),
            ("tel:7001;phone-context=+4930", "7001", "7001;phone-context=+4930"),
            ("tel:7001;phone-context=+4930", "+49307001", "+49307001"),
            ("tel:*31#1", "*31#1", "*31%231"),
            ("tel:*21%23;phone-context=a", "*21#", "*21%23;phone-context=a"),
            ("sip:*21%23;phone-context=a@h", "*21%23", "*21%23;phone-context=a"),
            ("sip:+4930;cpc=payphone@h", "004930", "004930;cpc=payphone"),
            ("sip:+4930;tgrp=t1;trunk-context=pbx.example@h", "+4930", "+4930"),
            ("sip:alice;x=1@h", "alice;x=1", "alice;x=1"),
            ("sip:h", "", ""),
            ("sip:#31#1@h", "#31#1", "%2331%231"),
            ("sip:1@h", "%2331%231 %", "%2331%231%20%25"),
        ] {
            let mut text = String::new();
            UriRef::parse(uri).unwrap().push_user(&mut text, user);
            assert_eq!(text, written, "{uri}");
        }
    }

    #[test]
    fn only_uri_parameters_about_the_call_are_kept() {
        for (uri, kept) in [
            ("sip:1@h;transport=tcp;cause=302;user=phone;maddr=10.0.0.1", ";user=phone;cause=302"),
            ("sip:1@h;lr", ""),
            ("tel:1;cause=3", ";user=phone"),
        ] {
            let mut text = String::new();
            UriRef::parse(uri).unwrap().push_params(&mut text);
            assert_eq!(text, kept, "{uri}");
        }
    }
}
