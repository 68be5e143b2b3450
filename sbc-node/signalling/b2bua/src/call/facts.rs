//! The accounting data of a call: for its CDR and for the fraud profiles.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::leg::Leg;
use super::owner::Owner;
use crate::call_id::CallId;
use crate::charging_vector::ChargingVector;
use crate::contract::{
    AttemptCause, Billing, CaptureContent, Cdr, CdrAttempt, CdrBot, CdrLeg, ClockStep,
    ContextHeader, EndCause, EndedBy, QueueEntry, QueueOutcome, Refused, ReplicatedCall,
    ReplicatedSetup, SupervisionEntry, TAKEOVERS_MAX, ThirdParty, Written,
};
use crate::media::Side;
use crate::passport::Signature;
use crate::redact;
use crate::script::Vars;
use crate::sip::{UriRef, reason_phrase};
use crate::user_id::UserId;

/// The data collected for the CDR. It changes only by the events of the call.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    started_ms: u64,
    ringing_ms: Option<u64>,
    answered_ms: Option<u64>,
    ends_by_ms: Option<u64>,
    /// The time of the end, if a BYE had to wait or a record has it.
    hung_up_ms: Option<u64>,
    /// The last time at which the former node served the call. `None` once the call counts as still up.
    unheard_since_ms: Option<u64>,
    dialled: Box<str>,
    attempts: SmallVec<CdrAttempt, 1>,
    /// The call has come to a ring group, so its attempts name their members.
    has_members: bool,
    /// Leg B of the last target that was tried and did not answer.
    tried: Option<CdrLeg>,
    status: u16,
    reason: Cow<'static, str>,
    ended_by: Option<EndedBy>,
    end_reason: Option<Box<str>>,
    replicated: bool,
    written: Written,
    billing: Billing,
    /// The refusal of a call that exists only for its announcement, or of the last redirection.
    refused: Option<Box<Refused>>,
    bot: Option<Box<CdrBot>>,
}

impl Facts {
    pub(crate) fn new(started_ms: u64, dialled: Box<str>, billing: Billing) -> Facts {
        Facts { started_ms, dialled, billing, ..Facts::default() }
    }

    /// The facts of an answered call of another node.
    pub(crate) fn restored(record: &ReplicatedCall) -> Facts {
        Facts {
            answered_ms: Some(record.answered_ms),
            ends_by_ms: record.ends_by_ms,
            status: 200,
            reason: "OK".into(),
            replicated: true,
            written: Written::Committed,
            ..Facts::new(record.started_ms, record.dialled.as_str().into(), record.billing.clone())
        }
    }

    /// The facts of an unanswered call, from its record.
    pub(crate) fn restored_early(record: &ReplicatedCall, early: &ReplicatedSetup) -> Facts {
        let failed = early.failed.iter().map(|failed| CdrAttempt {
            trunk: failed.trunk.as_str().into(),
            peer: failed.peer,
            status: failed.status,
            cause: None,
            said: None,
            member: failed.member.as_deref().map(Into::into),
        });
        // The group may have come to its fallback.
        let had_members = early.failed.iter().any(|failed| failed.member.is_some());
        Facts {
            ringing_ms: early.ringing_ms,
            attempts: failed.collect(),
            has_members: early.group.is_some() || had_members,
            written: Written::Committed,
            ..Facts::new(record.started_ms, record.dialled.as_str().into(), record.billing.clone())
        }
    }

    pub(crate) fn started_ms(&self) -> u64 {
        self.started_ms
    }

    pub(crate) fn ringing_ms(&self) -> Option<u64> {
        self.ringing_ms
    }

    pub(crate) fn answered_ms(&self) -> Option<u64> {
        self.answered_ms
    }

    pub(crate) fn ends_by_ms(&self) -> Option<u64> {
        self.ends_by_ms
    }

    pub(crate) fn dialled(&self) -> &str {
        &self.dialled
    }

    pub(crate) fn attempts(&self) -> &[CdrAttempt] {
        &self.attempts
    }

    pub(crate) fn status(&self) -> u16 {
        self.status
    }

    pub(crate) fn end_reason(&self) -> Option<&str> {
        self.end_reason.as_deref()
    }

    pub(crate) fn billing(&self) -> &Billing {
        &self.billing
    }

    pub(crate) fn written(&self) -> Written {
        self.written
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.replicated
    }

    /// Whether the call counts as answered: a call may still fail while its 2xx waits.
    pub(crate) fn is_completed(&self) -> bool {
        self.answered_ms.is_some() && self.status < 300
    }

    /// A phone answers a challenge with a new INVITE, and only that one is counted and gets a CDR.
    pub(crate) fn needs_cdr(&self) -> bool {
        !matches!(self.status, 401 | 407) || self.written != Written::Never
    }

    /// The party that has ended the call here, if the replicated state may still have its record.
    pub(crate) fn end_of_record(&self) -> Option<EndedBy> {
        if self.written == Written::Never { None } else { self.ended_by }
    }

    /// `None` while the call goes on, and after it has left for another node.
    pub(crate) fn ended_by(&self) -> Option<EndedBy> {
        self.ended_by
    }

    /// A route has refused the call before any target was tried.
    pub(crate) fn refused(&mut self, route: Arc<str>, refused: Option<Box<Refused>>) {
        self.billing.route = route;
        self.refused = refused;
    }

    /// The last target to which the call was transferred or diverted may not be called.
    pub(crate) fn redirection_refused(&mut self, refused: Option<Refused>) {
        self.refused = refused.map(Box::new);
    }

    /// A redirection or a forwarding goes by another route, at the cost of `owner`.
    pub(crate) fn redirected(&mut self, plan: &crate::routing::Plan, owner: &Owner) {
        self.billing.route = plan.route.clone();
        self.billing.skipped_trunks = plan.skipped.as_slice().into();
        self.billing.user = owner.payer().map(Into::into);
        self.billing.user_trunk = owner.payer_trunk().cloned();
    }

    pub(crate) fn picked_up(&mut self) {
        self.billing.is_picked_up = true;
    }

    /// The call goes on as it was billed before a redirection. The fields of the script, the
    /// signatures and the capture stay.
    pub(crate) fn redirection_ended(&mut self, before: Billing) {
        let fields = std::mem::take(&mut self.billing.fields);
        let capture = self.billing.capture;
        self.billing =
            Billing { fields, identity: self.billing.identity.take(), capture, ..before };
    }

    pub(crate) fn capture_changed(&mut self, content: Option<CaptureContent>) {
        self.billing.capture = content;
    }

    pub(crate) fn third_party_changed(&mut self, third_party: ThirdParty) {
        self.billing.supervision.get_or_insert_default().third_party = Some(third_party);
    }

    /// Returns `false` if the CDR has no room for the entry.
    pub(crate) fn third_party_stepped(&mut self, entry: SupervisionEntry) -> bool {
        let supervision = self.billing.supervision.get_or_insert_default();
        let has_room = supervision.has_room_for(entry.step);
        if has_room {
            supervision.entries.push(entry);
        }
        has_room
    }

    pub(crate) fn signature_sent(&mut self, signature: Signature) {
        self.billing.identity.get_or_insert_default().sent = Some(signature);
    }

    pub(crate) fn vector_changed(&mut self, vector: ChargingVector) {
        self.billing.vector = Some(Arc::new(vector));
    }

    pub(crate) fn script_ran(&mut self, fields: Vars) {
        self.billing.fields = fields;
    }

    pub(crate) fn number_called(&mut self, number: &str) {
        if *number != *self.billing.number {
            self.billing.number = number.into();
        }
    }

    /// Only the first user that is called counts.
    pub(crate) fn user_called(&mut self, user: &UserId) {
        self.billing.called_user.get_or_insert_with(|| user.into());
    }

    /// The call has come to a queue or a park slot. An earlier one has sent it here.
    pub(crate) fn queued(&mut self, mut entry: QueueEntry) {
        if let Some(earlier) = self.billing.queue.take() {
            entry.turned_away = earlier.turned_away;
            // The outcome of a queue that could not answer the call is open.
            if earlier.outcome != QueueOutcome::Other {
                entry.turned_away.push((earlier.queue, earlier.outcome));
            }
        }
        self.billing.queue = Some(Box::new(entry));
    }

    /// The wait ends in this way, or will if the party that is called answers.
    pub(crate) fn queue_result(&mut self, agent: Option<Arc<str>>, outcome: QueueOutcome) {
        if let Some(entry) = &mut self.billing.queue {
            entry.agent = agent;
            entry.outcome = outcome;
        }
    }

    /// The caller of an offer brings these headers. They stay for the agent's transfers.
    pub(crate) fn context_brought(&mut self, context: &[ContextHeader]) {
        if let Some(entry) = &mut self.billing.queue {
            entry.context = context.to_vec();
        }
    }

    /// The call goes to the members of a ring group.
    pub(crate) fn group_called(&mut self) {
        self.has_members = true;
    }

    /// The name of a target in the CDR, if the call has come to a ring group.
    pub(crate) fn member(&self, leg: Option<&Leg>, number: &str) -> Option<Box<str>> {
        self.has_members.then(|| leg.and_then(name_of).unwrap_or_else(|| number.into()))
    }

    /// A target has got no INVITE.
    pub(crate) fn target_skipped(&mut self, trunk: Arc<str>, status: u16, cause: AttemptCause) {
        self.attempts.push(CdrAttempt {
            trunk,
            peer: None,
            status,
            cause: Some(cause),
            said: None,
            member: None,
        });
    }

    pub(crate) fn target_failed(&mut self, attempt: CdrAttempt, leg: Option<&Leg>) {
        self.attempts.push(attempt);
        if let Some(leg) = leg {
            self.tried = Some(CdrLeg::from(leg));
        }
    }

    pub(crate) fn target_cancelled(&mut self, leg: &Leg) {
        self.target_failed(self.attempt_on(leg, 487, Some(AttemptCause::Cancelled)), Some(leg));
    }

    /// The targets that have just been cancelled have not answered in time.
    pub(crate) fn cancelled_for_timeout(&mut self) {
        let latest = self.attempts.iter_mut().rev();
        for attempt in latest.take_while(|it| it.cause == Some(AttemptCause::Cancelled)) {
            attempt.status = 408;
            attempt.cause = Some(AttemptCause::NoAnswer);
        }
    }

    /// `leg` is the one that our INVITE has left by, whatever the 2xx names as its Contact.
    pub(crate) fn target_answered(&mut self, leg: &Leg, status: u16) {
        self.attempts.push(self.attempt_on(leg, status, None));
    }

    fn attempt_on(&self, leg: &Leg, status: u16, cause: Option<AttemptCause>) -> CdrAttempt {
        let member = self.member(Some(leg), "");
        let trunk = leg.trunk.name().clone();
        CdrAttempt { trunk, peer: Some(leg.hop.target.addr), status, cause, said: None, member }
    }

    pub(crate) fn rang(&mut self, now_ms: u64) {
        self.ringing_ms.get_or_insert(now_ms);
    }

    /// Billing begins, although the 2xx for the caller may have to wait.
    pub(crate) fn answered(&mut self, now_ms: u64) {
        self.answered_ms = Some(now_ms);
    }

    pub(crate) fn duration_limited(&mut self, ends_by_ms: Option<u64>) {
        self.ends_by_ms = ends_by_ms;
    }

    /// The caller has its final response. An empty `reason` stands for the usual phrase.
    pub(crate) fn responded(&mut self, status: u16, reason: &str) {
        self.status = status;
        self.reason = match reason {
            "" => reason_phrase(status).into(),
            reason => reason.to_owned().into(),
        };
    }

    /// Of two bots in a call, the called one counts.
    pub(crate) fn bot_reported(&mut self, bot: CdrBot) {
        if bot.side == Side::B || self.bot.as_ref().is_none_or(|known| known.side == bot.side) {
            self.bot = Some(Box::new(bot));
        }
    }

    pub(crate) fn write_begun(&mut self) {
        if self.written == Written::Never {
            self.written = Written::Unsure;
        }
    }

    pub(crate) fn write_committed(&mut self) {
        self.written = Written::Committed;
    }

    /// The answer is passed on, with or without a committed record.
    pub(crate) fn answer_released(&mut self, is_replicated: bool) {
        self.replicated = is_replicated;
    }

    pub(crate) fn clock_stepped(&mut self, step: ClockStep) {
        step.apply(&mut self.started_ms);
        let Facts { ringing_ms, answered_ms, ends_by_ms, hung_up_ms, .. } = self;
        step.apply_to_all([ringing_ms, answered_ms, ends_by_ms, hung_up_ms].into_iter().flatten());
        step.apply_to_all(&mut self.unheard_since_ms);
        step.apply_to_billing(&mut self.billing);
    }

    /// Nobody has seen the call since this time, or since an earlier one that is noted already.
    pub(crate) fn fell_silent(&mut self, since_ms: u64) {
        let since_ms = since_ms.max(self.answered_ms.unwrap_or(0));
        let known_ms = self.billing.silent_since_ms.get_or_insert(since_ms);
        *known_ms = since_ms.min(*known_ms);
    }

    pub(crate) fn proved_alive(&mut self) {
        self.billing.silent_since_ms = None;
    }

    /// The call may have ended at this time, with a BYE that only its former node has seen.
    pub(crate) fn went_unheard(&mut self, since_ms: u64) {
        self.unheard_since_ms = Some(since_ms.max(self.answered_ms.unwrap_or(0)));
    }

    pub(crate) fn was_heard(&mut self) {
        self.unheard_since_ms = None;
    }

    pub(crate) fn unheard_since_ms(&self) -> Option<u64> {
        self.unheard_since_ms
    }

    /// The time until which the call is billed, if it ends at `now_ms`.
    pub(crate) fn billed_until_ms(&self, now_ms: u64) -> u64 {
        self.billing.silent_since_ms.or(self.hung_up_ms).unwrap_or(now_ms)
    }

    pub(crate) fn taken_over(&mut self, now_ms: u64) {
        if self.billing.takeovers.len() < TAKEOVERS_MAX {
            self.billing.takeovers.push(now_ms);
        }
    }

    /// The call was unanswered, and its transactions were lost with another node.
    pub(crate) fn lost_unanswered(&mut self, reason: &str) {
        self.answered_ms = None;
        self.responded(500, "");
        self.ending(Some(reason));
    }

    /// Billing ends at this time, unless it has ended before. Returns the time that counts.
    pub(crate) fn hung_up(&mut self, at_ms: u64) -> u64 {
        self.hung_up_ms.get_or_insert(at_ms);
        self.billed_until_ms(at_ms)
    }

    /// The call ends with this value of the Reason header.
    pub(crate) fn ending(&mut self, reason: Option<&str>) {
        self.end_reason = reason.map(Into::into);
    }

    pub(crate) fn ended(&mut self, by: EndedBy) {
        self.ended_by = Some(by);
    }

    /// Another node decides whether the call has ended, so it may come back.
    pub(crate) fn end_handed_over(&mut self) {
        self.ended_by = None;
    }

    /// The attempts and the last leg that was tried, for the final CDR.
    pub(crate) fn take_attempts(&mut self) -> (Vec<CdrAttempt>, Option<CdrLeg>) {
        (std::mem::take(&mut self.attempts).into_vec(), self.tried.take())
    }

    /// The CDR of a call with the caller `a`. It lacks the names, the targets and the media.
    pub(crate) fn cdr(&self, call: CallId, a: &Leg, by: EndedBy, now_ms: u64) -> Cdr {
        let is_bot_lost = self.bot.as_deref().is_some_and(|bot| bot.is_lost_at(by));
        Cdr {
            call,
            started_ms: self.started_ms,
            ringing_ms: self.ringing_ms,
            answered_ms: if self.is_completed() { self.answered_ms } else { None },
            ended_ms: self.billed_until_ms(now_ms),
            dialled: redact::uri(&self.dialled).into_owned(),
            a: CdrLeg::from(a),
            status: self.status,
            reason: str::to_owned(&self.reason),
            ended_by: if is_bot_lost { EndedBy::Sbc(EndCause::BotLost) } else { by },
            end_reason: self.end_reason().map(str::to_owned),
            replicated: self.replicated,
            written: self.written,
            billing: self.billing.clone(),
            refused: self.refused.as_deref().cloned(),
            bot: self.bot.clone(),
            from: String::new(),
            to: String::new(),
            from_name: String::new(),
            b: None,
            attempts: Vec::new(),
            codecs: Vec::new(),
            recordings: Vec::new(),
            media: Vec::new(),
        }
    }
}

/// The user or the number that a leg has called.
fn name_of(leg: &Leg) -> Option<Box<str>> {
    match &leg.user {
        Some(user) => Some(user.name().into()),
        None => Some(UriRef::parse(&leg.dialog.target).ok()?.user_decoded().into()),
    }
}

/// A call as the fraud profiles count it: the user and the called number.
#[derive(Clone, Debug)]
pub(crate) struct FraudEntry {
    pub(crate) user: Box<str>,
    pub(crate) number: Box<str>,
    /// The time of the call before its last transfer.
    pub(crate) talked: Duration,
    /// The leg that was called. The entry follows it through transfers.
    pub(crate) side: crate::media::Side,
}
