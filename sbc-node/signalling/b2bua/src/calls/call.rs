//! A call as a whole: its parts, and its entries in the tables of the shard.

use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use crate::call::{
    CallAccount, CallCapture, CallKey, CallRecording, CallTimer, ConnectedIdentity, Exchanges,
    Facts, FraudEntry, Leg, MediaWait, OwedPrack, Phase, Replica, Services, Silence, slot,
};
use crate::dialogs::UserAgent;
use crate::env::Cx;
use crate::ids::ShardHint;
use crate::media::{MediaId, Side};
use crate::message::dialect;
use crate::net::ConnId;
use crate::offer_answer::Media;
use crate::parts::{Bridge, Dialer, FixedPhase, Responder};
use crate::routing::Permit;
use crate::script::Vars;
use crate::setup::invite::Opening;
use crate::timer::TimerKey;
use crate::view::CallView;

/// A call that is being set up, is up, or is ending.
///
/// An operation that does not need all of it borrows its parts: as a [`Dialer`], a [`Responder`], a
/// [`Bridge`] or a [`CallAccount`].
#[derive(Debug)]
pub(super) struct Call {
    key: CallKey,
    hint: ShardHint,
    pub(super) phase: Phase,
    pub(super) a: Leg,
    pub(super) media: Media,
    pub(super) recordings: CallRecording,
    pub(super) capture: CallCapture,
    pub(super) exchanges: Exchanges,
    /// One timer for all deadlines of the dialogs and exchanges, and its time.
    timer: Option<(Instant, TimerKey)>,
    owed_prack: Option<OwedPrack>,
    /// Tags by which A knows early dialogs other than the one that the 2xx confirms. They stay in
    /// the table as long as the call, because requests of A may cross the 2xx.
    early_tags: SmallVec<Arc<str>, 0>,
    /// The identity that each side has announced.
    identities: [ConnectedIdentity; 2],
    permits: SmallVec<Permit, 2>,
    /// The entries in the fraud profiles: one for the caller, and one for the user that forwards
    /// the call.
    fraud_entries: SmallVec<FraudEntry, 1>,
    pub(super) facts: Box<Facts>,
    pub(super) silence: Option<Box<Silence>>,
    pub(super) media_wait: Option<Box<MediaWait>>,
    /// The peers' connections whose end is reported to this call.
    conns: [Option<ConnId>; 2],
    pub(super) replica: Replica,
    /// Variables of the script.
    vars: Vars,
}

impl Call {
    /// A call as it begins, here or after a takeover: without exchanges, timers and permits.
    pub(super) fn new(
        key: CallKey,
        hint: ShardHint,
        phase: Phase,
        a: Leg,
        facts: Facts,
    ) -> Box<Call> {
        Box::new(Call {
            key,
            hint,
            phase,
            a,
            media: Media::new(MediaId(key.id.0)),
            recordings: CallRecording::default(),
            capture: CallCapture::default(),
            exchanges: Exchanges::default(),
            timer: None,
            owed_prack: None,
            early_tags: SmallVec::new(),
            identities: Default::default(),
            permits: SmallVec::new(),
            fraud_entries: SmallVec::new(),
            facts: Box::new(facts),
            silence: None,
            media_wait: None,
            conns: [None; 2],
            replica: Replica::default(),
            vars: Vars::new(),
        })
    }

    /// The call of a new INVITE or of a click-to-dial.
    pub(super) fn opened(opening: Opening, cx: &mut Cx<'_>, key: CallKey) -> Box<Call> {
        let Opening { hint, setup, a, facts, identity, permit, fraud_entry, vars } = opening;
        let mut call = Call::new(key, hint, Phase::Setup(setup), a, facts);
        call.choose_dialogs(cx);
        call.permits.push(permit);
        call.fraud_entries.extend(fraud_entry);
        call.vars = vars;
        call.watch_connections(cx);
        call.party_joined(Side::A, identity);
        call
    }

    /// See `Setup::choose_dialogs`.
    pub(super) fn choose_dialogs(&mut self, cx: &Cx<'_>) {
        if let Some(setup) = self.phase.setup_mut() {
            setup.choose_dialogs(cx, &self.a, &mut self.media);
        }
    }

    pub(super) fn give_up_permits(&mut self) {
        self.permits.clear();
    }

    pub(super) fn key(&self) -> CallKey {
        self.key
    }

    pub(super) fn view(&self) -> CallView<'_> {
        let Call { key, hint, ref phase, ref a, ref media, ref facts, .. } = *self;
        let Call { recordings, exchanges, identities, .. } = self;
        CallView { key, hint, phase, a, media, recordings, exchanges, identities, facts }
    }

    pub(super) fn bridge(&mut self) -> Bridge<'_> {
        Bridge {
            key: self.key,
            hint: self.hint,
            phase: FixedPhase::of(&mut self.phase),
            a: &mut self.a,
            media: &mut self.media,
            exchanges: &mut self.exchanges,
            identities: &mut self.identities,
            owed_prack: &mut self.owed_prack,
            replica: &mut self.replica,
            facts: &self.facts,
            recordings: &self.recordings,
        }
    }

    /// Runs an operation of the recording. Meanwhile the view shows a call without one.
    pub(super) fn with_recording<R>(
        &mut self,
        act: impl FnOnce(&mut CallRecording, CallView<'_>) -> R,
    ) -> R {
        let mut recording = std::mem::take(&mut self.recordings);
        let result = act(&mut recording, self.view());
        if recording.live().is_some() {
            self.media.recording_expected();
        }
        self.recordings = recording;
        result
    }

    /// Runs an operation of the media services, and creates their state if the call has none.
    /// During the operation, the view shows a call without media services.
    pub(super) fn with_services<R>(
        &mut self,
        act: impl FnOnce(&mut Services, CallView<'_>) -> R,
    ) -> R {
        let mut services = self.media.take_services().unwrap_or_default();
        let result = act(&mut services, self.view());
        self.media.return_services(services);
        result
    }

    /// The user agent on the leg of a side; leg B exists only after a fork has won.
    pub(super) fn agent(&mut self, side: Side) -> Option<UserAgent<'_>> {
        let hint = self.hint;
        let call_side = (self.key, side);
        Some(UserAgent::of_call(self.leg_mut(side)?, hint, call_side))
    }

    pub(super) fn leg_mut(&mut self, side: Side) -> Option<&mut Leg> {
        match side {
            Side::A => Some(&mut self.a),
            Side::B => self.phase.b_mut(),
        }
    }

    /// See [`Media::process`].
    pub(super) fn process_media(&mut self, cx: &mut Cx<'_>) {
        self.media.process(cx, &self.a, &self.phase, &self.facts);
    }

    /// `None` if the caller has its final response.
    pub(super) fn dialer(&mut self) -> Option<Dialer<'_>> {
        let Call { key, hint, phase, a, facts, vars, permits, fraud_entries, .. } = self;
        let account = CallAccount { key: *key, a, facts, vars, permits, fraud_entries };
        Some(Dialer { hint: *hint, setup: phase.setup_mut()?, account })
    }

    /// `None` if the caller has its final response.
    pub(super) fn responder(&mut self) -> Option<Responder<'_>> {
        let Call { key, hint, a, media, facts, owed_prack, early_tags, .. } = self;
        let setup = self.phase.setup_mut()?;
        let callee = &mut self.identities[slot(Side::B)];
        Some(Responder {
            key: *key,
            hint: *hint,
            setup,
            a,
            media,
            facts,
            callee,
            owed_prack,
            early_tags,
        })
    }

    pub(super) fn account(&mut self) -> CallAccount<'_> {
        let Call { key, a, facts, vars, permits, fraud_entries, .. } = self;
        CallAccount { key: *key, a, facts, vars, permits, fraud_entries }
    }

    /// A side begins with this identity: in a new call, after a takeover, or by a transfer.
    pub(super) fn party_joined(&mut self, side: Side, identity: ConnectedIdentity) {
        self.identities[slot(side)] = identity;
    }

    /// Remembers the caller's name for a transfer, if the From of the answered leg `b` has an account.
    pub(super) fn note_caller_behind_account(&mut self, b: &Leg) {
        let to = &b.trunk.config;
        if to.dialect.from_user.is_none() {
            return;
        }
        let Some(setup) = self.phase.setup_mut() else { return };
        let hop = setup.search.plan.targets.iter().find(|hop| hop.trunk.id == b.trunk.id);
        let name = hop.and_then(|hop| dialect::caller_behind(&b.dialog.local, to, &hop.numbers));
        let shown = &mut self.identities[slot(Side::A)].shown;
        *shown = shown.take().or(name);
    }

    /// The call counts for further limits.
    pub(super) fn admitted(&mut self, permits: impl IntoIterator<Item = Permit>) {
        self.permits.extend(permits);
    }

    /// The call no longer counts for any limit or fraud profile.
    pub(super) fn release_limits(&mut self, cx: &Cx<'_>) {
        self.permits.clear();
        for side in Side::BOTH {
            self.take_fraud_entries(cx, side).iter().for_each(|entry| entry.end(cx));
        }
    }

    /// Continues the entries in the fraud profiles of a leg that a transfer has brought to `side`.
    pub(super) fn keep_fraud_entries(&mut self, side: Side, entries: SmallVec<FraudEntry, 1>) {
        self.fraud_entries.extend(entries.into_iter().map(|entry| FraudEntry { side, ..entry }));
    }

    /// Takes a leg's entries in the fraud profiles, with the time that the call has lasted.
    pub(super) fn take_fraud_entries(
        &mut self,
        cx: &Cx<'_>,
        side: Side,
    ) -> SmallVec<FraudEntry, 1> {
        let (mut entries, others): (SmallVec<FraudEntry, 1>, _) =
            self.fraud_entries.drain(..).partition(|entry| entry.side == side);
        self.fraud_entries = others;
        let until_ms = self.facts.billed_until_ms(cx.unix_ms());
        for entry in &mut entries {
            let talked = self.facts.answered_ms().map_or(0, |at| until_ms.saturating_sub(at));
            entry.talked += Duration::from_millis(talked);
        }
        entries
    }

    /// Registers the legs' connections, so that the call learns when one ends. An ACK on a closed
    /// connection is lost without an error.
    pub(super) fn watch_connections(&mut self, cx: &mut Cx<'_>) {
        let conns = [self.a.connection(), self.phase.b().and_then(Leg::connection)];
        if conns != self.conns {
            cx.env.dialogs.call_left(self.conns, self.key);
            cx.env.dialogs.call_uses(conns, self.key);
            self.conns = conns;
        }
    }

    /// Moves the timer of the dialogs to their next deadline.
    pub(super) fn arm_dialogs(&mut self, cx: &mut Cx<'_>, deadline: Option<Instant>) {
        if self.timer.map(|(at, _)| at) != deadline {
            cx.disarm(&mut self.timer.map(|(_, key)| key));
            self.timer = deadline.map(|at| (at, cx.arm(at, self.key, CallTimer::Dialogs)));
        }
    }

    /// Lets the timer of the dialogs fire no later than `at`. The next event sets it to the dialogs' deadline again.
    pub(super) fn wake_by(&mut self, cx: &mut Cx<'_>, at: Instant) {
        if self.timer.is_none_or(|(armed, _)| at < armed) {
            self.arm_dialogs(cx, Some(at));
        }
    }

    pub(super) fn dialogs_timer_fired(&mut self) {
        self.timer = None;
    }

    /// Removes the call from the shard's tables: as its last step, or because its further requests
    /// are for another node.
    pub(super) fn forget(&mut self, cx: &mut Cx<'_>) {
        self.arm_dialogs(cx, None);
        cx.env.dialogs.call_left(self.conns, self.key);
        let legs = [Some(&self.a), self.phase.b()].into_iter().flatten();
        for tag in legs.map(|leg| &leg.dialog.local_tag).chain(&self.early_tags) {
            cx.env.dialogs.ended_in(self.key, tag);
        }
    }
}
