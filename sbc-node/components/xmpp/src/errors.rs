//! The errors of one side in the terms of the other (RFC 7247 §7).

use crate::xml::Element;

/// The status and the phrase that refuse a request of SIP.
pub(crate) type Refusal = (u16, &'static str);

/// A stanza error: its defined condition, and the type that goes with it (RFC 6120 §8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Condition(&'static str, &'static str);

impl Condition {
    pub(crate) const BUSY: Condition = Condition("resource-constraint", "wait");
    pub(crate) const FORBIDDEN: Condition = Condition("forbidden", "auth");
    pub(crate) const MALFORMED: Condition = Condition("jid-malformed", "modify");
    pub(crate) const NOT_FOUND: Condition = Condition("item-not-found", "cancel");
    pub(crate) const POLICY: Condition = Condition("policy-violation", "modify");
    pub(crate) const UNAVAILABLE: Condition = Condition("service-unavailable", "cancel");

    /// RFC 7247 §7.2
    pub(crate) fn of_status(status: u16) -> Condition {
        match status {
            301 | 410 => Condition("gone", "cancel"),
            380 | 406 | 415 | 416 | 421 | 482 | 483 | 488 | 505 | 606 => {
                Condition("not-acceptable", "modify")
            }
            401 => Condition("not-authorized", "auth"),
            403 => Condition::FORBIDDEN,
            404 | 481 | 484 | 485 | 604 => Condition::NOT_FOUND,
            405 | 420 | 439 | 501 => Condition("feature-not-implemented", "cancel"),
            407 => Condition("registration-required", "auth"),
            408 | 504 => Condition("remote-server-timeout", "wait"),
            413 | 414 | 440 | 489 | 513 => Condition::POLICY,
            423 => Condition::BUSY,
            430 | 480 | 486 | 487 | 600.. => Condition("recipient-unavailable", "wait"),
            491 => Condition("unexpected-request", "wait"),
            502 => Condition("remote-server-not-found", "cancel"),
            ..400 => Condition("redirect", "modify"),
            400..500 => Condition("bad-request", "modify"),
            500..600 => Condition("internal-server-error", "cancel"),
        }
    }

    /// Turns a [`reply_to`] into this error.
    pub(crate) fn into_error(self, reply: Element) -> Element {
        let Condition(name, kind) = self;
        let condition = Element::new(name).with("xmlns", "urn:ietf:params:xml:ns:xmpp-stanzas");
        reply.with("type", "error").and(Element::new("error").with("type", kind).and(condition))
    }
}

/// An empty stanza of the same kind for the sender.
pub(crate) fn reply_to(stanza: &Element) -> Element {
    Element::new(&stanza.name)
        .with("from", stanza.attribute("to"))
        .with("to", stanza.attribute("from"))
        .with("id", stanza.attribute("id"))
}

/// RFC 7247 §7.1, for an error about a bare address.
pub(crate) fn status_of(error: &Element) -> u16 {
    match error.child("error").map_or("", Element::condition) {
        "feature-not-implemented" => 501,
        "forbidden" => 603,
        "gone" => 410,
        "internal-server-error" | "resource-constraint" => 500,
        "item-not-found" => 604,
        "not-acceptable" => 606,
        // 401 and 407 would need a challenge, and 503 would say that the whole gateway is down.
        "not-allowed"
        | "not-authorized"
        | "policy-violation"
        | "registration-required"
        | "service-unavailable" => 403,
        "recipient-unavailable" => 600,
        // The core follows no redirection for a MESSAGE.
        "redirect" => 480,
        "remote-server-not-found" => 404,
        // RFC 4320 §4.2 forbids 408.
        "remote-server-timeout" => 504,
        _ => 400,
    }
}
