//! The row of a call in the dialogs table, with the names by which any node finds it.

use sbc_cluster::{Command, Handle};
use sbc_contract::media::Side;
use sbc_contract::{ReplicatedCall, ReplicatedEnd};
use sbc_edge::cluster::keys::{call_of, dialog_key, lookup};

use crate::replicated_call::{self, RecordError};

/// The maximum number of Call-IDs and tags by which a call can be found.
const LOOKUPS_MAX: usize = 8;

pub(crate) fn put(handle: &Handle, call: &ReplicatedCall) -> (Command, usize) {
    let value = replicated_call::write(handle, call);
    let bytes = value.len();
    let tried = call.early.iter().flat_map(|early| &early.attempts).skip(1).map(|a| &a.leg);
    // A leg that is handed over is found in its new call.
    let own = [(Side::A, &call.a), (Side::B, &call.b)].into_iter();
    let own = own.filter(|(side, _)| !call.has_handed_over(*side)).map(|(_, leg)| leg);
    let legs: Vec<_> = own.chain(tried).collect();
    let attempts = call.early.iter().flat_map(|early| &early.attempts);
    let forks = attempts.flat_map(|attempt| &attempt.forks).map(|fork| &*fork.a_tag);
    let names = legs.iter().map(|leg| &*leg.dialog.call_id);
    let names = names.chain(legs.iter().map(|leg| &*leg.dialog.local_tag)).chain(forks);
    let recorders = call.recording.iter().flat_map(|recording| &recording.recorders);
    let names = names.chain(recorders.map(|recorder| &*recorder.leg.dialog.local_tag));
    let mut lookups: Vec<u64> = Vec::with_capacity(LOOKUPS_MAX);
    for name in names.filter(|name| !name.is_empty()) {
        let hash = lookup(name);
        if lookups.len() < LOOKUPS_MAX && !lookups.contains(&hash) {
            lookups.push(hash);
        }
    }
    (Command::put_dialog(dialog_key(call.id), call.group(), &lookups, value), bytes)
}

/// Reads the record of a call that this node is to continue.
///
/// A transfer writes the new call, and then the last record of the old one. If a node fails between
/// the two, the old call has ended all the same: the transferee's tag finds the new one.
pub(crate) fn read_to_adopt(handle: &Handle, row: &[u8]) -> Result<ReplicatedCall, RecordError> {
    let mut call = replicated_call::read(handle, row)?;
    let Some(transferor) = call.sides.iter().position(|side| side.transfer.is_some()) else {
        return Ok(call);
    };
    let transferee = 1 - transferor;
    let tag = lookup(&[&call.a, &call.b][transferee].dialog.local_tag);
    let found = handle.read(|tables| tables.find_dialog(tag).map(|(key, _)| call_of(key)));
    if call.end().is_none() && found.is_some_and(|found| found != call.id) {
        let at_ms = call.written_ms.unwrap_or(call.answered_ms);
        call.sides[transferee].end = Some(ReplicatedEnd::of_transfer(at_ms));
        // It has gone to the new call too.
        call.recording = None;
    }
    Ok(call)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use sbc_cluster::{Cluster, Config};
    use sbc_contract::ReplicatedTransfer;
    use sbc_contract::call_id::CallId;

    use super::*;

    #[tokio::test]
    async fn the_record_of_a_transferred_call_ends_the_call_before_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
        let mut old = replicated_call::tests::some_call();
        old.early = None;
        old.recording = None;
        old.sides = Default::default();
        old.a.dialog.local_tag = "transferee".into();
        let new = ReplicatedCall { id: CallId(!old.id.0), ..old.clone() };
        old.sides[1].transfer = Some(ReplicatedTransfer { seq: 1, is_silent: false });
        let mut events = handle.subscribe();
        while !handle.lease_valid() {
            // The first lease comes with an event, unless it came before the subscription.
            let _ = tokio::time::timeout(Duration::from_millis(50), events.next()).await;
        }
        let write = async |call: &ReplicatedCall| {
            let written = handle.propose_within(put(&handle, call).0, Duration::from_secs(60));
            written.await.expect("written");
        };
        let row = replicated_call::write(&handle, &old);

        write(&old).await;
        assert_eq!(read_to_adopt(&handle, &row).expect("readable").end(), None);
        write(&new).await;
        let last = read_to_adopt(&handle, &row).expect("readable");
        assert!(last.has_handed_over(Side::A));
        write(&last).await;
        let found = handle.read(|tables| Some(tables.find_dialog(lookup("transferee"))?.0));
        assert_eq!(found, Some(dialog_key(new.id)));
        handle.stop();
    }
}
