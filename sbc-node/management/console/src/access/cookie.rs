//! The cookies of the console. Scripts can read none of them.

use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;

use super::prefix::Prefix;

#[derive(Clone, Copy)]
pub(crate) enum Cookie {
    Session,
    /// The state of a single sign-on while the browser is at the provider.
    SignOn,
    /// The outcome of a change, on the way to the next page.
    Outcome,
}

/// The cookies of one entrance.
#[derive(Clone)]
pub(crate) struct Cookies {
    /// Whether browsers reach the console by HTTPS.
    secure: bool,
    /// Browsers send the cookies only to addresses below it, not to the proxy's other applications.
    path: Prefix,
    suffix: &'static str,
}

impl Cookies {
    pub(super) fn new(secure: bool, path: Prefix) -> Cookies {
        Cookies { secure, path, suffix: "" }
    }

    /// Gives the cookies of direct requests their own names, which show the entrance of a request.
    pub(super) fn beside_proxy(self) -> Cookies {
        Cookies { suffix: "-direct", ..self }
    }

    pub(crate) fn read<'a>(&self, headers: &'a HeaderMap, cookie: Cookie) -> Option<&'a str> {
        let name = self.name(cookie);
        let lines = headers.get_all(header::COOKIE).into_iter();
        // Another application on the same host may have set a cookie that is not ASCII.
        let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let mut pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
        pairs.find(|(own, _)| *own == name).map(|(_, value)| value)
    }

    pub(crate) fn set(&self, response: &mut Response, cookie: Cookie, value: &str) {
        let lifetime = match cookie {
            Cookie::Session => "",
            Cookie::SignOn => "; Max-Age=600",
            Cookie::Outcome => "; Max-Age=30",
        };
        self.write(response, cookie, value, lifetime);
    }

    pub(crate) fn clear(&self, response: &mut Response, cookie: Cookie) {
        self.write(response, cookie, "", "; Max-Age=0");
    }

    fn write(&self, response: &mut Response, cookie: Cookie, value: &str, lifetime: &str) {
        let secure = if self.secure { "; Secure" } else { "" };
        let name = self.name(cookie);
        let path = if self.path.as_str().is_empty() { "/" } else { self.path.as_str() };
        // With `Strict`, a link from a chat would lead to the login page.
        let line = format!("{name}={value}; Path={path}; HttpOnly; SameSite=Lax{secure}{lifetime}");
        match HeaderValue::try_from(line) {
            Ok(line) => drop(response.headers_mut().append(header::SET_COOKIE, line)),
            Err(error) => tracing::error!(%error, name, "a cookie cannot be written"),
        }
    }

    /// `__Host-` keeps other hosts of the domain from setting the cookie, but needs `Path=/`.
    fn name(&self, cookie: Cookie) -> String {
        let prefix = match (self.secure, self.path.as_str()) {
            (true, "") => "__Host-",
            (true, _) => "__Secure-",
            (false, _) => "",
        };
        let name = match cookie {
            Cookie::Session => "sbc-session",
            Cookie::SignOn => "sbc-sign-on",
            Cookie::Outcome => "sbc-outcome",
        };
        format!("{prefix}{name}{}", self.suffix)
    }
}
