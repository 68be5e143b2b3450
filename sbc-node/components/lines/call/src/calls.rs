//! The report about a call: the appearances that it needs, and whether their phones hold it.

use sbc_b2bua::service::{Progress, ServedCall, ServiceContext, sdp_of};
use sbc_contract::WatchReport;
use sbc_contract::media::Side;
use sbc_contract::presence::appearance_in;
use sbc_contract::sip::value::FromValue;
use sbc_contract::sip::{Message, Method, NameAddr};
use sbc_line_types::{AppearanceState, Holder, LineCall, LineReport, LineUse, OtherParty};

use crate::line::{
    Hold, audio_direction, connected_state, holder_of, line_of, release_seizure, ringing,
};

/// The bounds of the other party in a row. A longer name is cut, and a longer URI left out.
const NAME_CHARS_MAX: usize = 64;
const URI_BYTES_MAX: usize = 256;

/// The knowledge about a call that its legs lack. None of it is replicated: the line's row has its results.
#[derive(Debug, Default)]
pub(crate) struct CallLines {
    /// The index of the appearance in the caller's INVITE.
    pub(crate) wanted: Option<u8>,
    /// The holders whose appearance passes to the phone of leg B.
    pub(crate) predecessors: Vec<Holder>,
    /// Of sides A and B; `None` unless the side has held the call while it was on this node.
    holds: [Option<Hold>; 2],
    /// Of sides A and B; set while a re-INVITE without SDP is open, whose ACK may put the call on hold.
    possible_holds: [Option<Hold>; 2],
    reported: Vec<LineUse>,
}

impl CallLines {
    pub(crate) fn hold_of(&self, side: Side) -> Option<Hold> {
        self.holds[index_of(side)]
    }

    /// Whether the call has an appearance, or is about to inherit one.
    pub(crate) fn is_needed(&self) -> bool {
        !self.reported.is_empty() || !self.predecessors.is_empty()
    }

    /// Catches up with an event of a call that goes on, and reports its appearances if they have changed.
    pub(crate) fn update(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        self.note_replaced(cx, call);
        self.note_answers(call);
        self.note_resumed(call);
        let uses = self.uses(cx, call);
        if uses != self.reported {
            report(cx, call, LineCall::Uses(uses.clone()));
            self.reported = uses;
        }
    }

    /// A phone that accepts an INVITE with Replaces shows the new call at the appearance of the former one
    /// (RFC 3891 §3).
    fn note_replaced(&mut self, cx: &dyn ServiceContext, call: ServedCall<'_>) {
        let (Some(replaced), Some(presence)) = (call.replaced(), cx.presence()) else { return };
        // The phone may be at either end of the replaced call.
        let dialogs = replaced.near.iter().chain(&replaced.far);
        let holders =
            dialogs.map(|(_, name)| presence.holder_of_dialog(&name.call_id, &name.to_tag));
        self.predecessors = holders.collect();
    }

    /// A phone with a music server holds by a re-INVITE without SDP, and answers `sendonly` in its ACK (RFC 7088 §2.1).
    fn note_answers(&mut self, call: ServedCall<'_>) {
        // The ACK has yet to come.
        if call.is_changing() || call.has_open_offer() {
            return;
        }
        for side in Side::BOTH {
            let Some(hold) = self.possible_holds[index_of(side)].take() else { continue };
            let Some((ours, theirs)) = call.leg(side).map(|leg| leg.sdp_in_force()) else {
                continue;
            };
            // If our own offer does not receive, the phone may only be answering the other party's hold.
            if ours.is_some_and(|sdp| receives(sdp)) && theirs.is_some_and(|sdp| !receives(sdp)) {
                self.holds[index_of(side)] = Some(hold);
            }
        }
    }

    /// A hold also ends without an offer of the phone: by a refusal, or by an answer in an ACK.
    fn note_resumed(&mut self, call: ServedCall<'_>) {
        for side in Side::BOTH {
            let (Some(hold), Some(leg)) = (&mut self.holds[index_of(side)], call.leg(side)) else {
                continue;
            };
            // Without a hold, only a phone that receives audio has a known state.
            let receives_audio = connected_state(leg, None).is_some();
            hold.is_withdrawn |= receives_audio && !call.is_changing();
        }
    }

    /// The appearances of the call's legs, and those at which it rings.
    fn uses(&self, cx: &dyn ServiceContext, call: ServedCall<'_>) -> Vec<LineUse> {
        let mut uses: Vec<LineUse> =
            Side::BOTH.into_iter().filter_map(|side| self.use_of_leg(cx, call, side)).collect();
        // A call that replaces another does not ring. It gets that call's appearance once it is answered.
        if call.replaced().is_some() {
            return uses;
        }
        for user in cx.ringing_users(call) {
            let Some(line) = line_of(cx.config(), user.aor()) else { continue };
            let used = LineUse {
                line: line.name.into(),
                appearance_count: line.appearance_count,
                holder: ringing(call.id()),
                state: Some(AppearanceState::Alerting),
                party: None,
                succeeds: Vec::new(),
                phone: None,
                wanted: None,
            };
            // All phones of a line ring at one appearance.
            if !uses.contains(&used) {
                uses.push(used);
            }
        }
        uses
    }

    /// `None` unless the party on a side is a phone of a shared line, and takes part in the call.
    fn use_of_leg(
        &self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        side: Side,
    ) -> Option<LineUse> {
        if !call.is_present(side) {
            return None;
        }
        let leg = call.leg(side)?;
        let line = line_of(cx.config(), leg.user()?.aor())?;
        let presence = cx.presence()?;
        let mut used = LineUse {
            line: line.name.into(),
            appearance_count: line.appearance_count,
            holder: holder_of(presence, leg),
            state: Some(AppearanceState::Progressing),
            party: None,
            succeeds: Vec::new(),
            phone: Some(presence.phone_id(leg.peer_ip(), &leg.dialog().target)),
            wanted: None,
        };
        match side {
            Side::A => used.wanted = self.wanted,
            // The phone that answers keeps the appearance of a replaced call, or that at which this call has rung.
            Side::B => used.succeeds = [&self.predecessors[..], &[ringing(call.id())]].concat(),
        }
        if call.progress() == Progress::Calling {
            return Some(used);
        }
        // Until a transferred phone has answered our re-INVITE, its leg has the SDP that was offered to the target in
        // its name. That SDP says nothing about a hold.
        let is_joining = leg.history().is_some() && call.is_joining();
        used.state = if is_joining { None } else { connected_state(leg, self.hold_of(side)) };
        if presence.policy().show_parties {
            used.party = other_party(call, side);
        }
        Some(used)
    }

    /// Sends the last report about a call.
    pub(crate) fn report_end(self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        // The holders that keep their appearances for a while, because another call or node may claim them.
        let mut moving = Vec::new();
        if cx.may_have_moved(call) {
            moving.extend(self.reported.iter().map(|used| used.holder));
        } else if call.is_transferred()
            && let Some(transferee) = call.transferee().and_then(|side| call.leg(side))
            && let Some(presence) = cx.presence()
        {
            moving.push(holder_of(presence, transferee));
        }
        report(cx, call, LineCall::Over { moving });
        // This report may replace one that still waits, and that would have taken over the caller's seizure.
        let (Some(caller), Some(presence)) = (self.use_of_leg(cx, call, Side::A), cx.presence())
        else {
            return;
        };
        if presence.appearance_of(&caller.line, caller.holder).is_none()
            && let Some(phone) = caller.phone
        {
            release_seizure(cx, caller.line, phone);
        }
    }

    /// Notes whether the re-INVITE or UPDATE of a phone holds the call, and how. The leg still has the former SDP.
    pub(crate) fn note_offer(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        side: Side,
        request: &Message,
    ) {
        let (Some(leg), Some(presence)) = (call.leg(side), cx.presence()) else { return };
        let holder = holder_of(presence, leg);
        let Some(used) = self.reported.iter().find(|used| used.holder == holder) else { return };
        // After a takeover, only the line's row knows the state.
        let before = used.state.or_else(|| Some(presence.appearance_of(&used.line, holder)?.state));
        let was_private = before == Some(AppearanceState::HeldPrivate);
        // The phone asks for a private hold in Call-Info. Without that, the hold keeps its kind.
        let state = appearance_in(request).and_then(|entry| entry.appearance_state());
        let is_private =
            state.as_ref().map_or(was_private, |state| state.eq_ignore_ascii_case("held-private"));
        let new_hold = Hold { is_private, is_withdrawn: false };
        let Some(offer) = sdp_of(request) else {
            // Only the answer in the ACK will show whether this is a hold.
            if request.method() == Some(&Method::Invite) {
                self.possible_holds[index_of(side)] = Some(new_hold);
            }
            return;
        };
        let hold = &mut self.holds[index_of(side)];
        if receives(&offer) {
            // The phone resumes. The kind of its hold is kept in case the offer is refused.
            if before.is_some_and(AppearanceState::is_held) {
                *hold = Some(Hold { is_private: was_private, is_withdrawn: true });
            }
            return;
        }
        // A session refresh repeats the SDP, which may be the answer to the other party's hold.
        if state.is_none() && leg.remote_sdp() == Some(&offer) {
            return;
        }
        *hold = Some(new_hold);
    }
}

fn report(cx: &mut dyn ServiceContext, call: ServedCall<'_>, state: LineCall) {
    cx.report(WatchReport::Line(LineReport::Call(call.id().0, state)));
}

/// Whether the writer of an SDP wants audio. One without an audio stream holds nothing.
fn receives(sdp: &[u8]) -> bool {
    audio_direction(sdp).is_none_or(|direction| direction.receives())
}

/// The party that the phone on a side is shown.
fn other_party(call: ServedCall<'_>, side: Side) -> Option<OtherParty> {
    let party = NameAddr::from_value(call.shown_name(side.other())?).ok()?;
    if party.uri_str.len() > URI_BYTES_MAX {
        return None;
    }
    let name: String = party.display_name().chars().take(NAME_CHARS_MAX).collect();
    Some(OtherParty { name: name.into(), uri: party.uri_str.into() })
}

fn index_of(side: Side) -> usize {
    match side {
        Side::A => 0,
        Side::B => 1,
    }
}
