//! Topology hiding in the SBC's own documents: the names and addresses that a watcher may see.

use std::borrow::Cow;
use std::sync::Arc;

use super::uri_of;
use crate::ids::HintKey;
use crate::net::Host;
use crate::registrar::ANONYMOUS;
use crate::sip::value::FromValue;
use crate::sip::{NameAddr, UriRef};

/// The means to hide the inside from all watchers.
pub(super) struct Outside {
    /// See [`Policy::public_domains`](super::Policy::public_domains).
    pub(super) domains: Arc<[Box<str>]>,
    pub(super) hints: HintKey,
}

/// A user as one watcher knows it.
pub(super) struct View<'a> {
    /// The name by which the watcher knows the user, as `user@host`.
    pub(super) name: String,
    /// That name as a URI.
    pub(super) entity: String,
    outside: &'a Outside,
}

impl<'a> View<'a> {
    /// The view of a watcher that knows the user by this name, as a list does.
    pub(super) fn of_member(name: &str, outside: &'a Outside) -> View<'a> {
        View { name: name.to_owned(), entity: uri_of(name), outside }
    }

    /// The view of a subscription with this To. Phones find the key that a document belongs to by
    /// its entity, so an alias or a speed dial stays as the phone wrote it.
    pub(super) fn of_subscription(aor: &str, to: &str, outside: &'a Outside) -> View<'a> {
        let written = NameAddr::from_value(to).ok().and_then(|to| to.uri().ok());
        let Some(uri) = written.filter(|uri| uri.is_sip() && uri.user().is_some()) else {
            return View::of_member(aor, outside);
        };
        let host = uri.ip().map_or_else(|| uri.host().to_owned(), |ip| Host::Ip(ip).to_string());
        let port = uri.port().map(|port| format!(":{port}")).unwrap_or_default();
        View::of_member(&format!("{}@{host}{port}", uri.user_decoded()), outside)
    }

    /// An address of a party or device, at the host that the watcher knows. Empty if it has nothing
    /// but a host, or cannot be read.
    pub(super) fn address(&self, address: &str) -> String {
        let Ok(uri) = UriRef::parse(address) else { return String::new() };
        if !uri.is_sip() {
            return address.to_owned();
        }
        let Some(user) = uri.user() else { return String::new() };
        let mut public = self.outside.domains.iter().map(|domain| &**domain).chain([ANONYMOUS]);
        let is_public = uri.ip().is_none() && public.any(|d| d.eq_ignore_ascii_case(uri.host()));
        let known = self.entity.rsplit('@').next().unwrap_or_default();
        format!("sip:{user}@{}", if is_public { uri.host() } else { known })
    }

    /// A Call-ID, veiled if it may contain a host. A Replaces header may name either form.
    pub(super) fn call_id<'c>(&self, call_id: &'c str) -> Cow<'c, str> {
        if call_id.contains(['@', '.', ':']) {
            return self.outside.hints.veil(call_id).into();
        }
        call_id.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watcher_sees_its_own_name_for_the_user_and_no_host_of_the_inside() {
        let domains = ["b.example".into(), "10.0.0.9".into()].into();
        let outside = Outside { domains, hints: HintKey::new(7) };
        let view = |to| View::of_subscription("bob@a.example", to, &outside);
        for (to, entity) in [
            ("\"B\" <sip:+4930123@a.example;user=phone>", "sip:+4930123@a.example"),
            ("<sip:7@[2001:db8::9]:5080>", "sip:7@[2001:db8::9]:5080"),
            ("<tel:+4930123>", "sip:bob@a.example"),
        ] {
            assert_eq!(view(to).entity, entity);
        }
        let view = view("<sip:bob@a.example>");
        for (address, shown) in [
            ("sip:al@10.0.0.9:5060;maddr=10.0.0.1", "sip:al@a.example"),
            ("sips:al@pbx.inside", "sip:al@a.example"),
            ("sip:al@b.example;x=10.0.0.1", "sip:al@b.example"),
            ("sip:anonymous@anonymous.invalid", "sip:anonymous@anonymous.invalid"),
            ("tel:+4930123", "tel:+4930123"),
            ("sip:10.0.0.1", ""),
            ("", ""),
        ] {
            assert_eq!(view.address(address), shown);
        }
        assert_eq!(view.call_id("a84b4c"), "a84b4c");
        let veiled = view.call_id("a84b4c@10.0.0.1");
        assert_eq!(outside.hints.unveil(&veiled).as_deref(), Some("a84b4c@10.0.0.1"));
    }
}
