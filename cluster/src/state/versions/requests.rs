//! The constructors of the commands of format 6.

use bytes::Bytes;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use super::record::{Change, Content, Version};
use crate::command::{Command, ms};
use crate::state::RowWrite;

impl Command {
    /// Writes or deletes up to [`ROWS_MAX`](crate::ROWS_MAX) items: all or none. With `version`, it is
    /// rejected as `Conflict` unless that version of the configuration is in force.
    pub fn write_rows(version: Option<u64>, rows: Vec<RowWrite>) -> Self {
        let rows = rows.into_iter().map(RowWrite::into_pb).collect();
        Command::new(Op::WriteRows(pb::WriteRows { rows, version }))
    }

    /// Stages one part of a content for an hour. Like all commands of versions, it is rejected as
    /// `Unknown` while a member reads only formats before [`VERSIONS`](crate::VERSIONS).
    pub fn put_content(content: &Content, part: u32, data: Bytes) -> Self {
        Command::new(Op::PutContent(pb::PutContent { content: Some(content.to_pb()), part, data }))
    }

    /// Puts the version after `change.parent` in force; `time_ms` is the Unix time that it shows. The
    /// result is `changed: false` if the manifest is in force already. Rejected as `Conflict` if the
    /// parent is not in force, as `NotFound` if a content is missing, and as `Unconfirmed`.
    pub fn commit_configuration(change: Change, time_ms: u64) -> Self {
        Command::new(Op::CommitConfiguration(Box::new(pb::CommitConfiguration {
            parent: change.parent,
            manifest: Some(change.manifest.to_pb()),
            time_ms,
            author: change.author,
            message: change.message,
            confirm_within_ms: change.confirm_within.map_or(0, |within| ms(within).max(1)),
            rows: change.rows.into_iter().map(RowWrite::into_pb).collect(),
            rows_seen: change.rows_seen,
        })))
    }

    /// Keeps a version that waits for its confirmation. Rejected as `NotFound` if it does not wait.
    pub fn confirm_configuration(version: u64) -> Self {
        Command::new(Op::ConfirmConfiguration(pb::ConfirmConfiguration { version }))
    }

    /// Writes a version of a backup while `parent` is in force. A number above `parent` replaces all
    /// versions, and the number below the oldest extends the history.
    pub fn restore_configuration(parent: u64, version: &Version) -> Self {
        let version = Some(version.to_pb());
        Command::new(Op::RestoreConfiguration(Box::new(pb::RestoreConfiguration {
            parent,
            version,
        })))
    }
}
