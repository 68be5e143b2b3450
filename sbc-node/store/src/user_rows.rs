//! Encodes the rows that nodes share about users (`proto/proto/user.proto`), and decodes them.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use sbc_contract::net::Flow;
use sbc_contract::presence::{
    CallPhase, Document, Envelope, HeldDocument, HeldWatcher, Mwi, Package, Row, StoredMessage,
    Tuple, UserCall, Value, WatcherRoute,
};
use sbc_proto::record::v1 as wire;

use crate::binding::{Names, aor_key};
use crate::item_kinds::{MESSAGES, PUBLICATIONS, WATCHERS};
use crate::replicated_call::{RecordError, Stored, fields, variants};
use crate::row_clock::RowClock;

/// Version of the rows that this release writes, and the highest that it reads.
const VERSION: u32 = 1;
/// The lifetime of a row that marks the end of a state. A node that was cut off for longer learns
/// of the end from the expiry of the former row.
const OVER: Duration = Duration::from_secs(3_600);

/// A row as the table of items has it.
#[derive(Debug, PartialEq, Eq)]
pub struct Encoded {
    pub key: Vec<u8>,
    pub ttl: Option<Duration>,
    pub value: Bytes,
}

/// A decoded row and the run of the node that wrote it.
#[derive(Debug, PartialEq, Eq)]
pub struct Decoded {
    pub row: Row,
    pub node: u64,
    pub boot: u64,
}

/// Encodes a row that this run of this node writes.
pub fn encode(row: &Row, (node, boot): (u64, u64), names: &Names, clock: RowClock) -> Encoded {
    let mut is_over = false;
    let mut out = wire::UserRow::default();
    let key = match &row.value {
        Value::Watcher { tag, held } => {
            is_over = held.is_none();
            let state = held.as_deref().map(|held| watcher_out(held, names));
            out.watcher = Some(wire::Watcher { tag: tag.to_string(), state });
            WATCHERS.name(&format!("s/{tag}"))
        }
        Value::Calls(calls) => {
            is_over = calls.is_empty();
            out.calls = Some(wire::UserCalls { calls: calls.to_wire() });
            WATCHERS.name(&format!("c/{:?}/{node}", aor_key(&row.aor)))
        }
        Value::Publication { id, held } => {
            is_over = held.is_none();
            let document = held.to_wire();
            out.publication = Some(wire::Publication { id: id.to_string(), document });
            PUBLICATIONS.name(&format!("d/{id}"))
        }
        Value::Mwi(Mwi { new, old }) => {
            out.waiting = Some(wire::MailWaiting { new: *new, old: *old });
            MESSAGES.name(&format!("w/{:?}", aor_key(&row.aor)))
        }
        Value::Message { id, held } => {
            is_over = held.is_none();
            let message = held.as_deref().map_or_else(wire::KeptMessage::default, Stored::to_wire);
            out.message = Some(wire::KeptMessage { id: *id, ..message });
            MESSAGES.name(&format!("m/{:?}/{id:016x}", aor_key(&row.aor)))
        }
    };
    let ttl = if is_over { Some(OVER) } else { row.ttl };
    let value = wire::UserRow {
        version: VERSION,
        aor: row.aor.to_string(),
        node,
        boot,
        until_ms: until_ms(&row.value),
        clock_offset_ms: clock.offset_ms,
        ..out
    };
    Encoded { key: key.into_bytes(), ttl, value: value.encode_to_vec().into() }
}

/// The expiry of a value, in Unix milliseconds; 0 if it has none.
fn until_ms(value: &Value) -> u64 {
    let until_ms = match value {
        Value::Watcher { held, .. } => held.as_ref().map(|held| held.until_ms),
        Value::Publication { held, .. } => held.as_ref().map(|held| held.until_ms),
        Value::Message { held, .. } => held.as_ref().map(|held| held.until_ms),
        Value::Calls(_) | Value::Mwi(_) => None,
    };
    until_ms.unwrap_or(0)
}

/// Decodes what [`encode`] wrote. The connection of a watcher is still that of the node that wrote
/// it.
///
/// # Errors
/// The reason why the row cannot be used here.
pub fn decode(value: &[u8], names: &Names, clock: RowClock) -> Result<Decoded, RecordError> {
    let mut row =
        wire::UserRow::decode(value).map_err(|e| RecordError::Malformed(e.to_string()))?;
    if row.version == 0 || row.version > VERSION {
        return Err(RecordError::Version(row.version));
    }
    row.until_ms = clock.read(row.until_ms, row.clock_offset_ms);
    if let Some(document) = row.publication.as_mut().and_then(|it| it.document.as_mut()) {
        document.published_ms = clock.read(document.published_ms, row.clock_offset_ms);
    }
    let value = if let Some(watcher) = row.watcher {
        let held = watcher.state.map(|state| watcher_in(state, row.until_ms, names)).transpose()?;
        Value::Watcher { tag: watcher.tag.into(), held: held.map(Box::new) }
    } else if let Some(mut calls) = row.calls {
        Value::Calls(Stored::take_from(&mut calls.calls, "calls")?)
    } else if let Some(mut publication) = row.publication {
        let held: Option<HeldDocument> = Stored::take_from(&mut publication.document, "document")?;
        let held = held.map(|held| Box::new(HeldDocument { until_ms: row.until_ms, ..held }));
        Value::Publication { id: publication.id.into(), held }
    } else if let Some(wire::MailWaiting { new, old }) = row.waiting {
        Value::Mwi(Mwi { new, old })
    } else if let Some(mut message) = row.message {
        let held =
            StoredMessage { until_ms: row.until_ms, ..Stored::take_from(&mut message, "message")? };
        // The row that marks the end of a message has only its id.
        Value::Message { id: message.id, held: (message.sent_ms > 0).then(|| Box::new(held)) }
    } else {
        return Err(RecordError::Missing("value"));
    };
    let row_out = Row { aor: row.aor.into(), value, ttl: None };
    Ok(Decoded { row: row_out, node: row.node, boot: row.boot })
}

/// A watcher has no table of fields, because its interface is stored by a name from `names`.
fn watcher_out(held: &HeldWatcher, names: &Names) -> wire::WatcherState {
    let Flow { interface, transport, local, remote, conn } = held.route.flow;
    let dialog = wire::Leg {
        interface: names.name(interface),
        user: held.subscriber.to_wire(),
        transport: transport.to_wire(),
        ..held.dialog.to_wire()
    };
    wire::WatcherState {
        package: held.package.to_wire(),
        event: held.event.to_wire(),
        dialog: Some(dialog),
        local: local.to_wire(),
        remote: remote.to_wire(),
        conn: conn.to_wire(),
        natted: held.route.natted,
        version: held.version,
        lifetime_s: held.lifetime_s,
        password_id: held.password.to_wire(),
        seized_index: held.seized_index.into(),
    }
}

fn watcher_in(
    mut state: wire::WatcherState,
    until_ms: u64,
    names: &Names,
) -> Result<HeldWatcher, RecordError> {
    let mut leg = state.dialog.ok_or(RecordError::Missing("dialog"))?;
    let package = Stored::take_from(&mut state.package, "package")?;
    let flow = Flow {
        interface: names.id(&leg.interface).ok_or(RecordError::Bad("interface"))?,
        transport: Stored::take_from(&mut leg.transport, "transport")?,
        local: Stored::take_from(&mut state.local, "local address")?,
        remote: Stored::take_from(&mut state.remote, "remote address")?,
        conn: Stored::take_from(&mut state.conn, "connection")?,
    };
    Ok(HeldWatcher {
        package,
        event: state.event.into(),
        dialog: Stored::take_from(&mut leg, "dialog")?,
        subscriber: Stored::take_from(&mut leg.user, "subscriber")?,
        password: Stored::take_from(&mut state.password_id, "password")?,
        route: WatcherRoute { flow, natted: state.natted },
        version: state.version,
        lifetime_s: state.lifetime_s,
        seized_index: Stored::take_from(&mut state.seized_index, "index")?,
        until_ms,
    })
}

variants!(Package <=> wire::Package {
    Dialog, Presence, Summary, FeatureKeys, Reg, WatcherInfo, CallInfo, LineSeize,
});

fields! {
    UserCall <=> wire::UserCall {
        id,
        phase,
        initiator,
        call_id,
        local_tag,
        remote_tag,
        party_name,
        party,
    }
}

variants!(CallPhase <=> wire::CallPhase { Trying, Early, Confirmed });

fields! {
    HeldDocument <=> wire::PresenceDocument { revision, published_ms, password as password_id }
    write(held) { ..held.document.to_wire() }
    read(stored) {
        document: Document::take_from(stored, "document")?,
        // `decode` sets it from the row.
        until_ms: 0,
    }
}

fields! {
    Document <=> wire::PresenceDocument { tuples, activities, note }
    write(_) { ..Default::default() }
}

fields! { Tuple <=> wire::PresenceTuple { id, open, contact, note } }

fields! {
    StoredMessage <=> wire::KeptMessage { awaited, is_seen as seen, content_type, body, sent_ms }
    write(message) { ..message.envelope.to_wire() }
    read(stored) {
        envelope: Envelope::take_from(stored, "envelope")?,
        // `decode` sets it from the row.
        until_ms: 0,
    }
}

fields! {
    Envelope <=> wire::KeptMessage { from, called, headers }
    write(_) { ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sbc_contract::dialog::Dialog;
    use sbc_contract::net::{ConnId, InterfaceId, Transport};
    use sbc_contract::registrar::PasswordId;
    use sbc_contract::user_id::UserId;

    fn names() -> Names {
        let interface = |id, name| sbc_contract::fixtures::interface(id, name, Vec::new());
        let names = Names::default();
        names.set(&[interface(0, "core"), interface(1, "access")]);
        names
    }

    fn watcher() -> HeldWatcher {
        let text = |text: &str| text.into();
        HeldWatcher {
            package: Package::Presence,
            event: "presence;id=3".into(),
            seized_index: 2,
            subscriber: Some(UserId::new("carol@example.com")),
            password: PasswordId::from_stored(Some(7)),
            dialog: Dialog {
                call_id: text("call"),
                local_tag: text("ours"),
                remote_tag: text("theirs"),
                local: text("<sip:bob@example.com>"),
                remote: text("<sip:carol@example.com>"),
                local_seq: 7,
                remote_seq: Some(8),
                target: text("sip:carol@192.0.2.2"),
                routes: vec!["<sip:p;lr>".into()],
                secure: false,
            },
            route: WatcherRoute {
                flow: Flow {
                    interface: InterfaceId(1),
                    transport: Transport::Tcp,
                    local: "192.0.2.9:5060".parse().expect("address"),
                    remote: "[2001:db8::1]:40000".parse().expect("address"),
                    conn: Some(ConnId(5)),
                },
                natted: true,
            },
            version: 9,
            lifetime_s: 600,
            until_ms: 1_060_000,
        }
    }

    #[test]
    fn every_package_comes_back_and_an_unknown_one_is_not_misread() {
        let names = names();
        for &package in Package::ALL {
            let held = HeldWatcher { package, ..watcher() };
            assert_eq!(
                watcher_in(watcher_out(&held, &names), held.until_ms, &names).ok(),
                Some(held)
            );
        }
        let later = wire::WatcherState { package: 99, ..watcher_out(&watcher(), &names) };
        assert!(matches!(watcher_in(later, 0, &names), Err(RecordError::Bad("package"))));
    }

    #[test]
    fn rows_come_back_as_they_were() {
        let names = names();
        let call = UserCall {
            id: "1b".into(),
            phase: CallPhase::Early,
            initiator: true,
            call_id: "c".into(),
            local_tag: "l".into(),
            remote_tag: "r".into(),
            party_name: "Al".into(),
            party: "sip:al@x".into(),
        };
        let document = HeldDocument {
            revision: 2,
            document: Document {
                tuples: vec![Tuple { id: "t".into(), open: true, ..Tuple::default() }],
                activities: vec!["away".into()],
                note: "n".into(),
            },
            password: PasswordId::from_stored(Some(8)),
            published_ms: 5,
            until_ms: 1_060_000,
        };
        let kept = StoredMessage {
            envelope: Envelope {
                from: "<sip:al@x>".into(),
                called: "+4930".into(),
                headers: "Content-Encoding: deflate\r\n".into(),
            },
            awaited: vec![1, u64::MAX],
            is_seen: true,
            content_type: "text/plain".into(),
            body: "hi".into(),
            sent_ms: 6,
            until_ms: 7,
        };
        let ttl = Some(Duration::from_secs(60));
        let held = Some(Box::new(watcher()));
        for (key, value) in [
            ("watch/s/ours", Value::Watcher { tag: "ours".into(), held }),
            ("watch/s/ours", Value::Watcher { tag: "ours".into(), held: None }),
            ("watch/c/", Value::Calls(vec![call])),
            ("watch/c/", Value::Calls(Vec::new())),
            ("pub/d/p", Value::Publication { id: "p".into(), held: Some(Box::new(document)) }),
            ("pub/d/p", Value::Publication { id: "p".into(), held: None }),
            ("msg/w/", Value::Mwi(Mwi { new: 1, old: 2 })),
            ("msg/m/", Value::Message { id: 3, held: Some(Box::new(kept)) }),
            ("msg/m/", Value::Message { id: 3, held: None }),
        ] {
            let row = Row { aor: "bob@example.com".into(), value, ttl };
            let encoded = encode(&row, (4, 77), &names, RowClock::default());
            assert!(encoded.key.starts_with(key.as_bytes()), "{key}");
            assert!(encoded.key.len() <= 128 && encoded.ttl.is_some());
            let decoded = decode(&encoded.value, &names, RowClock::default()).expect("decodes");
            assert_eq!((decoded.node, decoded.boot), (4, 77));
            assert_eq!(decoded.row, Row { ttl: None, ..row });
        }
    }

    #[test]
    fn rows_that_this_node_cannot_read_are_named_errors() {
        let newer = wire::UserRow { version: 2, ..wire::UserRow::default() }.encode_to_vec();
        assert_eq!(decode(&newer, &names(), RowClock::default()), Err(RecordError::Version(2)));
        let value = Value::Watcher { tag: "t".into(), held: Some(Box::new(watcher())) };
        let row = Row { aor: "bob@example.com".into(), value, ttl: None };
        let encoded = encode(&row, (1, 1), &names(), RowClock::default());
        assert_eq!(
            decode(&encoded.value, &Names::default(), RowClock::default()),
            Err(RecordError::Bad("interface"))
        );
    }
}
