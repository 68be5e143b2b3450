//! CDRs in the replicated state: the items that hold them until they are on two disks, and how they are read.
//! `items.rs` writes them.
//!
//! | item | value |
//! |---|---|
//! | `cdr/held/CALL/HOLDER`, before format 8 | [`FINAL`] or [`TENTATIVE`], then the CDR |
//! | `cdr/bundle/HOLDER/NUMBER` | many CDRs, as `bundle.rs` describes |
//!
//! A holder may have a call in several items, as after a restart. The last bundle counts.

use std::sync::Arc;

use bytes::Bytes;
use sbc_cluster::Tables;
use sbc_contract::call_id::CallId;

use super::bundle::{self, Bundle, Head};

const SINGLES: &str = sbc_table::item_kinds::HELD_CDRS.prefix;
const BUNDLES: &str = sbc_table::item_kinds::CDR_BUNDLES.prefix;
const FINAL: u8 = b'!';
const TENTATIVE: u8 = b'?';

/// The CDR of a call that a node has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldCdr {
    pub call: CallId,
    /// The hash of the node's name, which stays when the node joins again with an empty disk.
    pub holder: u64,
    is_final: bool,
    line: Line,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Line {
    Plain(Bytes),
    Bundled(Arc<Bundle>, Head),
}

impl HeldCdr {
    pub(super) fn new(call: CallId, holder: u64, is_final: bool, line: Bytes) -> HeldCdr {
        HeldCdr { call, holder, is_final, line: Line::Plain(line) }
    }

    /// The held CDRs of all nodes, in the order of their calls.
    pub fn all(tables: &Tables) -> Vec<HeldCdr> {
        let singles = tables.items(SINGLES.as_bytes());
        let mut all: Vec<HeldCdr> =
            singles.filter_map(|(name, item)| HeldCdr::of_single_item(name, &item.value)).collect();
        for (name, item) in tables.items(BUNDLES.as_bytes()) {
            let Some(holder) = holder_of_bundle(name) else { continue };
            let bundle = Arc::new(Bundle::new(&item.value));
            all.extend(bundle.heads().map(|head| HeldCdr::bundled(holder, &bundle, head)));
        }
        // The sort is stable, and the first of equal ones stays.
        all.reverse();
        all.sort_by_key(|cdr| (cdr.call, cdr.holder));
        all.dedup_by_key(|cdr| (cdr.call, cdr.holder));
        all
    }

    pub(super) fn find(tables: &Tables, call: CallId, holder: u64) -> Option<HeldCdr> {
        let prefix = bundles_of(holder);
        let in_bundles = tables.items(prefix.as_bytes()).filter_map(|(_, item)| {
            bundle::heads(&item.value).find(|head| head.call == call).map(|head| (item, head))
        });
        if let Some((item, head)) = in_bundles.last() {
            return Some(HeldCdr::bundled(holder, &Arc::new(Bundle::new(&item.value)), head));
        }
        let item = tables.item(single_name(call, holder).as_bytes())?;
        Some(HeldCdr::single(call, holder, &item.value))
    }

    fn bundled(holder: u64, bundle: &Arc<Bundle>, head: Head) -> HeldCdr {
        let line = Line::Bundled(Arc::clone(bundle), head);
        HeldCdr { call: head.call, holder, is_final: head.is_final, line }
    }

    fn single(call: CallId, holder: u64, value: &Arc<[u8]>) -> HeldCdr {
        let line = Bytes::from_owner(Arc::clone(value)).slice(value.len().min(1)..);
        HeldCdr::new(call, holder, value.first() == Some(&FINAL), line)
    }

    fn of_single_item(name: &[u8], value: &Arc<[u8]>) -> Option<HeldCdr> {
        let (call, holder) = str::from_utf8(name).ok()?.strip_prefix(SINGLES)?.split_once('/')?;
        Some(HeldCdr::single(call.parse().ok()?, u64::from_str_radix(holder, 16).ok()?, value))
    }

    /// See `End::is_final` in `ledger.rs`.
    pub fn is_final(&self) -> bool {
        self.is_final
    }

    /// The CDR with its line end; empty if its node writes no CDRs.
    pub fn line(&self) -> &[u8] {
        match &self.line {
            Line::Plain(line) => line,
            Line::Bundled(bundle, head) => bundle.line(head),
        }
    }

    /// The value of an item that has only this CDR.
    pub(super) fn single_value(&self) -> Bytes {
        let kind = if self.is_final { FINAL } else { TENTATIVE };
        [&[kind], self.line()].concat().into()
    }
}

pub(super) fn single_name(call: CallId, holder: u64) -> String {
    format!("{SINGLES}{call}/{holder:016x}")
}

/// The names of a holder's bundles begin with this.
pub(super) fn bundles_of(holder: u64) -> String {
    format!("{BUNDLES}{holder:016x}/")
}

fn holder_of_bundle(name: &[u8]) -> Option<u64> {
    let (holder, _) = str::from_utf8(name).ok()?.strip_prefix(BUNDLES)?.split_once('/')?;
    u64::from_str_radix(holder, 16).ok()
}
