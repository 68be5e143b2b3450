//! The data of a call that has no final response yet: its targets, attempts and early dialogs.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;

use super::leg::{Leg, PeerPreconditions};
use super::redirections::Search;
use super::signing::Signing;
use super::transfer::{BridgedDial, Referred};
use crate::contract::{
    ContextHeader, Destination, EndCause, EndedBy, Replaced, ResolveId, ShardAddress, StoreId,
};
use crate::invite_dialog::{InviteDialog, OwedAck, Retries};
use crate::net::{Flow, Target};
use crate::registrar::{LocatedContact, Unreached};
use crate::routing::{Hop, MediaSecurity, Permit, Plan, Trunk, TrunkConfig, TrunkId};
use crate::sip::{HeaderName, Message, NameAddr, bare_user};
use crate::timer::TimerKey;
use crate::transaction::{ClientId, ServerId};
use crate::user_id::UserId;

/// An early (or winning) dialog on leg B and the tag that leg A knows it by.
#[derive(Debug)]
pub(crate) struct Fork {
    /// Unique among the call's current forks.
    pub(crate) number: u8,
    pub(crate) a_tag: Arc<str>,
    pub(crate) leg: Box<Leg>,
    /// RSeq on leg A → RSeq and CSeq on leg B, for the PRACK that comes from A.
    pub(crate) reliable: Option<ReliableMap>,
    pub(crate) offer_answer: OfferAnswer,
    /// CSeq of A's last request in this early dialog. Each early dialog counts from the INVITE's
    /// CSeq (RFC 3261 §12.1.2).
    pub(crate) a_seq: Option<u32>,
    /// `false` while the next hop is a name that has yet to be resolved.
    pub(crate) settled: bool,
}

/// The state of offer/answer between A and a fork.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OfferAnswer {
    /// A has an SDP from this fork.
    pub(crate) described: bool,
    /// A has acknowledged an SDP by PRACK. Otherwise the 2xx must repeat it (RFC 3261 §13.2.1).
    pub(crate) acknowledged: bool,
    /// An UPDATE or PRACK has changed the session since, so SDPs in further responses to the INVITE
    /// are outdated.
    pub(crate) changed: bool,
    /// The SBC has answered all those offers of A itself.
    pub(crate) is_callee_unaware: bool,
    /// The last of those offers was the callee's, and the SBC has answered it itself.
    pub(crate) is_caller_unaware: bool,
}

/// A reliable provisional response whose PRACK had not come when the INVITE was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwedPrack {
    /// RSeq and CSeq of the INVITE on leg A.
    pub(crate) a: (u32, u32),
    /// RSeq and CSeq of the INVITE on leg B, if B's response was reliable too.
    pub(crate) b: Option<(u32, u32)>,
    /// An SDP in the PRACK is an offer, not an answer.
    pub(crate) offered: bool,
}

/// The RSeq of one reliable provisional response on each leg.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReliableMap {
    pub(crate) a_rseq: u32,
    pub(crate) b_rseq: u32,
}

/// The targets of the plan that are being tried: one, or several that ring together. A registered user
/// with several contacts may be tried at several of them at once.
#[derive(Debug, Default)]
pub(crate) struct Trying {
    /// Index of the target that began or failed last.
    pub(crate) hop: usize,
    /// Contacts of registered users that are left to try, the best last, and their targets.
    pub(crate) contacts: Vec<(usize, LocatedContact)>,
    /// The permit of each target under the limits of its trunk.
    pub(crate) permits: SmallVec<(usize, Permit), 1>,
    /// Boxed, because attempts are taken out and put back while they run.
    pub(crate) attempts: SmallVec<Box<Attempt>, 1>,
    /// One of the failures so far allows the plan's next target to be tried.
    pub(crate) over: bool,
    /// The registered users whose phones are tried.
    pub(crate) users: SmallVec<CalledUser, 1>,
    /// The ring timeout of the user's phones, if the user has set one.
    pub(crate) ring: Option<Duration>,
    /// The reasons why the user's phones did not take the call, each once.
    pub(crate) unreached: SmallVec<Unreached, 3>,
    /// The push tokens of the phones that were woken. A call wakes each phone once.
    pub(crate) woken: Vec<Box<str>>,
    /// A phone is being woken, and the caller has yet to get our own 180.
    pub(crate) owes_ringing: bool,
    /// The number of times that a phone was called again because it has moved.
    pub(crate) moves: u8,
}

/// A registered user whose phones are tried.
#[derive(Clone, Debug)]
pub(crate) struct CalledUser {
    pub(crate) user: UserId,
    /// The attempt that asks for the user's contacts.
    pub(crate) attempt: u16,
    /// The user's own trunk, whose routes apply if it forwards the call.
    pub(crate) trunk: Arc<Trunk>,
}

impl Trying {
    /// The early dialogs of all attempts.
    pub(crate) fn forks(&self) -> impl Iterator<Item = &Fork> {
        self.attempts.iter().flat_map(|a| &a.forks)
    }

    pub(crate) fn fork(&self, number: u8) -> Option<&Fork> {
        self.forks().find(|f| f.number == number)
    }

    pub(crate) fn fork_mut(&mut self, number: u8) -> Option<&mut Fork> {
        self.attempts.iter_mut().flat_map(|a| &mut a.forks).find(|f| f.number == number)
    }

    pub(crate) fn leg(&self) -> Option<&Leg> {
        self.attempts.iter().find_map(|a| a.leg.as_deref())
    }

    pub(crate) fn attempt(&self, number: u16) -> Option<&Attempt> {
        self.attempts.iter().map(|attempt| &**attempt).find(|attempt| attempt.number == number)
    }

    pub(crate) fn attempt_mut(&mut self, number: u16) -> Option<&mut Attempt> {
        self.attempts.iter_mut().map(|a| &mut **a).find(|attempt| attempt.number == number)
    }

    /// Removes an attempt from those that are running.
    pub(crate) fn take_attempt(&mut self, number: u16) -> Option<Box<Attempt>> {
        let at = self.attempts.iter().position(|attempt| attempt.number == number)?;
        Some(self.attempts.remove(at))
    }
}

/// The remote tag of an [`Attempt::stand_in`].
pub(crate) const STAND_IN_TAG: &str = "waking";

/// One contact or peer being tried.
#[derive(Debug, Default)]
pub(crate) struct Attempt {
    pub(crate) number: u16,
    /// Index of its target in the plan.
    pub(crate) hop: usize,
    /// Resolved addresses of this contact or peer that are left to try.
    pub(crate) addresses: SmallVec<Target, 2>,
    /// The contact being tried.
    pub(crate) contact: Option<LocatedContact>,
    /// The dialog as our INVITE begins it, without a remote tag.
    pub(crate) leg: Option<Box<Leg>>,
    pub(crate) client: Option<ClientId>,
    pub(crate) forks: SmallVec<Fork, 1>,
    /// The time at which our INVITE left; kept until the first response above 100.
    pub(crate) began: Option<Instant>,
    /// A provisional response came.
    pub(crate) proceeding: bool,
    /// The phone was silent, and the attempt waits for it to register after a push notification.
    pub(crate) is_waking: bool,
    /// Stands for the early dialog of a phone that is woken or has moved, for BLF and pickup. The INVITE
    /// takes its Call-ID.
    pub(crate) stand_in: Option<Box<Leg>>,
    /// The attempt at the phone's former address, which goes on until this one rings.
    pub(crate) former: Option<u16>,
    /// The end of the ring time, once it has begun.
    pub(crate) ring_until: Option<Instant>,
    /// The end of the post-dial timer, while that runs in place of the ring time.
    pub(crate) progress_until: Option<Instant>,
    /// The time of the first 180.
    pub(crate) alerted_at: Option<Instant>,
    pub(crate) retries: Retries,
    /// See [`Leg::media_security`].
    pub(crate) media_security: Option<MediaSecurity>,
    /// The result of a 420 or 421 of the target, which replaces the setting of its trunk.
    pub(crate) preconditions: Option<PeerPreconditions>,
    /// The INVITE is held back until the caller's preconditions are met.
    pub(crate) awaits_caller: bool,
    /// It has the contacts of a user, and a service has let them wait for a reply.
    pub(crate) has_asked_service: bool,
    pub(crate) timer: Option<TimerKey>,
    pub(crate) scripted: Option<Scripted>,
    pub(crate) signing: Signing,
}

/// The script's changes to Request-URI, From and To in the INVITE to a target.
#[derive(Debug)]
pub(crate) struct Scripted {
    /// User part of the Request-URI, if it has changed.
    pub(crate) called: Option<Box<str>>,
    /// Request-URI, From and To before the script ran.
    before: [Arc<str>; 3],
}

impl Scripted {
    /// Copies Request-URI, From and To of an INVITE into its dialog. `None` if they have not
    /// changed.
    pub(crate) fn rename(dialog: &mut InviteDialog, invite: &Message) -> Option<Scripted> {
        let text = |name: NameAddr<'_>| -> Arc<str> {
            NameAddr::new(name.display_raw, name.uri_str, "").to_string().into()
        };
        // Towards a strict router, the Request-URI is that of the router.
        let is_target = *dialog.path().request_uri == *dialog.target;
        let target =
            if is_target { invite.request_uri_str().into() } else { dialog.target.clone() };
        let names = [target, text(invite.from().ok()?), text(invite.to().ok()?)];
        let called = bare_user(invite.request_uri().ok()?.user().unwrap_or(""), false);
        let before = dialog.rename(names);
        let called = (before[0] != dialog.target).then(|| called.into());
        let after = [&dialog.target, &dialog.local, &dialog.remote];
        (before.each_ref() != after).then_some(Scripted { called, before })
    }

    pub(crate) fn undo(self, dialog: &mut InviteDialog) {
        dialog.rename(self.before);
    }
}

/// The state of a call without a final response, dropped once the caller has one.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) stage: Stage,
    pub(crate) search: Search,
    pub(crate) server: ServerId,
    /// The INVITE as it came, for our responses.
    pub(crate) received: Message,
    /// The INVITE after rules and speed dials, with the number that the caller means.
    pub(crate) named: Message,
    /// The STIR/SHAKEN attestation level, if the caller's provider has signed one.
    pub(crate) attestation: Option<char>,
    /// CSeq of the INVITE, and whether it carries an offer.
    pub(crate) seq: u32,
    pub(crate) offered: bool,
    pub(crate) requires_100rel: bool,
    pub(crate) flow: Flow,
    /// Our tag in responses that belong to no fork.
    pub(crate) a_tag: Arc<str>,
    /// No further early dialog may have `a_tag`: a response with it has carried an SDP, or the
    /// caller has ended its dialog.
    pub(crate) a_tag_spent: bool,
    /// All responses have `a_tag`, which is never spent: see `setup/one_dialog.rs`.
    pub(crate) has_one_dialog: bool,
    /// That one dialog has had its answer in a reliable response, so no other response repeats it.
    pub(crate) has_reliable_answer: bool,
    /// Our tag in the last early dialog in which the SBC has answered the caller's offer itself.
    pub(crate) own_dialog: Option<Arc<str>>,
    /// The call that this one replaces (RFC 3891).
    pub(crate) replaced: Option<Replaced>,
    /// The call was requested by REFER, so no response is sent.
    pub(crate) referred: Option<Referred>,
    /// A bot calls for the owner of another call (`setup/consultation.rs`).
    pub(crate) is_consultation: bool,
    /// Set if that call is the second one of a bridged `<Dial>`.
    pub(crate) bridged_dial: Option<Box<BridgedDial>>,
    /// `None` unless the call comes from a queue or a slot, or its caller means to park another call.
    pub(crate) stay: Option<Box<QueueStay>>,
    /// The number of times that the unanswered call was written to the replicated state.
    pub(crate) early_writes: u8,
    /// No INVITE leaves until the query of a service has its reply.
    pub(crate) awaits_service: bool,
    /// The trunk of the last response, in a call with a P-Charging-Vector.
    pub(crate) responding_trunk: Option<TrunkId>,
}

/// The relation of a new call to a wait in a queue or a slot.
#[derive(Debug)]
pub(crate) enum QueueStay {
    /// The caller has waited, and brings these headers.
    Ends(Vec<ContextHeader>),
    /// The caller holds a call and has dialled an empty slot, which answers it for an attended transfer.
    Reserves,
}

impl QueueStay {
    /// The headers that the caller brings from a queue or a slot.
    pub(crate) fn context(&self) -> &[ContextHeader] {
        match self {
            QueueStay::Ends(context) => context,
            QueueStay::Reserves => &[],
        }
    }
}

/// The progress of a call towards its final response.
///
/// ```text
/// Paused ─▶ Routing ◀─▶ Trying ─▶ Answered ─▶ 2xx
///              └─▶ Refused ─▶ Announcing ───▶ failure
/// ```
#[derive(Debug)]
pub(crate) enum Stage {
    /// The phones of a transfer target get time to end their former call.
    Paused(TimerKey),
    /// No target is being tried. The script, an application or the cluster may have to answer first.
    Routing,
    Trying(Box<Trying>),
    /// No target is left. The refusal is carried out before the current event is over.
    Refused(Box<FinalRefusal>),
    /// The caller hears the announcement for its refusal.
    Announcing(Box<PendingRefusal>),
    /// A target has answered, and its 2xx is held back.
    Answered(Box<Committing>),
}

impl Stage {
    pub(crate) fn trying_mut(&mut self) -> Option<&mut Trying> {
        let Stage::Trying(trying) = self else { return None };
        Some(trying)
    }

    /// Ends the stage and returns it.
    pub(crate) fn take(&mut self) -> Stage {
        std::mem::replace(self, Stage::Routing)
    }
}

/// The final failure for the caller.
#[derive(Debug)]
pub(crate) struct FinalRefusal {
    pub(crate) status: u16,
    /// Empty for the usual phrase.
    pub(crate) reason: Cow<'static, str>,
    /// The target's response, if it sent one.
    pub(crate) message: Option<Message>,
    pub(crate) retry_after_s: Option<u32>,
    pub(crate) by: EndedBy,
}

impl FinalRefusal {
    /// A refusal by the SBC's own policy.
    pub(crate) fn own(status: u16, reason: Cow<'static, str>) -> FinalRefusal {
        let by = EndedBy::Sbc(EndCause::Refused);
        FinalRefusal { status, reason, message: None, retry_after_s: None, by }
    }
}

/// A refusal while the caller hears its announcement.
#[derive(Debug)]
pub(crate) struct PendingRefusal {
    pub(crate) refusal: FinalRefusal,
    pub(crate) timer: Option<TimerKey>,
}

impl Attempt {
    /// Records the time until the target rang. It is recorded only once.
    pub(crate) fn rings(&mut self, now: Instant) {
        if let (Some(began), Some(leg)) = (self.began.take(), &self.leg) {
            leg.trunk.note_delay(now.saturating_duration_since(began));
        }
    }
}

impl Setup {
    /// The state of a call whose targets have yet to be tried. `offered`: the INVITE carries an offer.
    pub(crate) fn new(
        server: ServerId,
        invite: Message,
        offered: bool,
        flow: Flow,
        a_tag: Arc<str>,
        plan: Plan,
    ) -> Box<Setup> {
        Box::new(Setup {
            server,
            seq: invite.cseq().map_or(0, |c| c.number),
            offered,
            requires_100rel: invite.lists(HeaderName::Require, "100rel"),
            stage: Stage::Routing,
            received: invite.clone(),
            named: invite.clone(),
            search: Search::new(invite, plan),
            attestation: None,
            flow,
            a_tag,
            a_tag_spent: false,
            has_one_dialog: false,
            has_reliable_answer: false,
            own_dialog: None,
            replaced: None,
            referred: None,
            is_consultation: false,
            bridged_dial: None,
            stay: None,
            early_writes: 0,
            awaits_service: false,
            responding_trunk: None,
        })
    }

    /// The INVITE after rules, look-ups, the script and redirections.
    pub(crate) fn invite(&self) -> &Message {
        &self.search.invite
    }

    pub(crate) fn is_emergency(&self) -> bool {
        self.search.plan.emergency
    }

    /// Whether the call rings the phones of a user who has asked for it by click-to-dial.
    pub(crate) fn is_click_to_dial(&self) -> bool {
        self.referred.as_ref().is_some_and(|referred| referred.dials.is_some())
    }

    /// Whether another party sends its caller to the target, by REFER or by a bot's `<Dial>`.
    pub(crate) fn is_transfer(&self) -> bool {
        self.referred.is_some() || self.bridged_dial.is_some()
    }

    pub(crate) fn trying(&self) -> Option<&Trying> {
        let Stage::Trying(trying) = &self.stage else { return None };
        Some(trying)
    }

    pub(crate) fn trying_mut(&mut self) -> Option<&mut Trying> {
        self.stage.trying_mut()
    }

    /// Ends the stage in which targets are tried.
    pub(crate) fn take_trying(&mut self) -> Option<Box<Trying>> {
        self.trying()?;
        let Stage::Trying(trying) = self.stage.take() else { return None };
        Some(trying)
    }

    /// The target that began or failed last, while targets are tried.
    pub(crate) fn current_hop(&self) -> Option<&Hop> {
        self.search.plan.targets.get(self.trying()?.hop)
    }

    pub(crate) fn current_trunk(&self) -> Option<&TrunkConfig> {
        Some(&self.current_hop()?.trunk.config)
    }

    pub(crate) fn attempts(&self) -> impl Iterator<Item = &Attempt> {
        self.trying().into_iter().flat_map(|trying| &trying.attempts).map(|attempt| &**attempt)
    }

    pub(crate) fn attempt(&self, number: u16) -> Option<&Attempt> {
        self.trying()?.attempt(number)
    }

    pub(crate) fn attempt_mut(&mut self, number: u16) -> Option<&mut Attempt> {
        self.trying_mut()?.attempt_mut(number)
    }

    /// The early dialogs of all attempts.
    pub(crate) fn forks(&self) -> impl Iterator<Item = &Fork> {
        self.trying().into_iter().flat_map(Trying::forks)
    }

    pub(crate) fn fork(&self, number: u8) -> Option<&Fork> {
        self.trying()?.fork(number)
    }

    pub(crate) fn fork_mut(&mut self, number: u8) -> Option<&mut Fork> {
        self.trying_mut()?.fork_mut(number)
    }

    /// The leg that has answered, or else that of fork n.
    pub(crate) fn leg(&self, fork: u8) -> Option<&Leg> {
        match &self.stage {
            Stage::Answered(committing) => Some(&committing.b),
            Stage::Trying(trying) => Some(&trying.fork(fork)?.leg),
            Stage::Paused(_) | Stage::Routing | Stage::Refused(_) | Stage::Announcing(_) => None,
        }
    }

    pub(crate) fn leg_mut(&mut self, fork: u8) -> Option<&mut Leg> {
        match &mut self.stage {
            Stage::Answered(committing) => Some(&mut committing.b),
            Stage::Trying(trying) => Some(&mut trying.fork_mut(fork)?.leg),
            Stage::Paused(_) | Stage::Routing | Stage::Refused(_) | Stage::Announcing(_) => None,
        }
    }

    pub(crate) fn committing(&self) -> Option<&Committing> {
        let Stage::Answered(committing) = &self.stage else { return None };
        Some(committing)
    }

    pub(crate) fn committing_mut(&mut self) -> Option<&mut Committing> {
        let Stage::Answered(committing) = &mut self.stage else { return None };
        Some(committing)
    }

    /// Holds a 2xx back until `awaits` has happened.
    pub(crate) fn hold(&mut self, b: Box<Leg>, answered: Answered, awaits: Awaited) {
        self.stage = Stage::Answered(Box::new(Committing { awaits, b, answered }));
    }

    /// Takes the 2xx that was held back, if it has waited for this.
    pub(crate) fn release(&mut self, awaited: Awaited) -> Option<Box<Committing>> {
        if self.committing()?.awaits != awaited {
            return None;
        }
        let Stage::Answered(committing) = self.stage.take() else { return None };
        Some(committing)
    }

    /// Takes the refusal that no target has prevented.
    pub(crate) fn take_refused(&mut self) -> Option<Box<FinalRefusal>> {
        let Stage::Refused(_) = self.stage else { return None };
        let Stage::Refused(refusal) = self.stage.take() else { return None };
        Some(refusal)
    }

    /// Holds a refusal back until its announcement is over.
    pub(crate) fn announce(&mut self, pending: PendingRefusal) {
        self.stage = Stage::Announcing(Box::new(pending));
    }

    pub(crate) fn take_announced(&mut self) -> Option<Box<PendingRefusal>> {
        let Stage::Announcing(_) = self.stage else { return None };
        let Stage::Announcing(pending) = self.stage.take() else { return None };
        Some(pending)
    }
}

/// The event that a 2xx is held back for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The recording has begun.
    Recorder,
    /// The dialog is replicated.
    Commit(StoreId),
    /// The leg that a transfer target will be connected to is free.
    Transferee,
    /// An agent has pressed this key (`calls/acceptance.rs`).
    Acceptance(char),
}

/// A 2xx that is held back.
#[derive(Debug)]
pub(crate) struct Committing {
    pub(crate) awaits: Awaited,
    /// The leg of the fork that answered.
    pub(crate) b: Box<Leg>,
    pub(crate) answered: Answered,
}

impl Committing {
    /// The write that the 2xx waits for.
    pub(crate) fn store(&self) -> Option<StoreId> {
        match self.awaits {
            Awaited::Commit(store) => Some(store),
            Awaited::Recorder | Awaited::Transferee | Awaited::Acceptance(_) => None,
        }
    }
}

/// The 2xx as A gets it.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) status: u16,
    /// Empty for a transfer target, because nobody gets its 2xx.
    pub(crate) ok: Bytes,
    /// CSeq of our INVITE on leg B; 0 if we have sent none, or its ACK too.
    pub(crate) client_seq: u32,
    /// [`Fork::settled`] of the fork that won.
    pub(crate) settled: bool,
    /// The 2xx carries an offer, so the ACK carries the answer.
    pub(crate) offer_in_ok: bool,
    /// Set if B has picked up the call.
    pub(crate) picker: Option<Box<PickerAnswer>>,
}

impl Answered {
    /// The ACK that B waits for. We send no INVITE on leg B for a feature code or a pickup.
    pub(crate) fn owed_ack(&self) -> Option<OwedAck> {
        let owed = OwedAck { seq: self.client_seq, needs_answer: self.offer_in_ok };
        (self.client_seq != 0).then_some(owed)
    }
}

/// The 2xx for a phone that has picked up a call. It is held back as long as that for the caller.
#[derive(Debug)]
pub(crate) struct PickerAnswer {
    /// The shard that has the transaction of the picker's INVITE, and its id of the pickup.
    pub(crate) shard: ShardAddress,
    pub(crate) id: ResolveId,
    /// CSeq of that INVITE.
    pub(crate) seq: u32,
    pub(crate) ok: Bytes,
    pub(crate) dest: Destination,
}
