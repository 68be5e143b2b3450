//! The clients. They create, change and end dialogs on any node, and declare the addresses at
//! first.

use std::time::Duration;

use bytes::Bytes;

use super::world::{ENDS, Happening, World};
use crate::command::Command;
use crate::raft_node::{Input, RaftNode, ReplyId};
use crate::types::{DialogKey, NodeId};

/// The value of a dialog: its version, a part that stays, and one that stays for a while.
pub(super) fn value_of(key: DialogKey, version: u64) -> Bytes {
    let slow = key.rank(NodeId(version / 64));
    [&version.to_be_bytes()[..], &key.0, &slow.to_be_bytes(), &key.0].concat().into()
}

impl World {
    /// One write to a random node: a new dialog, or the change or end of one that the node owns.
    pub(super) fn client(&mut self) -> Result<(), String> {
        let pause = self.chance.range(5, 40);
        if self.now < ENDS - Duration::from_secs(8) {
            self.after_ms(pause, Happening::Client);
        }
        let ids = self.ids();
        let id = self.chance.pick(&ids);
        let now = self.now;
        let host = self.host(id);
        let Some(tables) = host.core.as_ref().map(RaftNode::tables) else {
            return Ok(());
        };
        if host.paused_until > now || host.is_witness {
            return Ok(());
        }
        if let Some((address, group)) = self.record.undeclared_address() {
            return self.propose(id, Command::put_address(address, group, None), None).map(drop);
        }
        if self.has_large_writes && self.chance.percent(5) {
            return self.write_large(id);
        }
        if self.chance.percent(5) {
            let name = [b"sub/", &[self.chance.below(20).to_le_bytes()[0]][..]].concat();
            let ttl = Duration::from_millis(self.chance.range(100, 5_000));
            let command = if self.chance.percent(30) {
                Command::delete_item(&name)
            } else {
                Command::put_item(&name, Some(ttl), Bytes::from_static(b"item"))
            };
            return self.propose(id, command, None).map(drop);
        }
        let (owned, ending): (Vec<DialogKey>, Vec<DialogKey>) = {
            let tables = tables.read();
            let keys = tables.dialogs_of(id).map(|(key, _)| *key);
            keys.partition(|key| self.record.lives(key))
        };
        let version = self.record.next_version();
        // A stale write: the node's edge has not yet learnt that another node owns the call.
        let wrote: Vec<DialogKey> = self.host(id).wrote.iter().copied().collect();
        if !wrote.is_empty() && self.chance.percent(3) {
            let key = self.chance.pick(&wrote);
            return self.write(id, key, version);
        }
        // The end of a call was not confirmed, so the node that carries it on ends it again.
        if !ending.is_empty() && self.chance.percent(10) {
            let key = self.chance.pick(&ending);
            let write = Some((key, version, true));
            return self.propose(id, Command::delete_dialog(key), write).map(drop);
        }
        let fresh = owned.is_empty() || (owned.len() < 60 && self.chance.percent(40));
        let key = if fresh {
            DialogKey((u128::from(version) << 64 | u128::from(id.0)).to_be_bytes())
        } else {
            self.chance.pick(&owned)
        };
        if !fresh && (owned.len() > 100 || self.chance.percent(10)) {
            let write = Some((key, version, true));
            return self.propose(id, Command::delete_dialog(key), write).map(drop);
        }
        self.write(id, key, version)
    }

    fn write(&mut self, id: NodeId, key: DialogKey, version: u64) -> Result<(), String> {
        self.host(id).wrote.insert(key);
        // A call keeps its group.
        let group = u32::from(key.0[7]) % 3;
        // Most writes keep the lookup too, and so become patches.
        let lookup = if version.is_multiple_of(4) { version } else { key.rank(NodeId(0)) };
        let command = Command::put_dialog(key, group, &[lookup], value_of(key, version));
        self.propose(id, command, Some((key, version, false))).map(drop)
    }

    /// Proposes a command on a node. `write` describes its effect on a dialog: the key, the
    /// version, and whether it is a delete.
    pub(super) fn propose(
        &mut self,
        id: NodeId,
        command: Command,
        write: Option<(DialogKey, u64, bool)>,
    ) -> Result<ReplyId, String> {
        let reply = ReplyId(self.next_reply);
        self.next_reply += 1;
        if let Some(write @ (key, _, delete)) = write {
            if delete {
                self.host(id).wrote.remove(&key);
            }
            self.record.proposed(self.now, reply, write);
        }
        let timeout = Duration::from_millis(500);
        self.give(id, Input::Propose { id: reply, command: command.0, timeout })?;
        Ok(reply)
    }
}
