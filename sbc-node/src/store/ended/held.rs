//! CDRs in the replicated state: the items that hold them until they are on two disks.

use std::sync::Arc;

use bytes::Bytes;
use sbc_cluster::{Command, RowWrite, Tables};
use sbc_core::call_id::CallId;

/// An item is named `cdr/held/CALL/HOLDER`. Its value is [`FINAL`] or [`TENTATIVE`], then the CDR.
const PREFIX: &str = "cdr/held/";
const FINAL: u8 = b'!';
const TENTATIVE: u8 = b'?';

/// The CDR of a call that a node has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldCdr {
    pub call: CallId,
    /// The hash of the node's name, which stays when the node joins again with an empty disk.
    pub holder: u64,
    value: Arc<[u8]>,
}

impl HeldCdr {
    pub(super) fn new(call: CallId, holder: u64, is_final: bool, line: &[u8]) -> HeldCdr {
        let kind = if is_final { FINAL } else { TENTATIVE };
        HeldCdr { call, holder, value: [&[kind], line].concat().into() }
    }

    /// The held CDRs of all nodes, in the order of their calls.
    pub fn all(tables: &Tables) -> Vec<HeldCdr> {
        let items = tables.items(PREFIX.as_bytes());
        items.filter_map(|(name, item)| HeldCdr::of_item(name, &item.value)).collect()
    }

    fn of_item(name: &[u8], value: &Arc<[u8]>) -> Option<HeldCdr> {
        let (call, holder) = str::from_utf8(name).ok()?.strip_prefix(PREFIX)?.split_once('/')?;
        let holder = u64::from_str_radix(holder, 16).ok()?;
        Some(HeldCdr { call: call.parse().ok()?, holder, value: Arc::clone(value) })
    }

    /// See `End::is_final` in `ledger.rs`.
    pub fn is_final(&self) -> bool {
        self.value.first() == Some(&FINAL)
    }

    /// The CDR with its line end; empty if its node writes no CDRs.
    pub fn line(&self) -> &[u8] {
        self.value.get(1..).unwrap_or_default()
    }

    pub(super) fn put(&self) -> Command {
        let value = Bytes::copy_from_slice(&self.value);
        Command::put_item(name(self.call, self.holder).as_bytes(), None, value)
    }
}

/// The command that removes the held CDRs of these calls and holders. Several need format 6.
pub(super) fn delete(items: &[(CallId, u64)]) -> Command {
    if let [(call, holder)] = items {
        return Command::delete_item(name(*call, *holder).as_bytes());
    }
    let rows = items.iter().map(|(call, holder)| RowWrite::new(name(*call, *holder).into(), None));
    Command::write_rows(None, rows.collect())
}

fn name(call: CallId, holder: u64) -> String {
    format!("{PREFIX}{call}/{holder:016x}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_item_is_read_as_it_was_written(call: u64, holder: u64, is_final: bool, line: Vec<u8>) {
            let held = HeldCdr::new(CallId(call), holder, is_final, &line);
            let read = HeldCdr::of_item(name(held.call, holder).as_bytes(), &held.value).unwrap();
            prop_assert_eq!((read.is_final(), read.line()), (is_final, line.as_slice()));
            prop_assert_eq!(read, held);
        }
    }
}
