//! The cookies of one call. Web frameworks keep their sessions in them, and balancers their choice of a server.
//!
//! A cookie returns only to the origin that has set it, and lasts as long as the call. That is stricter than
//! `Domain` and `Secure`, so of the attributes only a deletion counts.

use std::collections::BTreeMap;

use sbc_bot_types::Parameters;
use sbc_http::Url;
use serde::{Deserialize, Serialize};

/// Of all cookies of a call, in its row. RFC 6265 §6.1 asks for this much in one.
const BYTES_MAX: usize = 4_096;

/// The names and values, by origin.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cookies(BTreeMap<String, Parameters>);

impl std::fmt::Debug for Cookies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cookies").finish_non_exhaustive()
    }
}

impl Cookies {
    /// Takes the value of a Set-Cookie, unless there is no room for it.
    pub(crate) fn set(&mut self, url: &Url, header: &str) {
        let mut parts = header.split(';').map(str::trim);
        let Some((name, value)) = parts.next().and_then(|pair| pair.split_once('=')) else {
            return;
        };
        // Frameworks delete a cookie by an empty value, or by this age.
        let is_deleted = value.is_empty() || parts.any(|it| it.eq_ignore_ascii_case("Max-Age=0"));
        let mut changed = self.0.clone();
        let own = changed.entry(url.origin().ascii_serialization()).or_default();
        if is_deleted {
            own.remove(name);
        } else {
            own.insert(name.to_owned(), value.to_owned());
        }
        changed.retain(|_, own| !own.is_empty());
        if serde_json::to_vec(&changed).is_ok_and(|json| json.len() <= BYTES_MAX) {
            self.0 = changed;
        }
    }

    /// The value of Cookie.
    pub(crate) fn header(&self, url: &Url) -> Option<String> {
        let own = self.0.get(&url.origin().ascii_serialization())?;
        let pairs: Vec<String> =
            own.iter().map(|(name, value)| format!("{name}={value}")).collect();
        Some(pairs.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_returns_only_to_its_origin_until_it_is_deleted() {
        let [own, other] =
            ["https://bot.example/a", "http://bot.example/a"].map(|it| Url::parse(it).unwrap());
        let mut cookies = Cookies::default();
        let large = format!("c={}", "x".repeat(BYTES_MAX));
        for header in ["a=0", "b=x=; Path=/; HttpOnly", "a=1", "nothing", large.as_str()] {
            cookies.set(&own, header);
        }
        assert_eq!(cookies.header(&own).as_deref(), Some("a=1; b=x="));
        assert_eq!(cookies.header(&other), None);
        cookies.set(&own, "a=; Expires=Thu, 01 Jan 1970 00:00:00 GMT");
        cookies.set(&own, "b=deleted; max-age=0");
        assert_eq!(cookies, Cookies::default());
    }
}
