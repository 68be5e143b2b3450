//! The file of a recording. The relay writes it for as long as the taps of a stream name it.

use std::sync::Arc;

use media_types::RecordingFile;

use super::parts::{RETRY, Scope};
use crate::call::{FileState, Recording};
use crate::call_id::CallId;
use crate::contract::{RecordedFile, RecordingFailure, RecordingFault, RecordingTarget};
use crate::env::Cx;
use crate::zone::utc;

impl Recording {
    /// Begins or ends the file. `stream` is the one to record, if there is any now.
    pub(super) fn update_file(&mut self, cx: &mut Cx<'_>, scope: Scope, stream: Option<usize>) {
        match self.file {
            FileState::Writing { stream: written, until, .. }
                if Some(written) == stream && cx.now < until =>
            {
                return;
            }
            FileState::Failed { retry_at } if stream.is_some() && cx.now < retry_at => return,
            FileState::Writing { .. } | FileState::Failed { .. } | FileState::Idle => {}
        }
        self.end_file(cx);
        let Some(stream) = stream else { return };
        if let Err(failure) = can_write(cx) {
            self.file = FileState::Failed { retry_at: cx.now + RETRY };
            return self.fail_part(cx, scope, RecordingTarget::Nowhere, failure.into());
        }
        self.files = self.files.saturating_add(1);
        let name = file_name(cx.unix_ms(), scope.call.id, self.files);
        self.begin_part(cx, RecordingTarget::File(name.clone()));
        let until = cx.now + RecordingFile::DURATION_MAX;
        self.file = FileState::Writing { name, stream, until, is_lost: false };
        cx.env.stats.recording.files += 1;
    }

    pub(super) fn end_file(&mut self, cx: &Cx<'_>) {
        if let FileState::Writing { name, .. } = std::mem::replace(&mut self.file, FileState::Idle)
        {
            self.end_part(cx, &RecordingTarget::File(name));
        }
    }

    /// Audio does not reach the file. The relay keeps trying, and lists the gap when it finishes the file.
    pub(super) fn file_lost(&mut self, cx: &mut Cx<'_>, scope: Scope, fault: RecordingFault) {
        let FileState::Writing { name, is_lost, .. } = &mut self.file else { return };
        *is_lost = true;
        let target = RecordingTarget::File(name.clone());
        self.report(cx, scope, target, RecordingFailure::from(fault).into());
    }

    /// The relay has finished a file while the call goes on.
    pub(super) fn file_finished(&mut self, cx: &Cx<'_>, file: &RecordedFile) {
        self.is_changed |= self.parts.iter_mut().any(|part| part.finish(file));
        if !matches!(&self.file, FileState::Writing { name, .. } if *name == file.name) {
            return;
        }
        // The relay closed the current file without being asked to, so the recording needs another
        // file.
        self.file = match file.digest {
            Ok(_) => FileState::Idle,
            Err(fault) => {
                self.last_failure = Some(fault.into());
                FileState::Failed { retry_at: cx.now + RETRY }
            }
        };
    }
}

/// Whether the relay can begin a file now.
pub(super) fn can_write(cx: &Cx<'_>) -> Result<(), RecordingFailure> {
    if !cx.env.config.calls.recording.files {
        return Err(RecordingFailure::NoDestination);
    }
    if cx.anchor.can_record() { Ok(()) } else { Err(RecordingFailure::Unwritable) }
}

/// `2026/12/25/183001-0123456789abcdef-1.wav`: the time in UTC, the call, and the number of its file.
/// No text of a peer or an application is part of it.
fn file_name(unix_ms: u64, call: CallId, number: u32) -> Arc<str> {
    let [year, month, day, hour, minute, second] = utc(unix_ms);
    format!("{year}/{month:02}/{day:02}/{hour:02}{minute:02}{second:02}-{call}-{number}.wav").into()
}
