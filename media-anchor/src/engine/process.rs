//! Joins the processing of audio (`work/`) to the engine: commands, packets, results of workers,
//! and the timers of prompts and DTMF digits.

use std::time::Instant;

use media_types::{Digit, Processing, Side, StreamKind};

use super::mos::KernelStats;
use super::session::Stream;
use super::timers::Timer;
use super::work::{Done, StreamContext, Work, is_unreadable};
use super::{At, Engine, NO_SHARD, Process};
use crate::ids::SessionId;

impl Engine {
    /// The time at which [`Engine::pace`] must be called next.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.deadline()
    }

    /// Sends the packets of prompts and DTMF digits that are due.
    pub(crate) fn pace(&mut self, now: Instant) {
        while let Some(due) = self.timers.take_due(now) {
            for timer in due {
                self.expire(now, timer);
            }
        }
    }

    /// Handles a timer; `None` if its stream has ended or has set another one.
    fn expire(&mut self, now: Instant, timer: Timer) -> Option<()> {
        let Timer { slot, stream: index, .. } = timer;
        let session = self.sessions.get_mut(slot as usize).filter(|it| it.id == timer.session)?;
        let entry = &mut session.stream_mut(index)?.work;
        let mut work = entry.take_if(|work| work.timer == Some(timer.at))?;
        let (clock, outputs, services) = (self.clock, &mut self.outputs, &*self.services);
        let mut context = StreamContext { now, clock, slot, session, index, outputs, services };
        let next = work.play_on(&mut context);
        work.timer = next;
        session.stream_mut(index)?.work = Some(work);
        match next {
            Some(at) => self.timers.set(Timer { at, ..timer }),
            None => _ = self.work(now, slot, index, |_, _| {}),
        }
        Some(())
    }

    /// Sets the timers of a session's suspended players whose endpoints can receive now. Call it after
    /// a change of a direction or a destination.
    pub(super) fn wake_players(&mut self, now: Instant, slot: u32) {
        let Some(session) = self.sessions.get_mut(slot as usize) else { return };
        let id = session.id;
        for (index, stream) in (0u8..).zip(session.slots_mut()) {
            let Some(stream) = stream else { continue };
            let is_due = |side| {
                stream.work.as_ref().is_some_and(|work| work.is_suspended(side))
                    && stream.side(side).is_reachable()
            };
            if Side::BOTH.into_iter().any(is_due)
                && stream.work.as_mut().is_some_and(|work| work.advance_timer(now))
            {
                self.timers.set(Timer { at: now, session: id, slot, stream: index });
            }
        }
    }

    /// Takes the result of an [`Output::Job`](super::Output::Job).
    pub(crate) fn done(&mut self, now: Instant, done: Done) {
        if let Some(slot) = self.slot(done.side_id.session) {
            self.work(now, slot, done.side_id.stream, |work, context| work.done(context, done));
        }
    }

    /// Handles an output of a stream's fax gateway.
    pub(crate) fn fax(&mut self, now: Instant, id: SessionId, index: u8, made: media_fax::Output) {
        if let Some(slot) = self.slot(id) {
            self.work(now, slot, index, |work, context| work.fax(context, made));
        }
    }

    pub(super) fn process(
        &mut self,
        now: Instant,
        id: SessionId,
        index: u8,
        side: Side,
        process: Process,
    ) {
        let Process { processing, kind, cell, taken, seed } = process;
        let Some(slot) = self.slot(id) else { return };
        let Some(session) = self.sessions.get_mut(slot as usize) else { return };
        let is_dormant = session.shard == NO_SHARD;
        let stream = session.stream_or_insert(index, || Stream::new(kind, cell.clone()));
        stream.bind(kind, cell);
        // A dormant session gets formats only for transcoding.
        if is_unreadable(&processing) && kind == StreamKind::Audio && !is_dormant {
            stream.side_mut(side).source.release();
        }
        if stream.work.is_none() && processing == Processing::default() {
            self.review_sources(now, slot, index);
            return;
        }
        stream.name_codec(side, &processing.formats);
        stream.work.get_or_insert_with(|| Box::new(Work::new(seed)));
        self.work(now, slot, index, |work, context| work.set(context, side, processing, taken));
    }

    pub(super) fn press(
        &mut self,
        now: Instant,
        id: SessionId,
        index: u8,
        side: Side,
        digit: Digit,
    ) {
        let Some(slot) = self.slot(id) else { return };
        if !self.work(now, slot, index, |work, context| work.press(context, side, digit)) {
            self.services.counts.digits_dropped.add(1);
        }
    }

    /// Sends the packets that have waited for a stream to leave the kernel.
    pub(super) fn resume_work(&mut self, now: Instant, id: SessionId, index: u8) {
        if let Some(slot) = self.slot(id) {
            self.work(now, slot, index, |_, _| {});
        }
    }

    /// Processes a decrypted packet of media.
    pub(super) fn process_packet(&mut self, now: Instant, at: At, packet: &[u8]) {
        self.work(now, at.slot, at.stream, |work, context| work.packet(context, at.side, packet));
    }

    /// Ends the processing of all streams of a session, or of one.
    pub(super) fn end_work(&mut self, now: Instant, id: SessionId, only: Option<u8>) {
        let Some(slot) = self.slot(id) else { return };
        let Some(session) = self.sessions.get_mut(slot as usize) else { return };
        for index in (0..session.lines()).filter(|index| only.is_none_or(|only| only == *index)) {
            let Some(mut work) = session.stream_mut(index).and_then(|s| s.work.take()) else {
                continue;
            };
            let (clock, outputs, services) = (self.clock, &mut self.outputs, &*self.services);
            work.end(&mut StreamContext { now, clock, slot, session, index, outputs, services });
        }
    }

    /// Runs an action on the processing of a stream. Then sends the packets that are due, sets the
    /// stream's timer, and plans its flows if they are affected. Returns false if the stream has no
    /// processing.
    fn work(
        &mut self,
        now: Instant,
        slot: u32,
        index: u8,
        act: impl FnOnce(&mut Work, &mut StreamContext),
    ) -> bool {
        let Some(session) = self.sessions.get_mut(slot as usize) else { return false };
        let Some(mut work) = session.stream_mut(index).and_then(|stream| stream.work.take()) else {
            return false;
        };
        let id = session.id;
        let flows = |work: &Work| {
            (work.userspace_reason(), work.has_reporter(), Side::BOTH.map(|side| work.tap(side)))
        };
        let before = flows(&work);
        let (clock, outputs, services) = (self.clock, &mut self.outputs, &*self.services);
        let mut context = StreamContext { now, clock, slot, session, index, outputs, services };
        act(&mut work, &mut context);
        work.pace(&mut context);
        work.review(self.insight == KernelStats::Packets);
        if let Some(at) = work.schedule(now)
            && work.advance_timer(at)
        {
            self.timers.set(Timer { at, session: id, slot, stream: index });
        }
        let affects_flows = flows(&work) != before;
        if let Some(stream) = session.stream_mut(index) {
            stream.work = Some(work);
        }
        if affects_flows {
            self.changed(now, id);
        }
        self.review_sources(now, slot, index);
        true
    }
}
