//! Lets an external service sign the INVITE of an attempt (`signed-by`).
//!
//! ```text
//! attempt ─ INVITE ─▶ service ─ 302 with Identity ─▶ the INVITE to the target, with that header
//!                             ├ 603 ───────────────▶ the call ends
//!                             └ anything else ─────▶ the service's next peer, then the target without it
//! ```
//!
//! The 302 is no redirection of the call: its Contact is not followed, and the route stays as it is.

use std::time::Duration;

use super::attempt::near;
use super::failure::explanation;
use super::outgoing::outgoing_dialog;
use super::signature::{CallerClaims, SignedCall};
use super::verstat;
use crate::call::{
    CallTimer, Failure, FinalRefusal, Leg, Recipient, Signing, SigningId, SigningRequest,
};
use crate::contract::{CdrAttempt, EndedBy};
use crate::env::{Cx, Purpose, ResolveFor, Sent};
use crate::message::{body, dialect, wire};
use crate::net::{NextHop, Target};
use crate::parts::Dialer;
use crate::passport::Signature;
use crate::routing::{Hop, Numbers};
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, Lines, MAX_FORWARDS, Message, Method, NameAddr, percent_decode};
use crate::transaction::ClientId;

/// The time for one peer, with its name's resolution. It allows two retransmissions over UDP.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// The most peers that one call waits for.
const PEERS_MAX: usize = 2;
/// The most Identity values that are taken from a response.
const PASSPORTS_MAX: usize = 8;
/// The names that 3GPP TS 24.229 and American carriers have for the header with the `origid`.
const ORIGID: [&str; 2] = ["Origination-Id", "P-Origination-ID"];

impl Dialer<'_> {
    /// Holds the INVITE on the new leg `b` back, if a service has to sign it first.
    pub(crate) fn holds_for_signature(&mut self, cx: &mut Cx<'_>, number: u16, b: &Leg) -> bool {
        let Some(service) = &b.trunk.config.signed_by else { return false };
        let Some(claims) = self.claims_for_service(cx, number) else { return false };
        let table = cx.env.routing.table();
        let mut hops = table.service_hops(cx.now, service, numbers_of(&claims));
        if hops.is_empty() {
            if let Some(trunk) = table.trunk_by_name(service) {
                trunk.signing_counts().note_failure("it is down or disabled".to_owned());
            }
            self.setup.search.has_signing_failed = true;
            return false;
        }
        hops.truncate(PEERS_MAX);
        hops.reverse();
        let Some(attempt) = self.setup.attempt_mut(number) else { return false };
        let CallerClaims { attestation, origid, .. } = claims;
        let request = SigningRequest { hops, attestation, origid, client: None };
        attempt.signing = Signing::Pending(Box::new(request));
        attempt.addresses.push(b.hop.target);
        self.ask_signing_peer(cx, number);
        true
    }

    fn claims_for_service(&self, cx: &Cx<'_>, number: u16) -> Option<CallerClaims> {
        let search = &self.setup.search;
        let attempt = self.setup.attempt(number)?;
        // An emergency call waits for nobody.
        let may_wait = !search.plan.emergency && !search.has_signing_failed;
        if !may_wait || !matches!(attempt.signing, Signing::Unasked) {
            return None;
        }
        let hop = search.plan.targets.get(attempt.hop)?;
        let call = SignedCall::new(&self.account, search, self.setup.referred.as_ref(), hop);
        call.unsigned_claims(cx).filter(|claims| !claims.called_numbers.is_empty())
    }

    /// Asks the next peer of the service. Without one, the attempt goes on unsigned.
    fn ask_signing_peer(&mut self, cx: &mut Cx<'_>, number: u16) {
        let call = self.account.key;
        let Some(attempt) = self.setup.attempt_mut(number) else { return };
        let Signing::Pending(request) = &attempt.signing else { return };
        let id = request.id(number);
        let next_hop = request.hops.last().map(|hop| hop.next_hop(false));
        cx.disarm(&mut attempt.timer);
        let Some(next_hop) = next_hop else {
            attempt.signing = Signing::Done(Box::default());
            self.setup.search.has_signing_failed = true;
            return;
        };
        attempt.timer = Some(cx.arm(cx.now + ANSWER_TIME, call, CallTimer::Attempt(number)));
        match next_hop {
            NextHop::Address(target) => self.signing_peer_resolved(cx, id, vec![target]),
            NextHop::Name(query) => _ = cx.resolve(query, ResolveFor::Signing { call, id }),
            NextHop::Unusable => self.signing_peer_resolved(cx, id, Vec::new()),
        }
    }

    /// The request with this id, unless it is over.
    fn signing_request(&mut self, id: SigningId) -> Option<&mut SigningRequest> {
        let Signing::Pending(request) = &mut self.setup.attempt_mut(id.attempt)?.signing else {
            return None;
        };
        (request.id(id.attempt) == id).then_some(request)
    }

    /// The addresses of a peer are known. There are none if its name does not resolve.
    pub(crate) fn signing_peer_resolved(
        &mut self,
        cx: &mut Cx<'_>,
        id: SigningId,
        targets: Vec<Target>,
    ) {
        if self.signing_request(id).is_none() {
            return;
        }
        let client =
            targets.into_iter().find_map(|target| self.send_signing_request(cx, id, target));
        match (client, self.signing_request(id)) {
            (Some(_), Some(request)) => request.client = client,
            (None, _) | (_, None) => {
                self.signing_failed(cx, id.attempt, "it cannot be reached".to_owned())
            }
        }
    }

    fn send_signing_request(
        &self,
        cx: &mut Cx<'_>,
        id: SigningId,
        target: Target,
    ) -> Option<ClientId> {
        let Signing::Pending(request) = &self.setup.attempt(id.attempt)?.signing else {
            return None;
        };
        let hop = request.hops.last()?;
        let to = &hop.trunk.config;
        let target = near(cx, to, target, self.account.a.group)?;
        let (mut dialog, path) =
            outgoing_dialog(cx, self.hint, self.setup.invite(), hop, None, target)?;
        let seq = dialog.next_seq();
        let method = Method::Invite;
        let (mut out, branch) = wire::begin_request(
            cx,
            self.hint,
            &dialog,
            (Some(to), &path),
            &method,
            seq,
            MAX_FORWARDS,
        )?;
        // From is anonymous for a withheld number, which the service must know all the same.
        let caller = hop.numbers.pai.as_deref()?;
        let caller = dialect::number_uri(to, caller, &wire::named_host(cx, &path, to)?);
        out.header(HeaderName::PAssertedIdentity, ("<", &*caller, ">"));
        verstat::attest(&mut out, Some(request.attestation.letter()));
        for name in ORIGID {
            out.other(name, &*request.origid);
        }
        for (name, value) in &to.headers.set {
            out.other(name, &**value);
        }
        let dest = wire::destination(&path);
        let purpose = Purpose::Signing(self.account.key, id);
        let data = body::finish(out, None);
        cx.send(
            Recipient::trunk(&hop.trunk),
            Sent { method, branch, dest, data, purpose, timeout: None },
        )
    }

    /// Takes the final response of a service.
    pub(crate) fn signing_answered(
        &mut self,
        cx: &mut Cx<'_>,
        id: SigningId,
        status: u16,
        response: &Message,
    ) {
        let Some(request) = self.signing_request(id) else { return };
        request.client = None;
        let Some(hop) = request.hops.last().cloned() else { return };
        if status == 603 {
            hop.trunk.signing_counts().note_declined();
            // The service has judged the call to one member, so the other members go on ringing.
            if self.setup.search.redirections.member_ring.is_some() {
                return self.end_attempt(cx, id.attempt, Failure::answered(603, response));
            }
            return self.signing_declined(cx, &hop, response);
        }
        if !(300..400).contains(&status) {
            return self.signing_failed(cx, id.attempt, format!("it answered {status}"));
        }
        let passports = passports_in(response);
        if Signature::of_caller(passports.iter().map(String::as_str)).is_none() {
            return self.signing_failed(cx, id.attempt, format!("its {status} has no PASSporT"));
        }
        hop.trunk.signing_counts().note_signed();
        let Some(attempt) = self.setup.attempt_mut(id.attempt) else { return };
        cx.disarm(&mut attempt.timer);
        attempt.signing = Signing::Done(passports);
    }

    /// The INVITE to a service could not be sent.
    pub(crate) fn signing_request_lost(&mut self, cx: &mut Cx<'_>, id: SigningId) {
        let Some(request) = self.signing_request(id) else { return };
        request.client = None;
        self.signing_failed(cx, id.attempt, "it cannot be reached".to_owned());
    }

    /// Gives up the peer that is being asked.
    pub(super) fn signing_failed(&mut self, cx: &mut Cx<'_>, number: u16, cause: String) {
        let Some(attempt) = self.setup.attempt_mut(number) else { return };
        let Signing::Pending(request) = &mut attempt.signing else { return };
        cx.cancel(request.client.take(), Lines::default());
        // A failure counts only if it leaves the call without a signature.
        if let Some(hop) = request.hops.pop()
            && request.hops.is_empty()
        {
            hop.trunk.signing_counts().note_failure(cause);
        }
        self.ask_signing_peer(cx, number);
    }

    /// The service has judged the call, so no target gets it.
    fn signing_declined(&mut self, cx: &mut Cx<'_>, service: &Hop, response: &Message) {
        let Some(mut trying) = self.setup.take_trying() else { return };
        trying.cancel(cx, self.account.facts, |_, _| Lines::default());
        let trunk = service.trunk.name().clone();
        let said = explanation(response);
        let attempt =
            CdrAttempt { trunk, peer: None, status: 603, cause: None, said, member: None };
        self.account.facts.target_failed(attempt, None);
        let failure = Failure::answered(603, response);
        let refusal = FinalRefusal::own(603, failure.reason.into());
        // The trunk of the failure decides which headers of the response cross.
        self.setup.search.failure = Some(Failure { trunk: Some(service.trunk.clone()), ..failure });
        let message = Some(response.clone());
        self.setup.refuse(FinalRefusal { message, by: EndedBy::Callee, ..refusal });
    }
}

/// The numbers of the INVITE to a service, in E.164.
fn numbers_of(claims: &CallerClaims) -> Numbers {
    let global = |number: Option<&String>| number.map(|it| format!("+{it}")).unwrap_or_default();
    let caller = global(Some(&claims.caller));
    Numbers {
        ruri: global(claims.called_numbers.last()),
        to: global(claims.called_numbers.first()),
        pai: Some(caller.clone()),
        from: caller,
        ..Numbers::default()
    }
}

/// The Identity values of a 3xx: its own headers, or else those in the URI of its first Contact.
fn passports_in(response: &Message) -> Box<[String]> {
    if response.has(HeaderName::Identity) {
        return response
            .lines(HeaderName::Identity)
            .take(PASSPORTS_MAX)
            .map(str::to_owned)
            .collect();
    }
    let contact = response.values(HeaderName::Contact).next();
    let Some(uri) = contact.and_then(|value| NameAddr::from_value(value).ok()?.uri().ok()) else {
        return Box::default();
    };
    let named = uri
        .headers()
        .filter(|(name, _)| HeaderName::from_bytes(name.as_bytes()) == HeaderName::Identity);
    let values = named.map(|(_, value)| percent_decode(value).into_owned());
    // An escaped line end would begin a header of the service's choice in our INVITE.
    values.filter(|value| !value.contains(char::is_control)).take(PASSPORTS_MAX).collect()
}
