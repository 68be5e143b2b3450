//! Registers contacts again after the core registrar has lost them, for example in a restart.
//!
//! There are three signs of a loss. If the probes see a peer of the trunk go down and come up, a
//! *round* begins: every contact that the core held for this shard's phones is registered again. If
//! an answer denies a user whom the core should know, the shard first asks the core which contacts
//! it has for that user. It also asks when a phone refreshes, unless the core has proved lately, and
//! since its last missed probe, that it still knows contacts of that age: a quick restart does not
//! take a peer down.
//!
//! ```text
//! peer went up ──────────────────────────────────────────────┐
//! 403 404 480 481 ─┬▶ REGISTER without Contact ─ not listed ─┴─▶ round: a REGISTER per contact
//! refresh ─────────┘                           └ listed ──▶ nothing to do
//! ```
//!
//! If the core refuses or challenges our REGISTER, the phone's next refresh is forwarded to it.

use std::sync::Arc;
use std::time::Duration;

use super::{Own, PENDING_MAX, Pending, RegisterOrigin, begin, is_here};
use crate::env::{Cx, Proof, Renewals, Round};
use crate::registrar::{Registrar, Upstream, UpstreamMode, UpstreamPolicy, aor_of, expiry_of};
use crate::routing::Health;
use crate::setup::users::owner;
use crate::sip::{HeaderName, Message, NameAddr};

/// The interval at which a shard checks for peers that came back and users that were denied.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// REGISTERs that a round has under way at a time, approximately: the core has just been started.
const TOGETHER: usize = 64;
/// Slots of the user table examined in one step.
const SLOTS: usize = 64;
/// Slots examined before the shard turns to other work for [`PAUSE`]. The limit is needed because
/// few slots may have a contact to register.
const SLOTS_MAX: usize = 2_048;
const PAUSE: Duration = Duration::from_millis(10);
/// The minimum time between two rounds that are started by the core's denial of a user.
const REST: Duration = Duration::from_secs(300);

/// The interval at which the core has to prove that it still knows the contacts, in milliseconds.
const PROOF_EVERY_MS: u64 = 10_000;
/// The time for which a core that does not list its contacts is not asked again.
const UNLISTED_PAUSE_MS: u64 = 600_000;
/// The number of consecutive contacts that a core may lack soon after a round. Beyond that, it is
/// assumed not to list contacts at all.
const UNLISTED_MAX: u32 = 8;

impl Proof {
    /// Extends a proof: a contact accepted at `since_ms` is still registered now.
    fn extend(before: Option<Proof>, since_ms: u64, now_ms: u64) -> Proof {
        let joined = before.filter(|before| since_ms <= before.until_ms);
        let since_ms = joined.map_or(since_ms, |before| before.since_ms.min(since_ms));
        Proof { since_ms, until_ms: now_ms }
    }

    /// A placeholder for a core that does not list its contacts, which suspends the queries for a
    /// while.
    fn none_soon(now_ms: u64) -> Proof {
        Proof { since_ms: 0, until_ms: now_ms.saturating_add(UNLISTED_PAUSE_MS - PROOF_EVERY_MS) }
    }
}

/// Starts rounds where needed and continues running ones.
pub fn tick(cx: &mut Cx<'_>) {
    let has_core = |registrar: &Registrar| !registrar.policy().upstream.is_empty();
    if !cx.users.registrar.as_ref().is_some_and(has_core) {
        let renewals = &mut cx.users.cache.renewals;
        renewals.look_at = None;
        renewals.paused_until = None;
        return;
    }
    let renewals = &mut cx.users.cache.renewals;
    if renewals.look_at.is_none_or(|at| at <= cx.now) {
        renewals.look_at = Some(cx.now + LOOK_EVERY);
        look_at_peers(cx);
        look_at_users(cx);
    }
    go_on(cx);
}

/// Starts a round for each trunk with a peer that was down and is up again, and notes missed probes.
fn look_at_peers(cx: &mut Cx<'_>) {
    let now_ms = cx.unix_ms();
    let Some(registrar) = &cx.users.registrar else { return };
    let renewals = &mut cx.users.cache.renewals;
    let answered = std::mem::take(&mut renewals.seen);
    for policy in &registrar.policy().upstream {
        let Some(trunk) = cx.env.routing.table().trunk_by_name(&policy.trunk) else { continue };
        for peer in 0..trunk.config.peers.len() {
            let health = trunk.peer_health(peer);
            let recoveries = health.map_or(0, Health::recoveries);
            let missed = health.map_or(0, Health::missed);
            let trunk_and_peer = (policy.trunk.clone(), peer);
            // The counters of a newly configured peer start at 0.
            let (recoveries_before, missed_before) =
                answered.get(&trunk_and_peer).copied().unwrap_or((0, 0));
            if recoveries > recoveries_before {
                renewals.begin(&policy.trunk);
            }
            if missed > missed_before {
                renewals.missed_ms.insert(policy.trunk.clone(), now_ms);
            }
            renewals.seen.insert(trunk_and_peer, (recoveries, missed));
        }
    }
}

impl Renewals {
    /// Starts a round, or restarts the one under way.
    fn begin(&mut self, trunk: &Arc<str>) {
        self.rounds.retain(|round| round.trunk != *trunk);
        self.rounds.push(Round { trunk: trunk.clone(), next: 0 });
    }

    /// Ends the trunk's round: none of its registrars answers. The next one starts when a peer
    /// comes up.
    pub(super) fn give_up(&mut self, trunk: &str) {
        self.rounds.retain(|round| *round.trunk != *trunk);
    }
}

/// Asks the core which contacts it has for the users of this shard that it denied.
fn look_at_users(cx: &mut Cx<'_>) {
    let Some(flows) = cx.env.config.registrar.as_ref().map(|c| c.flows.clone()) else { return };
    let own = cx.env.node.shard();
    for aor in flows.take_denied(|aor| owner(cx, aor) == own) {
        let Some(registrar) = &cx.users.registrar else { return };
        if let Some(upstream) = registrar.held_of(&aor).into_iter().next() {
            register(cx, Own::Ask, &aor, upstream);
        }
    }
}

/// Asks the core whether it still holds the contact of a phone that has refreshed here, unless it has
/// proved lately that contacts of that age are there.
pub(super) fn check(cx: &mut Cx<'_>, aor: &str, upstream: Upstream) {
    let Some(policy) = policy_of(cx, aor) else { return };
    let renewals = &cx.users.cache.renewals;
    let proof = renewals.proofs.get(&policy.trunk).filter(|p| p.since_ms <= upstream.since_ms);
    let last_ms = proof.map_or(0, |proof| proof.until_ms).max(upstream.since_ms);
    let is_full = renewals.under_way >= TOGETHER || cx.users.cache.pending.len() >= PENDING_MAX;
    let in_round = renewals.rounds.iter().any(|round| round.trunk == policy.trunk);
    let missed = renewals.missed_ms.get(&policy.trunk).is_some_and(|at_ms| *at_ms >= last_ms);
    let is_proved = !missed && cx.unix_ms() < last_ms.saturating_add(PROOF_EVERY_MS);
    if is_proved || is_full || in_round {
        return;
    }
    register(cx, Own::Ask, aor, upstream);
}

/// Registers the next contacts of the running rounds. While the phones' own REGISTERs fill the
/// table, the rounds wait.
fn go_on(cx: &mut Cx<'_>) {
    if cx.users.cache.renewals.paused_until.is_some_and(|until| cx.now < until) {
        return;
    }
    cx.users.cache.renewals.paused_until = None;
    let mut examined = 0;
    while cx.users.cache.renewals.under_way < TOGETHER
        && cx.users.cache.pending.len() < PENDING_MAX
        && let Some(round) = cx.users.cache.renewals.rounds.first_mut()
        && let Some(registrar) = &cx.users.registrar
    {
        if examined >= SLOTS_MAX {
            cx.users.cache.renewals.paused_until = Some(cx.now + PAUSE);
            return;
        }
        examined += SLOTS;
        let trunk = round.trunk.clone();
        let (next, held) = registrar.held(round.next, SLOTS);
        match next {
            Some(next) => round.next = next,
            None => drop(cx.users.cache.renewals.rounds.remove(0)),
        }
        for (aor, upstream) in held {
            if policy_of(cx, &aor).is_some_and(|policy| policy.trunk == trunk) {
                register(cx, Own::Renew, &aor, upstream);
            }
        }
    }
}

fn policy_of(cx: &Cx<'_>, aor: &str) -> Option<Arc<UpstreamPolicy>> {
    let (_, domain) = aor.rsplit_once('@')?;
    cx.users.registrar.as_ref()?.policy().upstream_of(domain)
}

/// Sends our own REGISTER for a contact that the core holds or held. The callers bound the number
/// of these, so that a table full of the phones' REGISTERs does not drop any.
fn register(cx: &mut Cx<'_>, what: Own, aor: &str, upstream: Upstream) {
    let Some(policy) = policy_of(cx, aor) else { return };
    let trunk = cx.env.routing.table().trunk_by_name(&policy.trunk).cloned();
    let Some(trunk) = trunk else { return };
    if !is_here(cx, &policy, &upstream.contact) {
        return;
    }
    // An IMS core challenges every REGISTER, and each challenge costs a request to its HSS.
    if trunk.config.ims().is_some() {
        return;
    }
    // In mode `Mirror` the core holds a contact for the time that the phone asked for.
    let left_s = upstream.until_ms.saturating_sub(cx.unix_ms()) / 1_000;
    let expires_s = match policy.mode {
        UpstreamMode::Mirror => u32::try_from(left_s).unwrap_or(0),
        UpstreamMode::Contact | UpstreamMode::Aor => policy.expires_s,
    };
    if expires_s == 0 {
        return;
    }
    let origin = RegisterOrigin::Own { contact: upstream.contact, what };
    let call_id = upstream.call_id;
    let cseq = upstream.cseq;
    cx.users.cache.stats.forwarded += 1;
    cx.users.cache.renewals.under_way += 1;
    begin(cx, Pending::new(origin, aor.into(), policy, trunk, call_id, cseq, expires_s));
}

/// Handles the core's answer to an [`Own::Renew`] or [`Own::Ask`].
pub(super) fn answered(cx: &mut Cx<'_>, pending: Pending, message: &Message) {
    let RegisterOrigin::Own { contact, what } = &pending.origin else { return };
    let now_ms = cx.unix_ms();
    let status = message.status().unwrap_or(0);
    if *what == Own::Ask && status == 404 {
        // Some registrars answer 404 for a user without contacts.
        return forgotten(cx, &pending, contact);
    }
    let right = status / 100 == 2;
    let proofs = &mut cx.users.cache.renewals.proofs;
    if !right {
        if *what == Own::Ask {
            proofs.insert(pending.policy.trunk.clone(), Proof::none_soon(now_ms));
        }
        // A refusal or a challenge does not reveal which contacts the core holds. The phone's next
        // refresh will.
        if let Some(registrar) = &mut cx.users.registrar {
            registrar.doubt(&pending.aor, contact);
        }
        return;
    }
    if *what == Own::Ask {
        if !lists(message, contact) {
            return forgotten(cx, &pending, contact);
        }
        let held = cx.users.registrar.as_ref().map(|r| r.held_of(&pending.aor)).unwrap_or_default();
        if let Some(upstream) = held.iter().find(|upstream| *upstream.contact == **contact) {
            let before = proofs.get(&pending.policy.trunk).copied();
            let proof = Proof::extend(before, upstream.since_ms, now_ms);
            proofs.insert(pending.policy.trunk.clone(), proof);
        }
        cx.users.cache.renewals.unlisted = 0;
        return;
    }
    // The core has accepted a renewal: store how long it now holds the contact.
    let granted_s = expiry_of(message, contact, pending.expires_s);
    let until_ms = match granted_s {
        0 => 0,
        s => now_ms.saturating_add(u64::from(s) * 1_000),
    };
    if let Some(registrar) = &mut cx.users.registrar {
        registrar.set_held(&pending.aor, contact, pending.cseq, (now_ms, until_ms));
    }
}

/// The core lacks a contact that it had granted, so it has probably lost the others too: start a
/// round. If there was a round recently, register only this contact.
fn forgotten(cx: &mut Cx<'_>, pending: &Pending, contact: &str) {
    let now_ms = cx.unix_ms();
    let renewals = &mut cx.users.cache.renewals;
    if renewals.denied_at.is_none_or(|at| cx.now >= at + REST) {
        renewals.denied_at = Some(cx.now);
        return renewals.begin(&pending.policy.trunk);
    }
    renewals.unlisted += 1;
    if renewals.unlisted > UNLISTED_MAX {
        renewals.unlisted = 0;
        let proof = Proof::none_soon(now_ms);
        renewals.proofs.insert(pending.policy.trunk.clone(), proof);
        return;
    }
    let held = cx.users.registrar.as_ref().map(|r| r.held_of(&pending.aor)).unwrap_or_default();
    if let Some(upstream) = held.into_iter().find(|upstream| *upstream.contact == *contact) {
        let cseq = upstream.cseq.max(pending.cseq);
        register(cx, Own::Renew, &pending.aor, Upstream { cseq, ..upstream });
    }
}

/// Whether a response of the core lists this contact (URI comparison of RFC 3261 §19.1.4).
fn lists(message: &Message, contact: &str) -> bool {
    let Ok(ours) = crate::sip::UriRef::parse(contact) else { return false };
    let is_ours = |value: &str| {
        let addr = crate::sip::value::FromValue::from_value(value);
        addr.is_ok_and(|addr: NameAddr<'_>| addr.uri().is_ok_and(|uri| uri.is_equivalent(&ours)))
    };
    message.values(HeaderName::Contact).any(is_ours)
}

/// Notes the users (caller and callee) that a core denies in a response.
pub(super) fn note_denied(cx: &Cx<'_>, message: &Message) {
    if !matches!(message.status(), Some(403 | 404 | 480 | 481)) {
        return;
    }
    let (Some(registrar), Some(c)) = (&cx.users.registrar, &cx.env.config.registrar) else {
        return;
    };
    let (Ok(via), Ok(cseq)) = (message.via(), message.cseq()) else { return };
    if registrar.policy().upstream.is_empty() || matches!(cseq.method, "REGISTER" | "OPTIONS") {
        return;
    }
    // Our own Via shows through which interface the request was sent.
    let went_by = |policy: &Arc<UpstreamPolicy>| {
        let trunk = cx.env.routing.table().trunk_by_name(&policy.trunk)?;
        let interface = cx.env.config.interfaces.get(usize::from(trunk.config.interface.0))?;
        let is_own = |l: &crate::net::Listener| {
            via.port.unwrap_or(l.transport.default_port()) == l.advertise_port
                && l.advertise_host.to_string() == via.host
        };
        interface.listeners.iter().any(is_own).then_some(())
    };
    if !registrar.policy().upstream.iter().any(|policy| went_by(policy).is_some()) {
        return;
    }
    for name in [message.to(), message.from()].into_iter().flatten() {
        let Ok(uri) = name.uri() else { continue };
        if uri.is_sip() && aor_of(&uri).is_some() {
            // Requests to the core may name a user with a host other than our domain.
            c.flows.deny(&registrar.aor(&uri.user_decoded(), uri.host()), cx.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Proof;

    #[test]
    fn proofs_join_only_without_a_gap_in_which_the_core_may_have_restarted() {
        let first = Proof::extend(None, 100, 200);
        assert_eq!(first, Proof { since_ms: 100, until_ms: 200 });
        let joined = Proof::extend(Some(first), 150, 300);
        assert_eq!(joined, Proof { since_ms: 100, until_ms: 300 });
        let apart = Proof::extend(Some(joined), 350, 400);
        assert_eq!(apart, Proof { since_ms: 350, until_ms: 400 });
    }
}
