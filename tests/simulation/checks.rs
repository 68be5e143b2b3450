//! The promises that no phone can check: holders, the path of audio, CDRs and the final state.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use sbc_cluster::{NodeState, Table};
use serde_json::Value;

use crate::call::{CALLER, Call, Fate, Protection};
use crate::clock::{self, ms, now};
use crate::faults::Ailments;
use crate::network::{self, GROUPS, OUTSIDE};
use crate::node::{Duty, Node};
use crate::outage::Darkness;
use crate::phone::{Phone, State};
use crate::registrant::Registrant;
use crate::report::{Kind, Mark, Report};
use crate::story::tell;
use crate::world::{SILENCE, World};

/// The permitted error of a CDR's duration.
pub(crate) const DURATION_WITHIN: Duration = ms(1_000);
/// The permitted error of the cluster's clock, and the longest time between two of its entries.
const CLOCK_WITHIN: Duration = ms(600);
pub(crate) const CLOCK_EVERY: Duration = ms(1_100);
/// The permitted error of a node's time of day.
const TIME_WITHIN: Duration = ms(1_100);
/// The time for which every member's certificate must still be valid at the end.
const CERTIFIED_FOR: Duration = Duration::from_secs(29 * 86_400);

impl World {
    pub(crate) fn check_readiness(&mut self) {
        for node in 0..self.nodes.len() {
            if self.running(node).is_some_and(|process| process.is_ready_without_vote()) {
                let text = format!("n{} is ready before it has its vote", node + 1);
                self.report.violation(Kind::ReadyWithoutVote, None, &text);
            }
        }
    }

    /// Must be called whenever a node may have taken an address.
    pub(crate) fn check_holders(&mut self, node: usize) {
        for address in self.nodes[node].kernel.take_added() {
            let holders = self.nodes.iter().filter(|other| other.kernel.answers(address));
            if self.nodes[node].is_witness {
                self.report.violation(Kind::WitnessServes, None, "a witness takes an address");
            }
            if holders.count() > 1 {
                let text = format!("n{} takes {address}, which another machine has", node + 1);
                self.report.violation(Kind::TwoHolders, None, &text);
            }
            let is_its = |group: &u32| network::floating(OUTSIDE, *group) == address;
            let Some(group) = GROUPS.into_iter().find(is_its) else { continue };
            if self.holders.insert(group, node).is_some_and(|before| before != node) {
                let calls = self.calls.iter_mut().filter(|call| call.group == group);
                calls.for_each(|call| call.note_takeover(&mut self.report));
                self.centre.note_takeover(address);
            }
        }
    }

    /// Bans, bindings and unconfirmed changes expire by the cluster's clock, so it must keep the true pace.
    pub(crate) fn check_cluster_clock(&mut self) {
        if self.has_lost_the_year() {
            return;
        }
        let processes = self.nodes.iter().filter_map(|node| node.process());
        // The clock never steps, so it is right only with the corrections of outages that counted too short.
        let latest_ms = processes.map(|process| {
            process.handle().read(|tables| {
                let missed_ms: u64 = tables.outages().corrections().map(|it| it.missed_ms).sum();
                tables.clock_ms() + missed_ms
            })
        });
        let latest_ms = latest_ms.max();
        let Some(latest) = latest_ms.filter(|ms| *ms > 0).map(ms) else { return };
        // The first entry that is seen is less than an interval old.
        let earliest = *self.clock_origin.get_or_insert(latest - now()) + now() + clock::skipped();
        let is_ahead = latest > earliest + CLOCK_EVERY + CLOCK_WITHIN;
        // Two members whose wall clocks differ need a third one to tell the length of an outage.
        let lacks_member = self.in_service().any(|node| node.process().is_none());
        let doubt = self.darkness.filter(|_| lacks_member).map_or(ms(0), |it| it.clock_spread);
        let is_behind = self.must_serve() && latest + doubt + CLOCK_EVERY + CLOCK_WITHIN < earliest;
        if is_ahead || is_behind {
            let text = format!("the cluster's clock shows {latest:?} instead of {earliest:?}");
            self.report.violation(Kind::WrongClock, None, &text);
        }
    }

    fn has_lost_the_year(&self) -> bool {
        self.darkness.is_some() && self.plan.outage.is_some_and(|outage| outage.loses_year)
    }

    /// A wrong year keeps no member out, and leaves none with a certificate that is about to end.
    pub(crate) fn old_certificate(&self) -> Option<(Kind, String)> {
        let needed_s = (clock::wall(0) + CERTIFIED_FOR).as_secs().cast_signed();
        let can_know = !self.has_lost_the_year() || self.plan.year_error_ms > 0;
        let node = self.nodes.iter().find(|node| {
            can_know && node.process().is_some_and(|it| it.member().certified_until_s() < needed_s)
        })?;
        Some((Kind::OldCertificate, format!("the certificate of {} is not renewed", node.name())))
    }

    fn mark_certificates(&mut self) {
        for node in &self.nodes {
            let Some(process) = node.process() else { continue };
            if self.plan.certificate_age_days > 60 {
                self.report.mark(Mark::CertificateRenewed);
            }
            if node.year_error_ms != 0 && process.handle().lease_valid() {
                let is_ahead = node.year_error_ms > 0;
                self.report.mark(if is_ahead {
                    Mark::MemberInLaterYear
                } else {
                    Mark::MemberInEarlierYear
                });
            }
        }
    }

    /// Each node goes by the wall clocks in the middle.
    fn check_time_of_day(&mut self) {
        let mut errors_ms: Vec<i64> = self.in_service().map(Node::wall_error_ms).collect();
        errors_ms.sort_unstable();
        let earliest = clock::wall(errors_ms[(errors_ms.len() - 1) / 2]) - TIME_WITHIN;
        let latest = clock::wall(errors_ms[errors_ms.len() / 2]) + TIME_WITHIN;
        for node in &mut self.nodes {
            let Some(time) = node.process_mut().map(|it| it.handle().clock().now()) else {
                continue;
            };
            if !(earliest..=latest).contains(&ms(time.unix_ms)) {
                let text = format!("{} has the time {time:?}, not {earliest:?}", node.name());
                self.report.violation(Kind::WrongClock, None, &text);
            } else if time.is_corrected() {
                self.report.mark(Mark::CorrectedClock);
            }
        }
    }

    pub(crate) fn check_audio(&mut self) {
        let must_serve = self.must_serve();
        for number in 0..self.calls.len() {
            let call = &self.calls[number];
            let is_own = |to: SocketAddr| call.phones.iter().any(|phone| phone.media == to);
            if call.phones.iter().any(|phone| self.path(phone).is_ok_and(|to| !is_own(to))) {
                self.report.violation(Kind::Crosstalk, Some(call), "audio reaches another call");
            }
            self.count_packets(number);
            let call = &self.calls[number];
            let audio = (must_serve && call.expects_audio()).then(|| self.audio(call));
            let call = &mut self.calls[number];
            match audio {
                Some(Err(why)) if now() >= *call.silent_since.get_or_insert(now()) + SILENCE => {
                    call.harm(Kind::Silence, &why, &mut self.report);
                }
                Some(Err(_)) => {}
                Some(Ok(())) => {
                    call.silent_since = None;
                    if call.takeovers > std::mem::replace(&mut call.heard_after, call.takeovers) {
                        self.report.mark(Mark::AudioAfterTakeover);
                        self.mark_takeover_by_witness();
                    }
                }
                None => call.silent_since = None,
            }
        }
    }

    /// Each phone in a call sends a packet, by which the SBC knows that the call goes on.
    fn count_packets(&mut self, call: usize) {
        let talking = self.calls[call].phones.iter().filter(|phone| phone.state == State::Talking);
        for port in talking.filter_map(Phone::peer_media) {
            let holder = self.holder_of(port.ip()).filter(|it| !self.ailments.is_offline(*it));
            if let Some(process) = holder.and_then(|node| self.nodes[node].process_mut()) {
                process.shards.count_packet(port);
            }
        }
    }

    fn in_service(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.duty == Duty::Member)
    }

    /// Checks that the caller and the far end hear each other.
    fn audio(&self, call: &Call) -> Result<(), String> {
        let caller = &call.phones[CALLER];
        let path = |phone: &Phone| self.path(phone).map_err(|why| format!("{}: {why}", phone.name));
        let to = path(caller)?;
        let mut far_ends = call.far_ends().into_iter().map(|index| &call.phones[index]);
        let far_end = far_ends.find(|phone| phone.media == to);
        let far_end = far_end.ok_or("the caller's audio goes to a phone that has left the call")?;
        if path(far_end)? != caller.media {
            return Err(format!("the audio of {} does not go to the caller", far_end.name));
        }
        Ok(())
    }

    /// The address at which the audio of a phone arrives.
    pub(crate) fn path(&self, phone: &Phone) -> Result<SocketAddr, &'static str> {
        let port = phone.peer_media().ok_or("it has no SDP")?;
        let holder = self.holder_of(port.ip()).ok_or("no machine has the address")?;
        if self.ailments.is_offline(holder) {
            return Err("the holder has no link");
        }
        if self.is_misdirected(port.ip(), holder) {
            return Err("the peers send to a former holder");
        }
        let node = &self.nodes[holder];
        let process = node.process().filter(|process| !process.is_stalled);
        let shards = &process.ok_or("the holder does not run")?.shards;
        let (from, to) = shards.relay().forward(shards.anchors(), phone.media, port)?;
        if !node.kernel.has(from.ip()) {
            return Err("the holder lacks the address of the other side");
        }
        Ok(to)
    }

    /// The first reason why the cluster is not yet empty and whole.
    pub(crate) fn unfinished(&self) -> Option<(Kind, String)> {
        let mut digests = BTreeSet::new();
        for node in self.in_service() {
            let found = |kind, what: &str| Some((kind, format!("{} {what}", node.name())));
            let Some(process) = node.process() else { return found(Kind::NotWhole, "is stopped") };
            let handle = process.handle();
            if process.state() != NodeState::Up || !handle.lease_valid() {
                return found(Kind::NotWhole, "is not up");
            }
            if process.is_drained_automatically() {
                return found(Kind::Leftover, "has the mark of an automatic drain");
            }
            if node.is_witness && process.is_leader() {
                return found(Kind::WitnessStaysLeader, "leads");
            }
            if let Some(call) = process.shards.calls().next() {
                return found(Kind::Leftover, &format!("has the call {call:?}"));
            }
            if process.shards.anchors().any(|anchor| !anchor.sessions.is_empty()) {
                return found(Kind::Leftover, "has media sessions");
            }
            if handle.read(|tables| tables.len(Table::Dialogs)) > 0 {
                return found(Kind::Leftover, "has dialogs in its tables");
            }
            if process.has_pending_cdrs() {
                return found(Kind::Leftover, "has CDRs that wait");
            }
            if process.queues.iter().any(|queues| !queues.read(|dispatcher| dispatcher.is_idle())) {
                return found(Kind::Leftover, "has rows or calls of the queue");
            }
            if process.prepaid.iter().any(|prepaid| !prepaid.is_idle()) {
                return found(Kind::Leftover, "has credit sessions");
            }
            if process.lines.iter().any(|lines| !lines.read(|board| board.is_idle())) {
                return found(Kind::Leftover, "has appearances that are not idle");
            }
            digests.insert(handle.read(|tables| tables.digest()));
        }
        if self.plan.floats()
            && let Some(address) = network::all_floating().find(|a| self.holder_of(*a).is_none())
        {
            return Some((Kind::NotWhole, format!("no machine has {address}")));
        }
        if self.plan.has_xmpp && !self.has_one_xmpp_connection() {
            return Some((
                Kind::NotWhole,
                "the XMPP server has no connection, or several".to_owned(),
            ));
        }
        if let Some(found) = self.unsettled_version() {
            return Some(found);
        }
        (digests.len() > 1).then(|| (Kind::NotWhole, "the nodes' tables differ".to_owned()))
    }

    pub(crate) fn check_end(&mut self) {
        self.check_versions();
        self.check_answers();
        if let Some((kind, text)) = self.unfinished().or_else(|| self.old_certificate()) {
            self.report.violation(kind, None, &text);
        }
        for call in self.calls.iter_mut().filter(|call| !call.is_over()) {
            call.harm(Kind::RequestLost, "the call never comes to rest", &mut self.report);
        }
        if !self.registrants.iter().all(Registrant::is_over) {
            self.report.violation(Kind::WrongBinding, None, "a phone never gets its 200");
        }
        self.check_messages();
        self.check_time_of_day();
        self.mark_certificates();
        let cdrs = self.all_cdrs();
        self.check_charges(&cdrs);
        for call in &self.calls {
            check_cdrs(call, &cdrs, self.darkness, &self.ailments, &mut self.report);
        }
        for node in &mut self.nodes {
            if node.process_mut().is_some_and(|process| !process.shards.run_out()) {
                let text = format!("a core of {} never becomes idle", node.name());
                self.report.violation(Kind::Leftover, None, &text);
            }
        }
    }
}

/// Whether a CDR has the caller's leg. After a transfer that may be leg B.
pub(crate) fn is_of_caller(cdr: &Value, caller: &Phone) -> bool {
    cdr["a"]["call_id"] == *caller.call_id || cdr["b"]["call_id"] == *caller.call_id
}

/// An answered call has one CDR, and one more after a transfer. Together they have its duration.
fn check_cdrs(
    call: &Call,
    all: &[Value],
    darkness: Option<Darkness>,
    ailments: &Ailments,
    report: &mut Report,
) {
    let mut billed = Vec::new();
    for cdr in all.iter().filter(|cdr| is_of_caller(cdr, &call.phones[CALLER])) {
        let fields = ["call", "node", "duration_ms", "transfer_of", "hangup"]
            .map(|key| cdr[key].to_string());
        tell(Some(call.number), format!("CDR {}", fields.join(" ")));
        billed.extend(cdr["answered"].is_string().then_some(cdr));
    }
    // An INVITE that two nodes have taken makes two calls, each with a leg of its own to the PBX.
    let legs: BTreeSet<_> = billed.iter().map(|cdr| cdr["b"]["call_id"].as_str()).collect();
    if legs.len() < billed.len() {
        return report.violation(Kind::TwoCdrs, Some(call), "a leg is billed twice");
    }
    let total = ms(billed.iter().filter_map(|cdr| cdr["duration_ms"].as_u64()).sum());
    let silent = darkness.filter(|_| call.fate == Fate::Silent);
    let Protection::Protected { at } = call.protection else {
        if silent.is_some() && total >= clock::skipped() {
            report.violation(Kind::OutageBilled, Some(call), &format!("billed for {total:?}"));
        }
        return;
    };
    let continued = billed.iter().filter(|cdr| cdr["transfer_of"].is_string()).count();
    let first = billed.len() - continued;
    if first == 0 {
        return report.violation(Kind::NoCdr, Some(call), "the call has no CDR");
    }
    if first > 1 || continued > 1 {
        return report.violation(Kind::TwoCdrs, Some(call), "the call is billed twice");
    }
    if let Some(billable) = silent.map(|darkness| darkness.billable(call, ailments)) {
        if billable.contains(&total) {
            return report.mark(Mark::SilentAfterOutage);
        }
        let text = format!("billed for {total:?}, which is not within {billable:?}");
        return report.violation(Kind::OutageBilled, Some(call), &text);
    }
    let (Some(answered), Some(hang_up), true) = (call.answered, call.hang_up, call.is_judged())
    else {
        return;
    };
    if billed.iter().any(|cdr| cdr["cause"] == "media-timeout" || cdr["cause"] == "operator") {
        return report.violation(Kind::ByeForgotten, Some(call), "the call outlives its BYE");
    }
    // The SBC may learn of the answer and of the end at any time between a message and its response.
    let skipped = darkness.map_or(Duration::ZERO, |it| it.skipped_within(answered, hang_up.at));
    // If no node has seen the BYE, the call ends at its last sign of life in the log.
    let is_unseen = |cdr: &&Value| {
        cdr["silent_after_outage"] == true
            || (cdr["cause"] == "peer-gone" && cdr["takeovers"][0].is_string())
    };
    let seen = match billed.iter().any(is_unseen) {
        true => ailments.last_served(hang_up.at).saturating_sub(CLOCK_EVERY),
        false => hang_up.at,
    };
    let shortest = seen.saturating_sub(answered + DURATION_WITHIN) + skipped;
    let latest = hang_up.confirmed.unwrap_or(hang_up.at);
    let longest = latest - at + DURATION_WITHIN + skipped;
    if !(shortest..=longest).contains(&total) {
        let text =
            format!("billed for {total:?}, which is not within {shortest:?} and {longest:?}");
        return report.violation(Kind::WrongDuration, Some(call), &text);
    }
    report.mark(Mark::TrueCdr);
    if !skipped.is_zero() {
        report.mark(Mark::TalkAfterOutage);
    }
}
