//! Recognises emergency calls, for the rule that the SBC never refuses one because of its own state.
//!
//! A request that has been routed carries the result in [`Plan::emergency`](super::Plan::emergency). Every check
//! that comes before routing asks [`Table::is_emergency_invite`], so that all of them exempt the same calls.
//! Both need the trunk of the sender: a source that belongs to no trunk is never exempt.

use super::{Field, Table, Trunk, called, is_emergency_service, translate_number};
use crate::servers::Precedence;
use crate::sip::{HeaderName, Message, Method, bare_user};

impl Table {
    /// Whether a request from `source` is an INVITE for the emergency services. Its numbers must still be in
    /// the form that `source` has sent.
    pub fn is_emergency_invite(&self, source: &Trunk, request: &Message) -> bool {
        if request.method() != Some(&Method::Invite) {
            return false;
        }
        source.marks_emergency(request)
            || request.request_uri().is_ok_and(|uri| self.is_emergency_from(source, called(uri)))
    }

    /// Whether an emergency call is exempt from screening rules. Any caller could add a priority to
    /// escape them, so a priority counts only from a trusted trunk.
    pub fn is_proven_emergency(&self, source: &Trunk, request: &Message) -> bool {
        (source.config.trusted && source.marks_emergency(request))
            || is_emergency_service(request.request_uri_str())
            || request.request_uri().is_ok_and(|uri| self.is_emergency_from(source, called(uri)))
    }

    /// Whether a number that `source` dials is an emergency number, as it is or after `translate-in`.
    pub fn is_emergency_from(&self, source: &Trunk, dialled: &str) -> bool {
        if self.is_emergency(dialled) {
            return true;
        }
        let rules = &source.config.translate_in;
        if rules.is_empty() {
            return false;
        }
        let mut number = bare_user(dialled, true).into_owned();
        translate_number(rules, Field::RequestUri, &mut number);
        self.is_emergency(&number)
    }
}

impl Trunk {
    /// Whether a request of this trunk is an emergency call by its own marks. A priority can be added to a call
    /// to any number, so it is not believed from phones, from an open trunk or from a disabled one.
    pub fn marks_emergency(&self, request: &Message) -> bool {
        if self.is_open() || !self.is_enabled() {
            return is_emergency_service(request.request_uri_str());
        }
        is_emergency(request)
    }

    /// Whether a command has disabled this trunk, and the request still tries it after all others. A trunk that
    /// the configuration disables may never have been in service, so no request tries it.
    pub(super) fn is_last_resort(&self, precedence: Precedence) -> bool {
        precedence == Precedence::Emergency && self.config.enabled && !self.is_enabled()
    }

    /// Whether the SBC identifies the senders of this trunk, by their address or as users. The senders of an
    /// open trunk of the proxy are known only to the servers behind it.
    pub fn identifies_senders(&self) -> bool {
        self.config.users || !self.is_open()
    }
}

/// Whether the request marks itself as an emergency call: by its priority (RFC 4412, RFC 7135), or
/// by the emergency service URN (RFC 5031). Anybody can write these: see [`Trunk::marks_emergency`].
pub fn is_emergency(message: &Message) -> bool {
    message.values(HeaderName::ResourcePriority).any(has_esnet)
        || is_emergency_service(message.request_uri_str())
}

/// Whether a Resource-Priority has a value in the namespace for emergency calls.
pub fn has_esnet(priorities: &str) -> bool {
    let is_esnet = |v: &str| v.trim().get(..6).is_some_and(|p| p.eq_ignore_ascii_case("esnet."));
    priorities.split(',').any(is_esnet)
}
