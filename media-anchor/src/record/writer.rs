//! The open files of one writer thread.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use media_types::{RecordedFile, RecordingFault};

use super::Notify;
use super::command::{FileId, RecordCommand, Step};
use super::file::File;
use super::finisher::probe;
use super::inbox::Backlog;
use crate::clock::Clock;
use crate::events::Event;
use crate::ids::SessionId;
use crate::services::Services;

/// The interval at which each file is written. A crash costs this much audio, and one round.
const WRITE_EVERY: Duration = Duration::from_millis(150);

/// If this many files wait for the finisher, a new file fails at once.
pub(super) const ENDED_MAX: usize = 1_024;

pub(super) struct Writer {
    files: HashMap<FileId, Box<File>>,
    /// The open files by the time of their next write.
    writes: VecDeque<(Instant, FileId)>,
    /// Files whose end was ordered in this round. The kernel may still have copies for them.
    ending: Vec<FileId>,
    /// Files that wait for room in the finisher's queue.
    ended: VecDeque<Box<File>>,
    finisher: SyncSender<Box<File>>,
    services: Arc<Services>,
    notify: Notify,
}

impl Writer {
    pub(super) fn new(
        services: Arc<Services>,
        notify: Notify,
        finisher: SyncSender<Box<File>>,
    ) -> Writer {
        Writer {
            files: HashMap::new(),
            writes: VecDeque::new(),
            ending: Vec::new(),
            ended: VecDeque::new(),
            finisher,
            services,
            notify,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.files.is_empty() && self.ended.is_empty()
    }

    /// Executes the waiting commands, which include all audio from before `now`, and writes the files
    /// that are due.
    pub(super) fn round(&mut self, now: Instant, waiting: Backlog) {
        let ending = std::mem::take(&mut self.ending);
        for command in waiting.commands {
            self.command(command);
        }
        for (id, time) in waiting.missed {
            let fault = self.files.get_mut(&id).and_then(|file| file.missed(time));
            self.report(id, fault);
        }
        while let Some((_, id)) = self.writes.pop_front_if(|(at, _)| *at <= now) {
            self.write(now, id);
        }
        self.ended.extend(ending.iter().filter_map(|id| self.files.remove(id)));
        while let Some(file) = self.ended.pop_front() {
            if let Err(TrySendError::Full(file)) = self.finisher.try_send(file) {
                // New calls would only lengthen the queue.
                self.services.fail(RecordingFault::TooSlow);
                return self.ended.push_front(file);
            }
        }
    }

    /// Ends all files, because the anchor stops.
    pub(super) fn stop(self, now: Instant) {
        for mut file in self.ended.into_iter().chain(self.files.into_values()) {
            file.ended.get_or_insert(now);
            if self.finisher.send(file).is_err() {
                return;
            }
        }
    }

    fn command(&mut self, RecordCommand { file: id, at, step }: RecordCommand) {
        let fault = match (step, self.files.get_mut(&id)) {
            (Step::Open { session, shard, name, .. }, _) if self.ended.len() >= ENDED_MAX => {
                return self.refuse(session, shard, name);
            }
            (Step::Open { session, shard, name, codec }, _) => {
                let directory = self.services.directory();
                let directory = directory.as_deref().map(PathBuf::as_path);
                let room = self.services.room.clone();
                let file = File::new(at, (session, shard), (directory, room), name, codec);
                self.files.insert(id, Box::new(file));
                self.services.counts.recordings_open.add(1);
                return self.write(at, id);
            }
            (_, None) => None,
            (Step::Formats { side, formats, comfort_noise }, Some(file)) => {
                return file.set_formats(side, formats, comfort_noise);
            }
            (Step::Pause(paused), Some(file)) => return file.pause(at, paused),
            (Step::Tapped { side, packet }, Some(file)) => file.packet(at, side, &packet),
            (Step::Copied { side, packet, follows_gap }, Some(file)) => {
                if file.has_jumped(at, side, &packet) {
                    self.services.counts.clock_jumps.add(1);
                }
                let missed = if follows_gap { file.missed_before(at, side) } else { None };
                missed.or(file.packet(at, side, &packet))
            }
            (Step::Played { to, codec, payload }, Some(file)) => {
                return file.played(at, to, codec, &payload);
            }
            (Step::Finish, Some(file)) => {
                file.ended = Some(at);
                return self.ending.push(id);
            }
        };
        self.report(id, fault);
    }

    /// Reports a file that is not even begun, because the disk is far behind.
    fn refuse(&self, session: SessionId, shard: usize, name: Arc<str>) {
        let fault = RecordingFault::TooSlow;
        self.services.counts.recording_failed(fault);
        let at_ms = Clock::now().unix_ms;
        let (from_ms, to_ms, gaps) = (at_ms, at_ms, Vec::new());
        let file = Box::new(RecordedFile { name, from_ms, to_ms, gaps, digest: Err(fault) });
        (self.notify)(session, shard, Event::RecordingLost { session, fault });
        (self.notify)(session, shard, Event::Recorded { session, file });
    }

    fn write(&mut self, now: Instant, id: FileId) {
        let Some(file) = self.files.get_mut(&id).filter(|file| file.ended.is_none()) else {
            return;
        };
        let fault = file.write(now);
        self.writes.push_back((now + WRITE_EVERY, id));
        self.report(id, fault);
    }

    /// Reports a fault of a file. If other files would have it too, new recordings are refused.
    fn report(&self, id: FileId, fault: Option<RecordingFault>) {
        let Some(fault) = fault else { return };
        let Some(file) = self.files.get(&id) else { return };
        match fault {
            RecordingFault::DiskFull | RecordingFault::TooSlow => self.services.fail(fault),
            // The name of this one file may be the cause.
            RecordingFault::Unwritable if self.services.fault().is_none() => probe(&self.services),
            RecordingFault::Unwritable | RecordingFault::Codec | RecordingFault::Takeover => {}
        }
        let session = file.session;
        (self.notify)(session, file.shard, Event::RecordingLost { session, fault });
    }
}
