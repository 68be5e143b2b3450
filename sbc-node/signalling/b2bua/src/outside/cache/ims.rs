//! The additions to a REGISTER for an IMS core, and the parts of its responses that a phone gets
//! (3GPP TS 24.229 §5.2.2.1, §5.2.2.3).

use std::sync::Arc;

use crate::env::Cx;
use crate::message::ims::{mentions, write_access};
use crate::message::{charging_vector, wire};
use crate::net::Host;
use crate::registrar::{ImsRegistration, RegistrarReply};
use crate::routing::TrunkConfig;
use crate::sip::value::FromValue;
use crate::sip::{Builder, HeaderName, List, Message, NameAddr, escape_user, is_token, quote};

/// Identities of one registration that are kept, and the longest one. Each is replicated.
const IDENTITIES_MAX: usize = 32;
const IDENTITY_BYTES_MAX: usize = 256;
/// The parameter of Authorization by which the P-CSCF vouches for a phone.
const PROTECTED: &str = "integrity-protected";

/// Our Call-ID and a lower bound of CSeq for a phone without a binding. The answer to a challenge must have
/// the Call-ID of the challenged REGISTER (§5.4.1.2.2A), and nothing is kept of that one.
pub(super) fn first_ids(cx: &Cx<'_>, register: &Message, aor: &str) -> (Box<str>, u32) {
    let theirs = register.call_id().unwrap_or_default();
    let token = cx.env.txn.ids_ref().hints().token(&format!("register {aor} {theirs}"));
    let call_id = format!("{:08x}{token:016x}", cx.env.node.shard());
    // Both summands only rise, and the sum stays below 2^31 (RFC 3261 §8.1.1.5).
    let clock = u32::try_from(cx.unix_ms() / 2_000).unwrap_or(0);
    let seq = register.cseq().map_or(0, |cseq| cseq.number % (1 << 24));
    (call_id.into(), clock.saturating_add(seq))
}

/// Our REGISTER to a core.
pub(super) struct OwnRegister<'a> {
    pub(super) to: &'a TrunkConfig,
    pub(super) domain: &'a str,
    /// Host, port and transport of our Contact.
    pub(super) at: &'a str,
    pub(super) host: &'a Host,
    /// Differs in each transaction.
    pub(super) icid: &'a str,
}

impl OwnRegister<'_> {
    /// Writes the headers of the P-CSCF, if the core is an IMS.
    pub(super) fn write(&self, out: &mut Builder) {
        let Some(policy) = self.to.ims() else { return };
        let network = policy.visited_network.as_deref().unwrap_or(self.domain);
        let network = if is_token(network) { network.to_owned() } else { quote(network) };
        out.header(HeaderName::Path, ("<sip:term@", self.at, ";lr>"))
            .header(HeaderName::Require, "path")
            .header(HeaderName::Supported, "path")
            .header(HeaderName::PVisitedNetworkId, network);
        charging_vector::write_standalone(out, self.to, self.icid, self.host);
    }
}

/// Writes the credentials and the access network in a phone's REGISTER.
pub(super) fn write_phone(out: &mut Builder, register: &Message) {
    for line in register.lines(HeaderName::Authorization) {
        // With `ip-assoc-yes` the core would skip its challenge. The SBC never says that.
        let mark =
            if is_placeholder(line) { "" } else { ", integrity-protected=\"ip-assoc-pending\"" };
        let line = without(line, &[PROTECTED]);
        // Drop credentials that still contain the parameter in a form that we could not remove.
        if !mentions(&line, PROTECTED) {
            out.header(HeaderName::Authorization, (&*line, mark));
        }
    }
    write_access(out, register);
}

/// Whether credentials only name the private identity, as in the first REGISTER of an IMS phone.
pub(super) fn is_placeholder(credentials: &str) -> bool {
    let text = credentials.to_ascii_lowercase();
    text.matches("response").count() == 1 && text.contains("response=\"\"")
}

/// A challenge without the keys of IMS-AKA, which the core gives to the P-CSCF alone.
pub(super) fn without_keys(challenge: &str) -> String {
    without(challenge, &["ck", "ik"])
}

/// A challenge or credentials without some of the parameters.
fn without(line: &str, names: &[&str]) -> String {
    let (scheme, params) = line.split_once([' ', '\t']).unwrap_or((line, ""));
    let is_kept = |param: &&str| {
        let name = param.split('=').next().unwrap_or(param).trim();
        !names.iter().any(|other| other.eq_ignore_ascii_case(name))
    };
    format!("{scheme} {}", List::new(params).filter(is_kept).collect::<Vec<_>>().join(", "))
}

/// The feature tags of a phone's Contact (RFC 3840), by which the core chooses devices for calls and SMS.
pub(super) fn feature_tags(contact: &str) -> String {
    let Ok(contact) = NameAddr::from_value(contact) else { return String::new() };
    // Each flow of a device has its own Contact at the core, which keeps only one for an instance.
    let has_flows = contact.params.has("reg-id");
    let mut tags = String::new();
    for (name, value) in contact.params.iter() {
        let is = |tag: &str| name.eq_ignore_ascii_case(tag);
        let is_tag = name.starts_with('+') || is("audio") || is("video") || is("text");
        if is_tag && !(has_flows && is("+sip.instance")) {
            tags.extend([";", name]);
            tags.extend(value.into_iter().flat_map(|value| ["=", value]));
        }
    }
    tags
}

/// Reads the 200 for an address of record. Without P-Associated-URI, that address is the only identity.
pub(super) fn registration(ok: &Message, aor: &str) -> Arc<ImsRegistration> {
    let identity = |value: &str| {
        let name = NameAddr::from_value(value).ok().filter(|name| name.uri().is_ok())?;
        let text = NameAddr::new(name.display_raw, name.uri_str, "").to_string();
        (text.len() <= IDENTITY_BYTES_MAX).then(|| text.into())
    };
    let associated = ok.values(HeaderName::PAssociatedUri).filter_map(identity);
    let mut identities: Vec<Box<str>> = associated.take(IDENTITIES_MAX).collect();
    if identities.is_empty() {
        let (user, domain) = aor.rsplit_once('@').unwrap_or(("", aor));
        identities.push(format!("<sip:{}@{domain}>", escape_user(user)).into());
    }
    let service_route = wire::routes_in(ok, HeaderName::ServiceRoute);
    Arc::new(ImsRegistration { service_route, identities })
}

/// Tells a phone its identities.
pub(super) fn associate(answer: &mut RegistrarReply, registration: Option<&ImsRegistration>) {
    if answer.status == 200
        && let Some(registration) = registration
    {
        answer.headers.push((HeaderName::PAssociatedUri, registration.identities.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sip::{Limits, Method, parse};

    proptest! {
        #[test]
        fn no_credentials_carry_a_mark_of_the_phone_to_the_core(
            params in r#"(Integrity-Protected|="phone"|=|"|\\|,|<|>| |response=""|[a-z]){0,16}"#,
        ) {
            let register = format!(
                "REGISTER sip:a SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bK1\r\nFrom: <sip:u@a>;tag=1\r\n\
                 To: <sip:u@a>\r\nCall-ID: c\r\nCSeq: 1 REGISTER\r\nAuthorization: Digest {params}\r\n\r\n"
            );
            let Ok(register) = parse(register.into(), &Limits::NONE) else { return Ok(()) };
            let mut out = Builder::request(&Method::Register, "sip:a");
            write_phone(&mut out, &register);
            let text = String::from_utf8_lossy(&out.finish()).into_owned();
            let rest = text.replacen(", integrity-protected=\"ip-assoc-pending\"\r\n", "", 1);
            prop_assert!(!mentions(&rest, PROTECTED), "{text}");
        }
    }
}
