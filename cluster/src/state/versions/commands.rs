//! Applies the commands of versions. Each makes all its checks before it changes anything.

use std::sync::Arc;

use sbc_proto::cluster::v1 as pb;

use super::record::{Content, Manifest, Unconfirmed, VERSION_BYTES_MAX, Version};
use super::{KeptVersion, Versions};
use crate::state::{Effect, Tables, VERSIONS, Writer};
use crate::types::{CommandResult, Rejection};

type Result<T = CommandResult> = std::result::Result<T, Rejection>;

impl Tables {
    /// The versions of the configuration.
    pub fn versions(&self) -> &Versions {
        &self.rows.versions
    }

    /// Refuses a command of versions unless all members read it. One may have gone back to an earlier
    /// release since the entry was written.
    pub(in crate::state) fn check_members(&self, writer: Writer) -> Result<()> {
        if writer.version < VERSIONS || self.format() < VERSIONS {
            return Err(Rejection::Unknown);
        }
        Ok(())
    }

    pub(in crate::state) fn exec_put_content(
        &mut self,
        writer: Writer,
        op: &pb::PutContent,
    ) -> Result {
        self.check_members(writer)?;
        let content = op.content.as_ref().and_then(Content::from_pb).ok_or(Rejection::Malformed)?;
        if !content.has_part(op.part, &op.data) {
            return Err(Rejection::Malformed);
        }
        let now_ms = self.rows.clock_ms;
        let changed = self.rows.versions.parts.stage((content, op.part), &op.data, now_ms);
        Ok(CommandResult::Done { changed })
    }

    pub(in crate::state) fn exec_commit(
        &mut self,
        writer: Writer,
        op: pb::CommitConfiguration,
        effects: &mut Vec<Effect>,
    ) -> Result {
        self.check_members(writer)?;
        let versions = &self.rows.versions;
        if op.parent != versions.number() {
            return Err(Rejection::Conflict);
        }
        if op.rows_seen.is_some_and(|seen| seen != versions.row_writes) {
            return Err(Rejection::Conflict);
        }
        let record = pb::VersionRecord {
            number: op.parent + 1,
            time_ms: op.time_ms,
            author: op.author,
            message: op.message,
            manifest: op.manifest,
            takes_back: 0,
        };
        let version = Version::from_pb(record).ok_or(Rejection::Malformed)?;
        let unconfirmed =
            versions.waiting_after(&version, op.confirm_within_ms, self.rows.clock_ms)?;
        if version.manifest.packed_size() > VERSION_BYTES_MAX {
            return Err(Rejection::Full);
        }
        versions.check_contents(&version.manifest)?;
        self.check_rows(&op.rows)?;

        self.write_rows(&op.rows);
        let versions = &mut self.rows.versions;
        if !op.rows.is_empty() {
            versions.row_writes += 1;
        }
        if versions.in_force().is_some_and(|parent| parent.manifest == version.manifest) {
            return Ok(CommandResult::Done { changed: false });
        }
        versions.unconfirmed = unconfirmed;
        versions.push(version);
        versions.prune();
        effects.push(Effect::Versions);
        Ok(CommandResult::Done { changed: true })
    }

    pub(in crate::state) fn exec_confirm(
        &mut self,
        writer: Writer,
        op: &pb::ConfirmConfiguration,
        effects: &mut Vec<Effect>,
    ) -> Result {
        self.check_members(writer)?;
        let versions = &mut self.rows.versions;
        if versions.unconfirmed.take_if(|waiting| waiting.version == op.version).is_none() {
            return Err(Rejection::NotFound);
        }
        versions.prune();
        effects.push(Effect::Versions);
        Ok(CommandResult::Done { changed: true })
    }

    pub(in crate::state) fn exec_restore(
        &mut self,
        writer: Writer,
        op: pb::RestoreConfiguration,
        effects: &mut Vec<Effect>,
    ) -> Result {
        self.check_members(writer)?;
        let version = op.version.and_then(Version::from_pb).ok_or(Rejection::Malformed)?;
        let versions = &mut self.rows.versions;
        if op.parent != versions.number() {
            return Err(Rejection::Conflict);
        }
        if versions.unconfirmed.is_some() {
            return Err(Rejection::Unconfirmed);
        }
        versions.check_contents(&version.manifest)?;
        let oldest = versions.iter().next().map_or(0, |oldest| oldest.number);
        if version.number > op.parent {
            versions.kept = Arc::default();
            versions.push(version);
            effects.push(Effect::Versions);
        } else if version.number + 1 == oldest {
            Arc::make_mut(&mut versions.kept).push_front(KeptVersion::new(version));
        } else {
            return Err(Rejection::Conflict);
        }
        versions.prune();
        Ok(CommandResult::Done { changed: true })
    }

    /// Removes staged parts, and takes an unconfirmed change back, when their time is over.
    pub(in crate::state) fn expire_versions(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let versions = &mut self.rows.versions;
        versions.parts.expire(now_ms);
        if versions.unconfirmed().is_none_or(|waiting| waiting.confirm_by_ms > now_ms) {
            return;
        }
        if let Some(version) = versions.take_back() {
            versions.unconfirmed = None;
            versions.push(version);
            versions.prune();
            effects.push(Effect::Versions);
        }
    }
}

impl Versions {
    fn check_contents(&self, manifest: &Manifest) -> Result<()> {
        if !manifest.contents().all(|content| self.parts.has(content)) {
            return Err(Rejection::NotFound);
        }
        Ok(())
    }

    /// The change that waits for its confirmation once `next` is in force.
    fn waiting_after(
        &self,
        next: &Version,
        confirm_within_ms: u64,
        clock_ms: u64,
    ) -> Result<Option<Unconfirmed>> {
        let Some(parent) = self.in_force() else {
            // The first version has nothing to return to.
            return if confirm_within_ms == 0 { Ok(None) } else { Err(Rejection::Malformed) };
        };
        let operator = &next.manifest.operator;
        if *operator == parent.manifest.operator {
            return Ok(self.unconfirmed.clone());
        }
        match &self.unconfirmed {
            // The operator need not wait for the deadline to take the change back.
            Some(waiting) if waiting.fallback == *operator => Ok(None),
            Some(_) => Err(Rejection::Unconfirmed),
            None if confirm_within_ms == 0 => Ok(None),
            None => Ok(Some(Unconfirmed {
                version: next.number,
                confirm_by_ms: clock_ms.saturating_add(confirm_within_ms),
                deadline_ms: next.time_ms.saturating_add(confirm_within_ms),
                fallback: Arc::clone(&parent.manifest.operator),
            })),
        }
    }
}
