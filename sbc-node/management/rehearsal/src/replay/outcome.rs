//! The result of one call in one configuration, without the parts that are random.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use sbc_config::Config;
use sbc_contract::CdrContact;
use sbc_contract::sip::{HeaderName, Message, NameAddr};
use sbc_files::names;

/// Headers that differ from message to message, or that follow from others.
const UNCOMPARED: [&str; 4] = ["via", "call-id", "cseq", "content-length"];
/// The parts of an INVITE by which the next hop routes it.
const ADDRESSING: [&str; 3] = ["request-uri", "to", "route"];

pub(super) struct CallOutcome {
    /// The trunk that the call was taken to come from; empty for an unknown source.
    pub(super) source: Arc<str>,
    pub(super) route: Arc<str>,
    /// The number is exempt from limits.
    pub(super) is_emergency: bool,
    /// A look-up, an application or the user directory would have been asked.
    pub(super) has_consulted: bool,
    pub(super) end: End,
    /// The agents of the call's queue to which no route leads.
    pub(super) unrouted_agents: Vec<Arc<str>>,
}

impl CallOutcome {
    /// The replay ends with the wait, so the configuration says whether an agent could follow. A wait that
    /// none can end counts as a refusal, unless a script may choose their targets.
    pub(super) fn judge_wait(&mut self, config: &Config) {
        let End::Served(Some(name)) = &self.end else { return };
        let unrouted = config.unrouted_agents(name);
        let queue = config.registrar.as_ref().and_then(|registrar| registrar.queues.queue(name));
        let lost = unrouted.iter().filter(|(_, fault)| !fault.leads_elsewhere).count();
        let has_none = queue.is_some_and(|it| !it.is_slot && it.agents.len() == lost);
        if has_none && config.script.is_none() {
            self.end = End::refused(480, format!("no route leads to the agents of queue {name}"));
        } else {
            self.unrouted_agents = unrouted.iter().map(|(agent, _)| agent.clone()).collect();
        }
    }
}

pub(super) enum End {
    /// The INVITEs that leave if each one fails; never empty.
    Sent(Vec<Leg>),
    /// The SBC answers the call itself: in this queue or slot, or else as a feature code.
    Served(Option<Arc<str>>),
    Redirected(Redirection),
    Refused(Refusal),
}

/// A 302 of the SBC.
pub(super) struct Redirection {
    /// The trunks that it names, as a phrase.
    pub(super) trunks: String,
    pub(super) uris: Vec<String>,
    /// Whether it has an Identity header, and whether a Contact has one.
    pub(super) signed: [bool; 2],
}

impl Redirection {
    pub(super) fn new(contacts: &[CdrContact], response: &Message) -> Redirection {
        let trunks =
            contacts.iter().map(|contact| contact.trunk.as_deref().unwrap_or("their own URI"));
        let mut trunks: Vec<&str> = trunks.collect();
        trunks.dedup();
        let is_embedded =
            response.lines(HeaderName::Contact).any(|line| line.contains("Identity="));
        Redirection {
            trunks: trunks.join(", "),
            uris: contacts.iter().map(|contact| contact.uri.clone()).collect(),
            signed: [response.has(HeaderName::Identity), is_embedded],
        }
    }
}

pub(super) struct Refusal {
    /// 0 for silence.
    pub(super) status: u16,
    pub(super) why: String,
    /// The script has refused the call without the answer that it had asked for.
    pub(super) is_doubtful: bool,
}

/// An INVITE to a target.
#[derive(Clone)]
pub(super) struct Leg {
    pub(super) trunk: Arc<str>,
    /// The name or address of the peer, or the registered user.
    pub(super) peer: String,
    pub(super) called: String,
    /// The number in From, and the asserted one if that is another.
    pub(super) caller: String,
    /// The protocol and the codecs of the offer.
    pub(super) media: String,
    /// The names of the headers, each with a hash of its value, which may be a secret.
    headers: Vec<(Box<str>, u64)>,
}

impl End {
    pub(super) fn refused(status: u16, why: String) -> End {
        End::Refused(Refusal { status, why, is_doubtful: false })
    }
}

impl Leg {
    /// `call` is the id of the call, which a rule or the script may have put into a header.
    pub(super) fn new(trunk: Arc<str>, peer: String, invite: &Message, call: &str) -> Leg {
        let mut caller = names::user(invite.from().map_or("", |from| from.uri_str));
        if let Ok(Some(asserted)) = invite.first::<NameAddr<'_>>(HeaderName::PAssertedIdentity) {
            let asserted = names::user(asserted.uri_str);
            if asserted != caller {
                caller = format!("{caller}, asserted as {asserted}");
            }
        }
        let mut media = String::new();
        for stream in sbc_contract::sdp::formats(invite.body()) {
            media.push_str(stream.protocol_str());
            stream.codecs().iter().for_each(|codec| media.extend([" ", codec.name]));
        }
        let random = [call, invite.call_id().unwrap_or(call), invite.from_tag()];
        let text = String::from_utf8_lossy(invite.as_bytes());
        let lines = text.lines().skip(1).take_while(|line| !line.is_empty());
        let compared = lines
            .filter_map(|line| line.split_once(':'))
            .filter(|(name, _)| !UNCOMPARED.iter().any(|other| name.eq_ignore_ascii_case(other)));
        let headers = [("Request-URI", invite.request_uri_str())].into_iter().chain(compared);
        let headers = headers.map(|(name, value)| (name.into(), hash_without(value, &random)));
        let called = names::user(invite.request_uri_str());
        Leg { trunk, peer, called, caller, media, headers: headers.collect() }
    }

    pub(super) fn has_target_of(&self, other: &Leg) -> bool {
        self.trunk == other.trunk && self.peer == other.peer
    }

    /// Whether the next hop may send `other` elsewhere: it has another address, or lacks the location.
    pub(super) fn is_misaddressed_in(&self, other: &Leg) -> bool {
        let is_address = |name: &&str| ADDRESSING.iter().any(|one| name.eq_ignore_ascii_case(one));
        let mut location = self.headers.iter().filter(|h| h.0.eq_ignore_ascii_case("geolocation"));
        self.other_headers(other).iter().any(is_address)
            || location.any(|header| !other.headers.contains(header))
    }

    /// The names of the headers that only one of the legs has, or that differ.
    pub(super) fn other_headers<'a>(&'a self, other: &'a Leg) -> Vec<&'a str> {
        let only = |one: &'a Leg, other: &'a Leg| {
            one.headers
                .iter()
                .filter(move |header| !other.headers.contains(header))
                .map(|(name, _)| &**name)
        };
        let mut names: Vec<&str> = only(self, other).chain(only(other, self)).collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}

/// The hash of a text without certain parts. It is the same on every thread.
pub(super) fn hash_without(text: &str, parts: &[&str]) -> u64 {
    let mut found = parts.iter().filter(|part| !part.is_empty());
    if let Some((before, after)) = found.find_map(|part| text.split_once(part)) {
        return hash_without(before, parts).rotate_left(1) ^ hash_without(after, parts);
    }
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}
