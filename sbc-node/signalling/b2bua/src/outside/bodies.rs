//! Bodies of requests outside calls as the other side may see them.

use super::dialog_info::{self, Reader};
use crate::env::Cx;
use crate::message::body::{Body, any_body, mapped_body};
use crate::message::hide::Hosted;
use crate::net::Host;
use crate::sip::{HeaderName, Message, UriRef};

/// The body of a request as the other side may see it. `host` is our name on that side, and `subscribed`
/// the address to which that side has subscribed.
pub(crate) fn crossing_body(
    cx: &Cx<'_>,
    message: &Message,
    host: &Host,
    subscribed: Option<&str>,
) -> Body {
    let reader = Reader { host, subscribed, phones: &[], hints: cx.env.txn.ids_ref().hints() };
    mapped_body(message)
        .or_else(|| summary(message, host))
        .or_else(|| dialog_info::rewritten(message, &reader))
        .or_else(|| any_body(message))
}

/// Writes the account of a `simple-message-summary` body (RFC 3842) with our host.
fn summary(message: &Message, host: &Host) -> Body {
    let kind = message.header(HeaderName::ContentType)?;
    let main = kind.split(';').next().unwrap_or("").trim();
    if !main.eq_ignore_ascii_case("application/simple-message-summary") {
        return None;
    }
    let text = std::str::from_utf8(message.body()).ok()?;
    let mut out = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let account = line
            .split_once(':')
            .filter(|(name, _)| name.trim().eq_ignore_ascii_case("Message-Account"));
        match account {
            None => out.push_str(line),
            // An account that is not a URI may name a host, so it does not cross.
            Some((name, value)) => {
                if let Ok(uri) = UriRef::parse(value.trim()) {
                    let shown = Hosted { uri, user: uri.user(), host };
                    out.push_str(&format!("{name}: {shown}\r\n"));
                }
            }
        }
    }
    Some((kind.to_owned(), out.into()))
}
