//! Shared lines as a feature of calls: after each step of a call, the switchboard gets the keys that it needs.

use crate::call::{Attempt, Leg, Setup, slot};
use crate::contract::{EndCause, EndedBy};
use crate::env::{CallLines, Cx, Hold, audio_direction, connected_state, holder_of};
use crate::lines::{AppearanceState, LineCall, LineReport, LineUse, OtherParty};
use crate::media::Side;
use crate::message::body;
use crate::presence::appearance_in;
use crate::setup::lines::ringing;
use crate::setup::users::callee;
use crate::sip::value::FromValue;
use crate::sip::{Message, Method, NameAddr};
use crate::user_id::UserId;
use crate::view::{CallView, Progress};

/// The bounds of the other party in a row. A longer name is cut, and a longer URI left out.
const NAME_CHARS_MAX: usize = 64;
const URI_BYTES_MAX: usize = 256;

/// Runs after every event, while there are shared lines or calls on them.
pub(crate) fn update(cx: &mut Cx<'_>, call: CallView<'_>) {
    let known = cx.users.lines.remove(&call.key);
    if call.progress() == Progress::Ending {
        return known.into_iter().for_each(|lines| end(cx, call, lines));
    }
    let is_known = known.is_some();
    let mut lines = known.unwrap_or_default();
    note_replaced(cx, call, &mut lines);
    note_answers(call, &mut lines);
    note_resumed(call, &mut lines);
    let uses = uses(cx, call, &lines);
    if uses != lines.reported {
        cx.report_line(LineReport::Call(call.key.id.0, LineCall::Uses(uses.clone())));
        lines.reported = uses;
    }
    if is_known || !lines.reported.is_empty() || !lines.predecessors.is_empty() {
        cx.users.lines.insert(call.key, lines);
    }
}

/// A phone with a music server holds by a re-INVITE without SDP, and answers `sendonly` in its ACK (RFC 7088 §2.1).
fn note_answers(call: CallView<'_>, lines: &mut CallLines) {
    if call.is_changing() || call.has_open_offer() {
        return;
    }
    for side in Side::BOTH {
        let Some(hold) = lines.possible_holds[slot(side)].take() else { continue };
        let Some((ours, theirs)) = call.leg(side).map(|leg| leg.sdp.in_force()) else { continue };
        // If our own offer does not receive, the phone may only be answering the other party's hold.
        if ours.is_some_and(|sdp| receives(sdp)) && theirs.is_some_and(|sdp| !receives(sdp)) {
            lines.holds[slot(side)] = Some(hold);
        }
    }
}

fn receives(sdp: &[u8]) -> bool {
    audio_direction(sdp).is_none_or(|direction| direction.receives())
}

/// Whether a transfer has moved a leg into this call, and its phone has yet to answer the re-INVITE. Until then
/// the leg has the SDP that was offered to the target in its name, which says nothing about a hold.
fn is_joining(call: CallView<'_>, leg: &Leg) -> bool {
    leg.history.is_some() && call.phase.up().is_some_and(|up| up.joining.is_some())
}

/// A hold also ends without an offer of the phone: by a refusal, or by an answer in an ACK.
fn note_resumed(call: CallView<'_>, lines: &mut CallLines) {
    for side in Side::BOTH {
        let (Some(hold), Some(leg)) = (&mut lines.holds[slot(side)], call.leg(side)) else {
            continue;
        };
        hold.is_withdrawn |= !call.is_changing() && connected_state(leg, None).is_some();
    }
}

/// A phone that accepts an INVITE with Replaces shows the new call at the key of the former one (RFC 3891 §3).
fn note_replaced(cx: &Cx<'_>, call: CallView<'_>, lines: &mut CallLines) {
    let replaced = call.setup().and_then(|setup| setup.replaced.as_ref());
    let (Some(replaced), Some(presence)) = (replaced, &cx.users.presence) else { return };
    let dialogs = replaced.near.iter().chain(&replaced.far);
    let holders = dialogs.map(|(_, name)| presence.holder_of_dialog(&name.call_id, &name.to_tag));
    lines.predecessors = holders.collect();
}

fn uses(cx: &Cx<'_>, call: CallView<'_>, lines: &CallLines) -> Vec<LineUse> {
    let sides = Side::BOTH.into_iter().filter(|side| is_present(call, *side));
    let mut uses: Vec<_> = sides.filter_map(|side| use_of_leg(cx, call, side, lines)).collect();
    let Some(setup) = call.setup().filter(|setup| setup.replaced.is_none()) else { return uses };
    for attempt in setup.attempts() {
        let Some(user) = ringing_user(cx, setup, attempt) else { continue };
        let Some(line) = cx.shared_line(user.aor()) else { continue };
        let used = LineUse {
            line: line.name.into(),
            keys: line.keys,
            holder: ringing(call.key.id),
            state: Some(AppearanceState::Alerting),
            party: None,
            succeeds: Vec::new(),
            phone: None,
            wanted: None,
        };
        // All phones of a line ring at one key.
        if !uses.contains(&used) {
            uses.push(used);
        }
    }
    uses
}

/// Whether a side's leg belongs to this call. In a transfer it may be a copy, or its phone have left.
fn is_present(call: CallView<'_>, side: Side) -> bool {
    let is_copy = side == Side::A && call.a.sdp.is_stand_in();
    // A phone that takes a held call gets the key only when the transfer cannot fail any more.
    let is_picker =
        call.setup().and_then(Setup::committing).is_some_and(|it| it.answered.picker.is_some());
    let is_taking = side == Side::B && is_picker && call.is_referred();
    !is_copy && !is_taking && !call.phase.is_absent(side)
}

/// The user whose phones an attempt rings, or is about to.
fn ringing_user(cx: &Cx<'_>, setup: &Setup, attempt: &Attempt) -> Option<UserId> {
    if let Some(user) = attempt.called_user() {
        return Some(user.clone());
    }
    if attempt.contact.is_none() && !attempt.wants_appearance {
        return None;
    }
    let plan = &setup.search.plan;
    callee(cx, setup.invite(), plan, plan.targets.get(attempt.hop)?)
}

fn use_of_leg(cx: &Cx<'_>, call: CallView<'_>, side: Side, lines: &CallLines) -> Option<LineUse> {
    let leg = call.leg(side)?;
    let line = cx.shared_line(leg.user.as_ref()?.aor())?;
    let presence = cx.users.presence.as_ref()?;
    let mut used = LineUse {
        line: line.name.into(),
        keys: line.keys,
        holder: holder_of(presence, leg),
        state: Some(AppearanceState::Progressing),
        party: None,
        succeeds: Vec::new(),
        phone: Some(presence.phone_id(leg.hop.target.addr.ip(), &leg.dialog.target)),
        wanted: None,
    };
    match side {
        Side::A => used.wanted = lines.wanted,
        Side::B => used.succeeds = [&lines.predecessors[..], &[ringing(call.key.id)]].concat(),
    }
    if call.progress() != Progress::Calling {
        let state = connected_state(leg, lines.holds[slot(side)]);
        used.state = if is_joining(call, leg) { None } else { state };
        if presence.policy().show_parties {
            used.party = other_party(call, side, leg);
        }
    }
    Some(used)
}

/// The party that the phone of a leg is shown.
fn other_party(call: CallView<'_>, side: Side, leg: &Leg) -> Option<OtherParty> {
    let shown = call.identity(side.other()).shown.as_deref().unwrap_or(&leg.dialog.local);
    let party = NameAddr::from_value(shown).ok().filter(|it| it.uri_str.len() <= URI_BYTES_MAX)?;
    let name: String = party.display_name().chars().take(NAME_CHARS_MAX).collect();
    Some(OtherParty { name: name.into(), uri: party.uri_str.into() })
}

fn end(cx: &mut Cx<'_>, call: CallView<'_>, lines: CallLines) {
    let is_transferred = call.facts.ended_by() == Some(EndedBy::Sbc(EndCause::Transferred));
    let transferee = call.phase.transfer().filter(|_| is_transferred).map(|it| it.by.other());
    let moving = if call.may_have_moved(cx) {
        lines.reported.iter().map(|used| used.holder).collect()
    } else {
        let leg = transferee.and_then(|side| call.leg(side));
        cx.users.presence.iter().zip(leg).map(|(presence, leg)| holder_of(presence, leg)).collect()
    };
    cx.report_line(LineReport::Call(call.key.id.0, LineCall::Over { moving }));
    // This report may replace the one that would have taken the caller's seizure.
    let caller = use_of_leg(cx, call, Side::A, &lines).filter(|_| is_present(call, Side::A));
    let (Some(caller), Some(presence)) = (caller, &cx.users.presence) else { return };
    if presence.appearance_of(&caller.line, caller.holder).is_none()
        && let Some(phone) = caller.phone
    {
        cx.release_seizure(caller.line, phone);
    }
}

/// Notes whether the re-INVITE or UPDATE of a phone holds the call, and how. Call it before the leg takes the offer.
pub(crate) fn note_offer(cx: &mut Cx<'_>, call: CallView<'_>, side: Side, request: &Message) {
    let (Some(lines), Some(presence)) = (cx.users.lines.get_mut(&call.key), &cx.users.presence)
    else {
        return;
    };
    let Some(leg) = call.leg(side) else { return };
    let holder = holder_of(presence, leg);
    let Some(used) = lines.reported.iter().find(|used| used.holder == holder) else { return };
    let before = used.state.or_else(|| Some(presence.appearance_of(&used.line, holder)?.state));
    let was_private = before == Some(AppearanceState::HeldPrivate);
    let state = appearance_in(request).and_then(|entry| entry.appearance_state());
    let is_private =
        state.as_ref().map_or(was_private, |state| state.eq_ignore_ascii_case("held-private"));
    let Some(offer) = body::sdp(request) else {
        if request.method() == Some(&Method::Invite) {
            lines.possible_holds[slot(side)] = Some(Hold { is_private, is_withdrawn: false });
        }
        return;
    };
    let hold = &mut lines.holds[slot(side)];
    if receives(&offer) {
        if before.is_some_and(AppearanceState::is_held) {
            *hold = Some(Hold { is_private: was_private, is_withdrawn: true });
        }
        return;
    }
    // A session refresh repeats the SDP, which may be the answer to the other party's hold.
    if state.is_none() && leg.sdp.remote() == Some(&offer) {
        return;
    }
    *hold = Some(Hold { is_private, is_withdrawn: false });
}
