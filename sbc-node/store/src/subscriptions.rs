//! Writes subscriptions to the replicated table of items, and finds the subscription of a request.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use sbc_cluster::{Command, Handle};
use sbc_contract::ReplicatedSubscription;
use sbc_contract::registrar::PasswordId;
use sbc_contract::sip::{Limits, parse};
use sbc_proto::record::v1 as wire;

use crate::replicated_call::{RecordError, Stored, VERSION};
use crate::row_clock::RowClock;
use crate::stats::StoreStats;

/// The time that a write may take. One that is lost leaves the subscription unprotected until the
/// phone renews it.
const WITHIN: Duration = Duration::from_secs(5);

fn key(name: &str) -> Vec<u8> {
    sbc_table::item_kinds::SUBSCRIPTIONS.name(name).into_bytes()
}

/// Writes a new or changed subscription, and calls `unstored` if that fails.
pub(crate) fn put(
    handle: &Handle,
    stats: &Arc<StoreStats>,
    record: &ReplicatedSubscription,
    unstored: impl FnOnce() + Send + 'static,
) {
    let ttl = Duration::from_millis(record.until_ms.saturating_sub(handle.unix_ms()));
    let command =
        Command::put_item(&key(record.name()), Some(ttl), encode(record, RowClock::of(handle)));
    submit(handle, stats, command, unstored);
}

/// Deletes a subscription that has ended.
pub(crate) fn delete(handle: &Handle, stats: &Arc<StoreStats>, name: &str) {
    submit(handle, stats, Command::delete_item(&key(name)), || {});
}

fn submit(
    handle: &Handle,
    stats: &Arc<StoreStats>,
    command: Command,
    failed: impl FnOnce() + Send + 'static,
) {
    let stats = Arc::clone(stats);
    handle.submit(command, WITHIN, move |result| {
        let count = match result.is_ok_and(|committed| committed.outcome.is_applied()) {
            true => &stats.subscriptions,
            // The write also fails while a member runs a release without items.
            false => {
                failed();
                &stats.subscriptions_failed
            }
        };
        count.fetch_add(1, Ordering::Relaxed);
    });
}

/// The subscription that a request belongs to by its To tag.
pub(crate) fn find(handle: &Handle, message: &Bytes) -> Option<Box<ReplicatedSubscription>> {
    let message = parse(message.clone(), &Limits::default()).ok()?;
    let key = key(ReplicatedSubscription::name_of(message.to_tag()?)?);
    let value = handle.read(|tables| tables.item(&key).map(|item| Arc::clone(&item.value)))?;
    match decode(&value, RowClock::of(handle)) {
        Ok(record) => Some(Box::new(record)),
        Err(error) => {
            tracing::debug!(%error, "a subscription cannot be carried on here");
            None
        }
    }
}

fn encode(record: &ReplicatedSubscription, clock: RowClock) -> Bytes {
    let record = wire::Subscription {
        version: VERSION,
        shard_hash: record.shard_hash,
        a: record.a.to_wire(),
        b: record.b.to_wire(),
        password_id: record.password.map(PasswordId::to_stored),
        written_ms: record.written_ms,
        until_ms: record.until_ms,
        clock_offset_ms: clock.offset_ms,
    };
    record.encode_to_vec().into()
}

fn decode(value: &[u8], clock: RowClock) -> Result<ReplicatedSubscription, RecordError> {
    let record = wire::Subscription::decode(value);
    let mut record = record.map_err(|error| RecordError::Malformed(error.to_string()))?;
    if record.version != VERSION {
        return Err(RecordError::Version(record.version));
    }
    Ok(ReplicatedSubscription {
        shard_hash: record.shard_hash,
        a: Stored::take_from(&mut record.a, "subscriber")?,
        b: Stored::take_from(&mut record.b, "notifier")?,
        password: PasswordId::from_stored(record.password_id),
        written_ms: clock.read(record.written_ms, record.clock_offset_ms),
        until_ms: clock.read(record.until_ms, record.clock_offset_ms),
    })
}

#[cfg(test)]
mod tests {
    use sbc_contract::ReplicatedLeg;
    use sbc_contract::dialog::Dialog;
    use sbc_contract::net::Transport;

    use super::*;

    fn leg(local_tag: &str) -> ReplicatedLeg {
        ReplicatedLeg {
            trunk: "phones".into(),
            user: None,
            interface: "access".into(),
            contact: "<sip:203.0.113.10:5060>".into(),
            dialog: Dialog {
                call_id: "0a1b2c3d4e5f60718293a4b5c6d7e8f9@192.168.1.77".into(),
                local_tag: local_tag.into(),
                remote_tag: "0123456789abcdef".into(),
                local: "<sip:201@pbx.example.com>".into(),
                remote: "\"Alice Example\" <sip:202@pbx.example.com>".into(),
                local_seq: 7,
                remote_seq: Some(2),
                target: "sip:202@192.168.1.77:5060;line=a1b2c3d4".into(),
                routes: Vec::new(),
                secure: false,
            },
            transport: Transport::Udp,
            next_hop: Some(([198, 51, 100, 7], 40_000).into()),
            connection: false,
            group: 1,
            our_address: None,
            allow: 0,
            supported: 0,
            session_timer: None,
            sdp_session: 0,
            sdp_version: 0,
            sdp_local: None,
            sdp_remote: None,
            sdp_history: None,
            moving_seq: None,
            history: None,
            is_unproven: false,
            min_se: None,
        }
    }

    #[test]
    fn a_subscription_is_read_as_it_was_written_and_stays_small() {
        let record = ReplicatedSubscription {
            shard_hash: 0xdead_beef,
            a: leg("deadbeef012345678900"),
            b: leg("deadbeef012345678901"),
            password: PasswordId::from_stored(Some(7)),
            written_ms: 1_766_000_000_000,
            until_ms: 1_766_000_007_232,
        };
        let value = encode(&record, RowClock { offset_ms: Some(0) });
        let stepped = decode(&value, RowClock { offset_ms: Some(7_000) }).expect("decodes");
        assert_eq!(stepped.until_ms, record.until_ms + 7_000);
        assert_eq!(decode(&value, RowClock::default()), Ok(record));
        // 900,000 such rows fit into 1 GB, including the table's overhead.
        assert!(value.len() < 700, "{}", value.len());
        assert!(matches!(decode(b"\x08\x09", RowClock::default()), Err(RecordError::Version(9))));
    }
}
