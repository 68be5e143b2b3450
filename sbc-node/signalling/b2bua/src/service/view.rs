//! The read-only views that a service gets of calls, legs and INVITEs.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;

use crate::call::{CallKey, Diverted, Facts, Leg, Owner, Setup, SteeredSide, SteeringTarget};
use crate::call_id::CallId;
use crate::contract::{Billing, EndCause, EndedBy, LegHistory, Obstacle, RecordingState, Replaced};
use crate::dialog::Dialog;
use crate::env::Candidate;
use crate::media::{Mixing, Play, Side};
use crate::message::{body, wire};
use crate::routing::TrunkConfig;
use crate::sip::Message;
use crate::transaction::ClientId;
use crate::user_id::UserId;
use crate::view::{CallView, Progress};

/// A call whose next target is an address of a service.
#[derive(Clone, Copy)]
pub struct CallToService<'a> {
    pub called: &'a UserId,
    /// The dialogs that the call replaces (RFC 3891).
    pub replaced: Option<&'a Replaced>,
    /// Whether the SBC makes this call to carry out a REFER.
    pub is_referred: bool,
}

/// A call that a service may steer in the name of a user.
#[derive(Clone, Copy)]
pub struct CallToSteer<'a> {
    pub id: CallId,
    pub side: SteeredSide,
    pub user: &'a UserId,
    /// Its numbers are in international form.
    pub invite: &'a Message,
    /// The value of From as the user may see it: without a number that is withheld, or another tenant's extension.
    pub from: &'a str,
    /// The value of To; that of a caller has the number as it was dialled.
    pub to: &'a str,
    /// The contacts of a callee, the best first.
    pub phones: &'a [SteeringTarget],
}

/// A call. Side A is the caller, and times are Unix milliseconds.
#[derive(Clone, Copy)]
pub struct ServedCall<'a>(pub(crate) CallView<'a>);

impl<'a> ServedCall<'a> {
    /// Unlike the id, the key differs for a call that has left this node and come back.
    pub fn key(self) -> CallKey {
        self.0.key
    }

    pub fn id(self) -> CallId {
        self.0.key.id
    }

    pub fn progress(self) -> Progress {
        self.0.progress()
    }

    pub fn caller(self) -> ServedLeg<'a> {
        ServedLeg(self.0.a)
    }

    /// Leg B exists only after a callee has answered.
    pub fn leg(self, side: Side) -> Option<ServedLeg<'a>> {
        self.0.leg(side).map(ServedLeg)
    }

    /// The legs of our INVITEs that have no final response yet.
    pub fn ringing_legs(self) -> impl Iterator<Item = ServedLeg<'a>> {
        self.0.invitations().map(|invitation| ServedLeg(invitation.leg))
    }

    /// The transactions of those INVITEs.
    pub fn pending_invites(self) -> impl Iterator<Item = ClientId> {
        self.0.setup().into_iter().flat_map(Setup::attempts).filter_map(|attempt| attempt.client)
    }

    /// The name and URI by which the other side knows the party on `side`.
    pub fn shown_name(self, side: Side) -> Option<&'a str> {
        match self.0.identity(side).shown.as_deref() {
            Some(changed) => Some(changed),
            None => Some(&self.0.leg(side.other())?.dialog.local),
        }
    }

    /// Whether a side withholds its identity (RFC 3323).
    pub fn is_private(self, side: Side) -> bool {
        self.0.is_private(side)
    }

    /// The dialogs that the call replaces (RFC 3891), until it is up.
    pub fn replaced(self) -> Option<&'a Replaced> {
        self.0.setup()?.replaced.as_ref()
    }

    /// The leg to the queue or park slot in which side A waits. Its user is that queue.
    pub fn waiting_room(self) -> Option<ServedLeg<'a>> {
        self.0.waiting_room().map(ServedLeg)
    }

    /// The sound that a side hears in place of the other side, except music on hold.
    pub fn playing(self, side: Side) -> Option<&'a Play> {
        self.0.media.services(side)?.play.as_ref()
    }

    /// The voices that a side exchanges with other calls.
    pub fn mixing(self, side: Side) -> Option<&'a Mixing> {
        self.0.media.services(side)?.mixing.as_ref()
    }

    /// Checks that the relay can decode and encode the audio of both sides.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub fn check_audio(self) -> Result<(), Obstacle> {
        let b = self.0.leg(Side::B).ok_or(Obstacle::NotUp)?;
        if !self.0.media.is_open() || self.has_direct_media() {
            return Err(Obstacle::Unanchored);
        }
        if !self.0.media.has_known_audio([self.0.a, b]) {
            return Err(Obstacle::Unreadable);
        }
        Ok(())
    }

    pub fn is_recording_paused(self) -> bool {
        matches!(self.0.recordings.state(), RecordingState::Paused { .. })
    }

    /// The queue that has given the call to the agent on a side.
    pub fn queue_of_agent(self, side: Side) -> Option<Arc<str>> {
        Some(self.0.assignment(side)?.queue)
    }

    /// Whether the parties send their media to each other, so that the relay cannot play a sound to them.
    pub fn has_direct_media(self) -> bool {
        self.0.media.is_direct()
    }

    /// Whether an offer inside the dialog is open, so that the SDPs of the legs are not in force.
    pub fn has_open_offer(self) -> bool {
        self.0.has_open_offer()
    }

    /// Whether a callee has answered, and has yet to press the key of its [`Confirmation`](super::Confirmation).
    pub fn awaits_confirmation(self) -> bool {
        self.0.awaited_key().is_some()
    }

    /// Whether a side's leg belongs to this call. In a transfer it may be a copy, or its party may have left.
    pub fn is_present(self, side: Side) -> bool {
        let is_absent = match side {
            // Until the target of a transfer is connected, leg A only stands for the transferee.
            Side::A => self.0.a.sdp.is_stand_in(),
            // A phone that picks up an established call joins it only when the transfer cannot fail any more.
            Side::B => {
                let held_answer = self.0.setup().and_then(Setup::committing);
                self.0.is_referred() && held_answer.is_some_and(|it| it.answered.picker.is_some())
            }
        };
        !is_absent && !self.0.phase.is_absent(side)
    }

    /// Whether a transfer has brought legs into this call, whose parties have yet to answer our re-INVITEs.
    pub fn is_joining(self) -> bool {
        self.0.phase.up().is_some_and(|up| up.joining.is_some())
    }

    /// The side whose leg a transfer moves, or has moved, into another call.
    pub fn transferee(self) -> Option<Side> {
        self.0.phase.transfer().map(|transfer| transfer.by.other())
    }

    /// Whether the call only waits for a transfer or for DTMF, and its CDR may end at the start of that wait.
    pub fn is_end_pending(self) -> bool {
        let transfer = self.0.phase.transfer();
        self.0.media.holds_bye() || transfer.is_some_and(|it| it.has_target_answered)
    }

    /// The data that the call's record and its CDR share.
    pub fn billing(self) -> &'a Billing {
        self.0.facts.billing()
    }

    /// The time of the callee's answer.
    pub fn answered_ms(self) -> Option<u64> {
        self.0.facts.answered_ms()
    }

    /// The time at which `max-duration` ends the call.
    pub fn ends_by_ms(self) -> Option<u64> {
        self.0.facts.ends_by_ms()
    }

    /// The last time at which the former node served the call; `None` once the call has shown that it is up.
    pub fn unheard_since_ms(self) -> Option<u64> {
        self.0.facts.unheard_since_ms()
    }

    /// The end of the billed time, if the call ends at `now_ms`.
    pub fn billed_until_ms(self, now_ms: u64) -> u64 {
        self.0.facts.billed_until_ms(now_ms)
    }

    /// The final response to the caller's INVITE.
    pub fn status(self) -> u16 {
        self.0.facts.status()
    }

    /// Whether that response was a 2xx.
    pub fn is_completed(self) -> bool {
        self.0.facts.is_completed()
    }

    /// `None` while the call goes on, and after it has left for another node.
    pub fn ended_by(self) -> Option<EndedBy> {
        self.0.facts.ended_by()
    }

    /// Whether the call has ended by a transfer, so that another call may continue one of its legs.
    pub fn is_transferred(self) -> bool {
        self.ended_by() == Some(EndedBy::Sbc(EndCause::Transferred))
    }
}

/// One side of a call.
#[derive(Clone, Copy)]
pub struct ServedLeg<'a>(pub(crate) &'a Leg);

impl<'a> ServedLeg<'a> {
    pub fn trunk(self) -> &'a TrunkConfig {
        &self.0.trunk.config
    }

    /// The user, queue or park slot at the far end; `None` for the peer of a trunk.
    pub fn user(self) -> Option<&'a UserId> {
        self.0.user.as_ref()
    }

    pub fn dialog(self) -> &'a Dialog {
        &self.0.dialog
    }

    /// The group of floating addresses that the leg's media uses; 0 if its address does not float.
    pub fn address_group(self) -> u32 {
        self.0.group
    }

    /// The address to which our requests go.
    pub fn peer_ip(self) -> IpAddr {
        self.0.hop.target.addr.ip()
    }

    /// Our SDP and the peer's, as of the last offer that has its answer.
    pub fn sdp_in_force(self) -> (Option<&'a Bytes>, Option<&'a Bytes>) {
        self.0.sdp.in_force()
    }

    /// The peer's last SDP, which may be an open offer.
    pub fn remote_sdp(self) -> Option<&'a Bytes> {
        self.0.sdp.remote()
    }

    /// `None` unless the leg has come into its call by a transfer.
    pub fn history(self) -> Option<&'a LegHistory> {
        self.0.history.as_deref()
    }
}

/// An INVITE that is no call yet.
#[derive(Clone, Copy)]
pub struct IncomingInvite<'a>(pub(crate) &'a Candidate);

impl<'a> IncomingInvite<'a> {
    /// The request as it came.
    pub fn message(self) -> &'a Message {
        &self.0.received
    }

    pub fn source_ip(self) -> IpAddr {
        self.0.request.flow.remote.ip()
    }

    pub fn is_emergency(self) -> bool {
        self.0.emergency
    }
}

/// A MESSAGE of a phone outside any dialog.
#[derive(Clone, Copy)]
pub struct IncomingText<'a> {
    /// `None` if the registrar has passwords, and the phone has not proved its own.
    pub sender: Option<&'a UserId>,
    /// The address that the Request-URI names in the sender's tenant.
    pub to: &'a UserId,
    pub message: &'a Message,
}

/// A call whose INVITE to a target is about to leave.
#[derive(Clone, Copy)]
pub struct OutgoingInvite<'a> {
    pub call: CallKey,
    pub caller: ServedLeg<'a>,
    pub callee: ServedLeg<'a>,
    pub(crate) setup: &'a Setup,
    pub(crate) facts: &'a Facts,
}

impl<'a> OutgoingInvite<'a> {
    pub fn billing(self) -> &'a Billing {
        self.facts.billing()
    }

    /// The caller's INVITE with the numbers that the caller means, before `translate-in`.
    pub fn dialled(self) -> &'a Message {
        &self.setup.named
    }

    /// The caller's INVITE after rules, look-ups, the script and redirections.
    pub fn routed(self) -> &'a Message {
        self.setup.invite()
    }

    /// The number that the script has chosen, if it is another than that of the INVITE.
    pub fn rerouted_to(self) -> Option<&'a str> {
        self.setup.search.redirections.rerouted_to.as_deref()
    }

    pub fn is_emergency(self) -> bool {
        self.setup.is_emergency()
    }

    /// Whether this is the call to a transfer target, or a consultation call.
    pub fn is_for_transfer(self) -> bool {
        self.setup.referred.is_some() || self.setup.is_consultation
    }

    /// Whether the SBC has begun the call, and calls its first party.
    pub fn is_dialled_by_sbc(self) -> bool {
        self.setup.is_click_to_dial()
    }

    /// Whether the caller is a phone that its core registrar has yet to challenge.
    pub fn is_caller_unasserted(self) -> bool {
        self.setup.search.redirections.caller.as_ref().is_some_and(|it| it.asserted.is_none())
    }

    /// The `caller-id` of the user that calls.
    pub fn caller_id(self) -> Option<&'a str> {
        self.setup.search.redirections.caller.as_ref()?.number.as_deref()
    }

    /// The parties that have diverted the call to its current target, the first one first.
    pub fn diversions(self) -> &'a [Diverted] {
        &self.setup.search.redirections.diverted
    }

    /// Whether the target is that of a user, group or trunk that forwards or transfers the call.
    pub fn has_forwarder(self) -> bool {
        self.forwarder().is_some()
    }

    /// The name of the trunk that pays for that forwarder, if it is prepaid, and the user there.
    pub fn prepaid_forwarder(self) -> Option<(&'a Arc<str>, Option<&'a UserId>)> {
        self.forwarder()?.prepaid_account()
    }

    /// A caller does not forward its call to the targets of its own steering.
    fn forwarder(self) -> Option<&'a Owner> {
        let search = &self.setup.search;
        let forwarder = search.redirections.forwarder.as_ref()?;
        let is_caller =
            search.steerings.of_caller().is_some_and(|it| it.owner.user == forwarder.user);
        (!is_caller).then_some(forwarder)
    }

    /// The INVITE for the latest target of the caller's own steering. It takes the place of the dialled one.
    pub fn steered_by_caller(self) -> Option<&'a Message> {
        self.setup.search.steerings.of_caller()?.active.dialled.as_ref()
    }

    /// Whether the target is the fallback of the call's route.
    pub fn is_fallback(self) -> bool {
        self.setup.search.redirections.has_fallen_back
    }

    /// Whether a group or a queue calls a member, and all its targets are registered phones.
    pub fn rings_phones_of_member(self) -> bool {
        let search = &self.setup.search;
        search.redirections.member_ring.is_some()
            && search.plan.targets.iter().all(|hop| hop.trunk.config.users)
    }
}

/// The SDP of a message, also inside a multipart body.
pub fn sdp_of(message: &Message) -> Option<Bytes> {
    body::sdp(message)
}

/// The URI of the first Contact of a message.
pub fn contact_of(message: &Message) -> Option<&str> {
    wire::contact(message).map(|contact| contact.uri_str)
}

/// The URI in a `name-addr`.
pub fn uri_in(name: &str) -> &str {
    wire::uri_of(name)
}
