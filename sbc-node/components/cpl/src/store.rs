//! This node's copy of the stored scripts, and the path of a write to the task in `follower.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use sbc_cluster::Handle;
use sbc_cpl_script::{Fault, ScriptTable};
use sbc_runtime::driver::Inbox;
use sbc_store::lasting_rows::LastingRows;
use sbc_store::users::{Owner, owner_in, owner_out};
use sbc_table::item_kinds::{CPL_OWNERS, CPL_SCRIPTS};
use sbc_table::{Kind, Row, RowUpdates, Table, Write};
use tokio::sync::oneshot;
use tonic::Status;

/// The bytes of all scripts, which every node holds in memory. A backup must have room for them.
const BYTES_MAX: usize = 32 << 20;

/// A script, under an address of its user.
pub(crate) struct ScriptRow(pub(crate) String);

impl Row for ScriptRow {
    const KIND: &'static Kind = &CPL_SCRIPTS;

    fn encode(&self) -> Bytes {
        self.0.clone().into()
    }

    fn decode(value: &[u8]) -> Option<ScriptRow> {
        String::from_utf8(value.to_vec()).ok().map(ScriptRow)
    }
}

/// The user whose script an address has, on a node without a cluster.
pub(crate) struct OwnerRow(pub(crate) Owner);

impl Row for OwnerRow {
    const KIND: &'static Kind = &CPL_OWNERS;

    /// The first byte keeps the row of an unknown owner from being empty.
    fn encode(&self) -> Bytes {
        [&[1][..], &owner_out(self.0)].concat().into()
    }

    fn decode(value: &[u8]) -> Option<OwnerRow> {
        owner_in(value.get(1..)?).map(OwnerRow)
    }
}

#[derive(Default)]
pub(crate) struct Rows {
    pub(crate) scripts: Table<ScriptRow>,
    pub(crate) owners: Table<OwnerRow>,
    pub(crate) bytes: usize,
    /// All rows have been read once.
    pub(crate) are_known: bool,
    /// The scripts that this node cannot compile, for example because it lacks a time zone.
    pub(crate) faults: BTreeMap<String, Fault>,
}

impl Rows {
    /// Returns the addresses whose script has changed.
    pub(crate) fn take(&mut self, updates: &RowUpdates) -> Vec<String> {
        self.are_known |= updates.are_all;
        self.owners.take(updates);
        let mut aors = Vec::new();
        for (aor, former) in self.scripts.take(updates) {
            self.bytes = self.bytes.saturating_sub(former.map_or(0, |ScriptRow(text)| text.len()));
            self.bytes += self.size_of(&aor);
            aors.push(aor);
        }
        aors
    }

    /// 0 if the address has no script.
    pub(crate) fn size_of(&self, aor: &str) -> usize {
        self.scripts.value(aor).map_or(0, Bytes::len)
    }

    fn check_room(&self, aor: &str, new_bytes: usize) -> Result<(), Status> {
        let growth = new_bytes.saturating_sub(self.size_of(aor));
        if growth == 0 || (self.scripts.has_room_for(aor) && self.bytes + growth <= BYTES_MAX) {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "the SBC stores {} scripts and {} MiB at most: remove some first",
            CPL_SCRIPTS.rows_max,
            BYTES_MAX >> 20
        )))
    }
}

pub(crate) struct Store {
    pub(crate) cluster: Option<Handle>,
    pub(crate) lasting: Arc<LastingRows>,
    pub(crate) rows: Mutex<Rows>,
    pub(crate) compiled: Arc<ScriptTable>,
    /// Each write with the channel that learns whether it is applied.
    pub(crate) writes: Inbox<(Write, oneshot::Sender<bool>)>,
    /// One write at a time, so that the check for room sees all earlier ones.
    turn: tokio::sync::Mutex<()>,
}

impl Store {
    pub(crate) fn new(cluster: Option<Handle>, lasting: Arc<LastingRows>) -> Store {
        Store {
            cluster,
            lasting,
            rows: Mutex::default(),
            compiled: Arc::default(),
            writes: Inbox::new(1),
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// Fails unless the copy has the present rows.
    pub(crate) fn check_current(&self) -> Result<(), Status> {
        if let Some(fault) = self.lasting.fault() {
            return Err(Status::unavailable(format!("the file of scripts: {fault}")));
        }
        if !self.rows.lock().are_known || !self.cluster.as_ref().is_none_or(Handle::lease_valid) {
            return Err(Status::unavailable("the node is starting, or has no majority"));
        }
        Ok(())
    }

    /// Stores or deletes a script. On success, the next call on this node sees the change.
    pub(crate) async fn write(&self, aor: &str, text: Option<String>) -> Result<(), Status> {
        let _turn = self.turn.lock().await;
        self.check_current()?;
        let write = match text {
            Some(text) => {
                self.rows.lock().check_room(aor, text.len())?;
                Write::put(aor, &ScriptRow(text), None)
            }
            None => Write::delete::<ScriptRow>(aor),
        };
        let (end, ended) = oneshot::channel();
        self.writes.push((write, end));
        match ended.await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => {
                Err(Status::unavailable("the change is not confirmed: repeat it"))
            }
        }
    }
}
