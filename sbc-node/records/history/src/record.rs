//! The history's view of a CDR: its search terms, and its share of the totals.

use std::collections::{BTreeMap, BTreeSet};

use sbc_base::printable;
use sbc_files::names;
use sbc_proto::admin::v1 as pb;
use sbc_record::peers::PeerKind;
use sbc_record::story::{self, Finding};
use sbc_record::{
    Attempt, AttemptCause, CallRecord, Disposition, EndCause, Media, RejectCause, ShownCall, Side,
    Unusable,
};

use crate::key::Key;
use crate::pack::UNPACKED_MAX;
use crate::sample::CallPath;
use crate::term::{self, Party};
use crate::totals::{INBOUND, OUTBOUND};

/// A MOS below this is bad, in hundredths.
pub(crate) const BAD_MOS: u64 = 350;

/// The causes by which a search finds the calls behind the totals of the same names.
pub(crate) const BAD_AUDIO: &str = "bad-audio";
const MISSING_AUDIO: &str = "missing-audio";
const DROPPED: &str = "dropped";

/// A MOS in hundredths.
#[expect(clippy::cast_possible_truncation, reason = "the value is between 0 and 1,000")]
pub(crate) fn hundredths(score: f64) -> u64 {
    (score.clamp(0.0, 10.0) * 100.0).round() as u64
}

/// The properties of a call that have few values, as in the table `shape`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Shape {
    pub(crate) outcome: &'static str,
    pub(crate) status: u32,
    /// The MOS in tenths, rounded down; 0 if it is not known.
    pub(crate) score: u64,
    pub(crate) trunks: String,
    pub(crate) causes: String,
}

/// A CDR that has an id and a beginning.
pub struct Record<'a> {
    pub(crate) json: &'a str,
    pub(crate) key: Key,
    cdr: ShownCall,
    outcome: Disposition,
    finding: Option<Finding>,
}

impl<'a> Record<'a> {
    /// `None` for a line that is no such CDR, or is too long to be stored.
    pub fn parse(line: &'a [u8]) -> Option<Record<'a>> {
        if line.len() > UNPACKED_MAX {
            return None;
        }
        let json = str::from_utf8(line).ok()?.trim();
        let cdr = CallRecord::parse(json).filter(|cdr| !cdr.call.is_empty())?;
        let cdr = ShownCall::from(cdr);
        let key = Key::new(cdr.started?.0, &cdr.call);
        let outcome = cdr.disposition();
        let finding = story::finding(&cdr);
        Some(Record { json, key, cdr, outcome, finding })
    }

    /// The lines that [`Record::parse`] takes.
    pub fn parse_all(lines: &'a [String]) -> Vec<Record<'a>> {
        lines.iter().filter_map(|line| Record::parse(line.as_bytes())).collect()
    }

    pub fn cdr(&self) -> &ShownCall {
        &self.cdr
    }

    /// Whether [`story::finding`] has something to say about the call.
    pub fn has_finding(&self) -> bool {
        self.finding.is_some()
    }

    pub(crate) fn id(&self) -> &str {
        &self.cdr.call
    }

    pub(crate) fn ended_ms(&self) -> u64 {
        self.cdr.ended.map_or(self.key.started_ms, |ended| ended.0)
    }

    /// Whether somebody is likely to ask what went wrong.
    pub(crate) fn had_trouble(&self) -> bool {
        match self.outcome {
            Disposition::Answered => self.finding.is_some(),
            Disposition::Missed | Disposition::Redirected => false,
            Disposition::Failed => true,
        }
    }

    /// The call's id, and the Call-IDs of its legs.
    pub(crate) fn ids(&self) -> [&str; 3] {
        let cdr = &self.cdr;
        [&cdr.call, &cdr.a.call_id, cdr.b.as_ref().map_or("", |leg| &leg.call_id)]
    }

    /// The trunk of the target that answered or was tried last.
    fn target(&self) -> &str {
        self.cdr.b.as_ref().map_or("", |leg| &leg.trunk)
    }

    /// The media that a side sent in the first stream that has a MOS, or else in the first one.
    fn media(&self, side: Side) -> Option<&Media> {
        let sent = || self.cdr.media.iter().map(|stream| stream.sent_by(side));
        sent().find(|sent| sent.mos.is_some()).or_else(|| sent().next())
    }

    /// The worst MOS of these sides, in hundredths.
    fn score(&self, sides: &[Side]) -> Option<u64> {
        if self.lacks_audio(sides) {
            return Some(hundredths(story::MISSING_AUDIO_MOS));
        }
        sides.iter().filter_map(|side| self.media(*side)?.mos).map(hundredths).min()
    }

    fn lacks_audio(&self, sides: &[Side]) -> bool {
        sides.iter().any(|side| story::lacks_audio(&self.cdr, *side))
    }

    fn has_bad_audio(&self, sides: &[Side]) -> bool {
        // Without a finding, the rules for bad audio have been asked already.
        self.score(sides).is_some_and(|score| score < BAD_MOS)
            || (self.has_finding()
                && sides.iter().any(|side| story::has_bad_audio(&self.cdr, *side)))
    }

    pub(crate) fn shape(&self) -> Shape {
        let cdr = &self.cdr;
        let refused = cdr.refused_targets().into_iter().map(|(trunk, _)| trunk);
        let trunks = cdr.ends().map(|(trunk, _)| trunk).chain(refused);
        let causes = cdr.attempts.iter().filter_map(|attempt| attempt.cause.as_ref());
        let causes = causes
            .map(AttemptCause::as_str)
            .chain(cdr.cause.as_ref().map(EndCause::as_str))
            .chain(cdr.refusal.as_ref().map(RejectCause::as_str))
            .chain(self.finding.as_ref().map(|finding| finding.kind.as_str()))
            .chain(self.has_bad_audio(&Side::BOTH).then_some(BAD_AUDIO))
            .chain(self.lacks_audio(&Side::BOTH).then_some(MISSING_AUDIO))
            .chain(story::was_dropped(cdr).then_some(DROPPED));
        Shape {
            outcome: self.outcome.as_str(),
            status: cdr.status.into(),
            score: self.score(&Side::BOTH).unwrap_or(0) / 10,
            trunks: term::list(distinct(trunks)),
            causes: term::list(distinct(causes)),
        }
    }

    /// The terms that filters of a search ask for.
    pub(crate) fn filter_terms(&self) -> BTreeSet<String> {
        let cdr = &self.cdr;
        let mut terms = BTreeSet::from_iter(term::party(Party::Caller, cdr.caller()));
        if let Some(uri) = cdr.asserted_caller() {
            terms.extend(term::party(Party::Caller, sbc_files::names::user_part(uri)));
        }
        terms.extend(term::display_name(text(&cdr.from_name)));
        for number in distinct([cdr.dialled_number(), text(&cdr.called_number)]) {
            terms.extend(term::party(Party::Called, number));
        }
        for user in distinct([text(&cdr.user), text(&cdr.called_user)]) {
            terms.insert(term::user(user));
        }
        if let Some(queue) = &cdr.queue {
            terms.insert(term::queue(&queue.name));
            terms.extend(queue.turned_away.iter().map(|earlier| term::queue(&earlier.name)));
        }
        let signatures = cdr.identity.iter().flat_map(|it| it.received.iter().chain(&it.sent));
        terms.extend(signatures.filter_map(|it| it.origid.as_deref()).map(term::origid));
        let peers = cdr.ends().filter_map(|(_, peer)| peer);
        terms.extend(peers.map(|peer| term::address(peer.ip())));
        terms
    }

    /// The terms that find this call by an id, by the call that it continues, by a trunk at which it
    /// failed, or by its path through the configuration.
    pub(crate) fn link_terms(&self) -> BTreeSet<String> {
        let mut terms: BTreeSet<String> = self.cdr.ids().map(term::id).collect();
        // A replay must not take a text for a call.
        if self.cdr.sms.is_some() {
            return terms;
        }
        let call_path = [self.cdr.a.trunk.as_str(), text(&self.cdr.route), text(&self.cdr.trunk)];
        terms.insert(match &self.cdr.transfer_of {
            Some(call) => term::transfer_of(call),
            None => CallPath::new(self.cdr.is_answered(), call_path).term(),
        });
        terms.extend(self.failed_attempts().map(|attempt| term::error_at(&attempt.trunk)));
        terms.extend(self.cdr.refused_targets().iter().map(|(trunk, _)| term::error_at(trunk)));
        terms
    }

    fn failed_attempts(&self) -> impl Iterator<Item = &Attempt> {
        self.counted_attempts().filter(|attempt| {
            attempt.failure.is_some() && attempt.unanswered_disposition() == Disposition::Failed
        })
    }

    /// The attempts that show something about a trunk.
    fn counted_attempts(&self) -> impl Iterator<Item = &Attempt> {
        self.cdr.attempts.iter().filter(|it| !it.trunk.is_empty() && self.cdr.counts(it))
    }

    /// The last failure of this call on its way to `trunk`.
    pub(crate) fn error_at(&self, trunk: &str) -> Option<pb::TrunkError> {
        let attempt = self.failed_attempts().filter(|attempt| attempt.trunk == trunk).last();
        let Some(attempt) = attempt else { return self.refusal_at(trunk) };
        let failure = text(&attempt.failure);
        Some(pb::TrunkError {
            at_ms: self.key.started_ms,
            call: self.cdr.call.clone(),
            status: attempt.status.into(),
            peer: attempt.peer.map(|peer| peer.to_string()).unwrap_or_default(),
            text: match &attempt.said {
                None => failure.to_owned(),
                Some(said) => format!("{failure} ({said})"),
            },
        })
    }

    /// The refusal of this call, if `trunk` could not take it.
    fn refusal_at(&self, trunk: &str) -> Option<pb::TrunkError> {
        let (_, state) = self.cdr.refused_targets().into_iter().find(|(own, _)| *own == trunk)?;
        Some(pb::TrunkError {
            at_ms: self.key.started_ms,
            call: self.cdr.call.clone(),
            status: self.cdr.status.into(),
            peer: String::new(),
            text: format!("refused here: the trunk was {}", state.as_str()),
        })
    }

    /// The call's share of the totals of all calls and of its trunks, by trunk and direction.
    pub(crate) fn sums(&self) -> BTreeMap<(&str, &'static str), pb::CallSums> {
        if self.cdr.sms.is_some() {
            return BTreeMap::new();
        }
        let limited = u64::from(self.is_over_own_limit() || self.has_met_full_target());
        let all = pb::CallSums { limited, ..self.sums_with_media(&Side::BOTH) };
        let mut sums = BTreeMap::new();
        // A caller is one call, however many agents are tried for it.
        let all = if self.cdr.is_offer() { self.continued(all) } else { Some(all) };
        sums.extend(all.map(|all| (("", ""), all)));
        let source = self.cdr.a.trunk.as_str();
        if !source.is_empty() {
            let limited = u64::from(self.is_over_own_limit());
            let from = pb::CallSums { limited, ..self.sums_with_media(&[Side::Caller]) };
            // A transfer that fails is no call that the trunk has delivered.
            let is_failed_transfer = self.cdr.transfer_of.is_some() && !self.cdr.is_answered();
            let is_continued = self.cdr.is_offer() || is_failed_transfer;
            let from = if is_continued { self.continued(from) } else { Some(from) };
            sums.extend(from.map(|from| ((source, INBOUND), from)));
        }
        for (trunk, state) in self.cdr.refused_targets() {
            let limited = u64::from(state == Unusable::Full);
            let failed = counted(Disposition::Failed, self.cdr.status);
            sums.insert((trunk, OUTBOUND), pb::CallSums { limited, ..failed });
        }
        // A trunk counts a call once, however many of its peers were tried: the last one decides.
        for attempt in self.counted_attempts() {
            let trunk = attempt.trunk.as_str();
            if attempt.cause != Some(AttemptCause::Forwarded) {
                let outcome = attempt.unanswered_disposition();
                let limited = u64::from(attempt.cause == Some(AttemptCause::Full));
                let tried = pb::CallSums { limited, ..counted(outcome, attempt.status) };
                sums.insert((trunk, OUTBOUND), tried);
            }
        }
        let target = self.target();
        let is_counted = self.cdr.attempts.last().is_none_or(|last| self.cdr.counts(last));
        if !target.is_empty() && (is_counted || self.outcome == Disposition::Answered) {
            let whole = self.sums_with_media(&[Side::Callee]);
            let tried = sums.entry((target, OUTBOUND)).or_insert(whole);
            if self.outcome == Disposition::Answered {
                *tried = whole;
            } else {
                tried.delay_ms = whole.delay_ms;
                tried.delays = whole.delays;
            }
        }
        sums
    }

    /// The talk and the media of a call that continues one which has been counted; `None` if it has neither.
    fn continued(&self, sums: pb::CallSums) -> Option<pb::CallSums> {
        let talk =
            pb::CallSums { attempts: 0, answered: 0, effective: 0, delay_ms: 0, delays: 0, ..sums };
        (self.outcome == Disposition::Answered).then_some(talk)
    }

    /// Whether a limit has refused the call as it came in.
    fn is_over_own_limit(&self) -> bool {
        matches!(self.cdr.refusal, Some(RejectCause::MaxCalls | RejectCause::MaxCps))
            && self.cdr.attempts.is_empty()
    }

    /// Whether the call has failed because its last target was at its limit.
    fn has_met_full_target(&self) -> bool {
        let last = self.cdr.attempts.last().and_then(|attempt| attempt.cause.as_ref());
        let is_full = last == Some(&AttemptCause::Full)
            || self.cdr.refused_targets().iter().any(|(_, state)| *state == Unusable::Full);
        is_full && self.outcome == Disposition::Failed
    }

    /// The totals of the call as its caller saw it, with the media that came from `sides`.
    fn sums_with_media(&self, sides: &[Side]) -> pb::CallSums {
        let cdr = &self.cdr;
        let mut sums = counted(self.outcome, cdr.status);
        if let Some(heard) = cdr.ringing.or(cdr.answered) {
            sums.delay_ms = heard.0.saturating_sub(self.key.started_ms);
            sums.delays = 1;
        }
        sums.duration_ms = cdr.duration_ms;
        if let Some(score) = self.score(sides) {
            sums.score_hundredths = score;
            sums.scores = 1;
            sums.bad_scores = u64::from(score < BAD_MOS);
        }
        sums.bad_audio = self.has_bad_audio(sides).into();
        sums.missing_audio = self.lacks_audio(sides).into();
        sums.dropped = story::was_dropped(cdr).into();
        for sent in sides.iter().filter_map(|side| self.media(*side)) {
            sums.packets = sums.packets.saturating_add(sent.packets);
            sums.lost = sums.lost.saturating_add(sent.lost);
            sums.jitter_us = sums.jitter_us.max(sent.jitter_us);
        }
        sums.jitters = u64::from(sums.packets > 0);
        sums
    }

    pub(crate) fn summary(&self) -> pb::PastCall {
        let cdr = &self.cdr;
        let mut summary = pb::PastCall {
            id: cdr.call.clone(),
            node: cdr.node.clone(),
            started_ms: self.key.started_ms,
            caller: names::readable(cdr.caller()),
            caller_name: printable::line(text(&cdr.from_name)).into_owned(),
            called: names::readable(cdr.dialled_number()),
            trunk_a: cdr.a.trunk.clone(),
            trunk_b: cdr.trunk.as_deref().unwrap_or(self.target()).to_owned(),
            outcome: self.outcome.as_str().to_owned(),
            status: cdr.status.into(),
            reason: cdr.reason.clone(),
            duration_ms: cdr.duration_ms,
            score: self.score(&Side::BOTH).unwrap_or(0) as f64 / 100.0,
            hangup: text(&cdr.hangup).to_owned(),
            transfer_of: text(&cdr.transfer_of).to_owned(),
            queue: cdr.queue.as_ref().map(|queue| pb::QueueStay {
                name: queue.name.clone(),
                is_slot: cdr.room().is_some_and(|room| room.kind == PeerKind::Slot),
                outcome: queue.outcome.as_str().to_owned(),
                // A caller may have inherited a part of its wait from the party that has transferred it.
                wait_ms: cdr.wait_ms().map(|own_ms| own_ms.max(queue.wait_ms)),
                agent: text(&queue.agent).to_owned(),
                is_unserved: match cdr.wait_ms() {
                    Some(_) => cdr.cause != Some(EndCause::Transferred),
                    None => cdr.answered.is_none(),
                },
                // A node that takes a call over does not know its attempts.
                is_unsent: cdr.attempts.is_empty() && cdr.takeovers.is_empty(),
            }),
            ..pb::PastCall::default()
        };
        for earlier in cdr.queue.iter().flat_map(|queue| &queue.turned_away) {
            let (name, outcome) = (earlier.name.clone(), earlier.outcome.as_str().to_owned());
            summary.turned_away.push(pb::QueueStay { name, outcome, ..Default::default() });
        }
        if let Some(finding) = self.finding.clone() {
            summary.cause = finding.kind;
            summary.finding = finding.what;
            summary.advice = finding.advice;
        }
        summary
    }
}

fn text(field: &Option<String>) -> &str {
    field.as_deref().unwrap_or_default()
}

/// The words that are not empty, each once.
fn distinct<'a>(words: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
    words.into_iter().filter(|word| !word.is_empty()).collect()
}

fn counted(outcome: Disposition, status: u16) -> pb::CallSums {
    let class = |class: u16| u64::from(status / 100 == class);
    if outcome == Disposition::Redirected {
        return pb::CallSums { status_3xx: 1, ..pb::CallSums::default() };
    }
    pb::CallSums {
        attempts: 1,
        answered: u64::from(outcome == Disposition::Answered),
        effective: u64::from(outcome != Disposition::Failed),
        status_3xx: class(3),
        status_4xx: class(4),
        status_5xx: class(5),
        status_6xx: class(6),
        ..pb::CallSums::default()
    }
}
