//! Answers challenges of a trunk with its credentials (RFC 3261 §22). They are used only for the
//! realm that they belong to and only towards the trunk's own addresses. Each request is repeated
//! once, or a few times if only the nonce was stale.
//!
//! By its Contact and Record-Route, a peer chooses where in-dialog requests go. A stranger at that
//! address could send a challenge with the trunk's realm and a nonce of its own choice, so it gets
//! no answer.

use bytes::Bytes;

use super::wire;
use crate::call::Leg;
use crate::contract::Destination;
use crate::digest::Challenge;
use crate::env::Cx;
use crate::ids::{Branch, ShardHint};
use crate::invite_dialog::{answer_for, rewrite};
use crate::routing::Trunk;
use crate::sip::{HeaderName, Message};

/// The reason why a trunk's challenge was not answered, as a phrase for operators.
pub fn why_unanswered(trunk: &Trunk, challenge: &Message) -> String {
    let names = [HeaderName::WwwAuthenticate, HeaderName::ProxyAuthenticate];
    let values = names.into_iter().flat_map(|name| challenge.lines(name));
    let mut realms: Vec<&str> =
        values.filter_map(|value| Challenge::parse(value).ok()).map(|c| c.realm).collect();
    realms.dedup();
    let own: Vec<&str> = trunk.config.credentials.iter().map(|c| &*c.realm).collect();
    let wanted = readable(&realms.join(", "));
    if realms.is_empty() {
        "the peer wants a password in a way that is not supported".to_owned()
    } else if realms.iter().any(|realm| trunk.config.credentials.iter().any(|c| c.is_for(realm))) {
        format!("the peer refuses the user name or password for the realm \"{wanted}\"")
    } else if own.is_empty() {
        format!(
            "the peer wants a password for the realm \"{wanted}\": set `credentials` of the trunk"
        )
    } else {
        let own = own.join(", ");
        format!(
            "the peer wants a password for the realm \"{wanted}\", and the `credentials` of the trunk \
             are for \"{own}\""
        )
    }
}

/// Text of a peer without control characters, in a length that fits into a line.
fn readable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(100).collect()
}

/// Whether a request on this leg reaches the trunk itself. This is an address that is configured,
/// that the trunk's name resolved to, or that the leg's first request went to or came from.
pub(crate) fn reaches_trunk(cx: &Cx<'_>, leg: &Leg) -> bool {
    let ip = match wire::destination(&leg.hop) {
        Destination::Flow(flow) => flow.remote.ip(),
        Destination::Target { target, .. } => target.addr.ip(),
    };
    leg.origin == Some(ip) || cx.env.routing.is_address_of(&leg.trunk, ip)
}

/// Repeats a request outside dialogs with credentials for its challenge. `None` if there are none,
/// or if they were refused before.
pub(crate) fn answered(
    cx: &mut Cx<'_>,
    hint: ShardHint,
    trunk: &Trunk,
    challenge: &Message,
    request: &Message,
    tried: u8,
) -> Option<(Bytes, Branch)> {
    let mut answer = answer_for(trunk, challenge, tried)?;
    let line = (request.method()?, request.request_uri_str());
    let seq = request.cseq().ok()?.number + 1;
    let branch = cx.ids().branch(hint);
    let rng = cx.ids().rng();
    let data = rewrite(request, &branch, seq, |out| answer.write(out, line, request.body(), rng));
    Some((data, branch))
}
