//! Encodes the rows that nodes share about users (`proto/proto/user.proto`), and decodes them.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use sbc_contract::net::{ConnId, Flow};
use sbc_contract::presence::{
    CallPhase, Document, Envelope, HeldDocument, HeldWatcher, Mwi, Package, Row, StoredMessage,
    Tuple, UserCall, Value, WatcherRoute,
};
use sbc_contract::registrar::PasswordId;
use sbc_contract::user_id::UserId;
use sbc_proto::record::v1 as wire;

use crate::binding::{Names, aor_key};
use crate::item_kinds::{MESSAGES, PUBLICATIONS, WATCHERS};
use crate::replicated_call::{
    RecordError, address_in, address_out, dialog_in, dialog_out, transport_in, transport_out,
};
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
            out.calls = Some(wire::UserCalls { calls: calls.iter().map(call_out).collect() });
            WATCHERS.name(&format!("c/{:?}/{node}", aor_key(&row.aor)))
        }
        Value::Publication { id, held } => {
            is_over = held.is_none();
            let document = held.as_deref().map(document_out);
            out.publication = Some(wire::Publication { id: id.to_string(), document });
            PUBLICATIONS.name(&format!("d/{id}"))
        }
        Value::Mwi(Mwi { new, old }) => {
            out.waiting = Some(wire::MailWaiting { new: *new, old: *old });
            MESSAGES.name(&format!("w/{:?}", aor_key(&row.aor)))
        }
        Value::Message { id, held } => {
            is_over = held.is_none();
            let message = held.as_deref().map_or_else(wire::KeptMessage::default, message_out);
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
    } else if let Some(calls) = row.calls {
        Value::Calls(calls.calls.into_iter().map(call_in).collect::<Result<_, _>>()?)
    } else if let Some(publication) = row.publication {
        let held = publication.document.map(|d| Box::new(document_in(d, row.until_ms)));
        Value::Publication { id: publication.id.into(), held }
    } else if let Some(wire::MailWaiting { new, old }) = row.waiting {
        Value::Mwi(Mwi { new, old })
    } else if let Some(message) = row.message {
        Value::Message { id: message.id, held: message_in(message, row.until_ms) }
    } else {
        return Err(RecordError::Missing("value"));
    };
    let row_out = Row { aor: row.aor.into(), value, ttl: None };
    Ok(Decoded { row: row_out, node: row.node, boot: row.boot })
}

fn watcher_out(held: &HeldWatcher, names: &Names) -> wire::WatcherState {
    let Flow { interface, transport, .. } = held.way.flow;
    let dialog = wire::Leg {
        interface: names.name(interface),
        user: held.subscriber.as_ref().map(UserId::to_string).unwrap_or_default(),
        transport: transport_out(transport).into(),
        ..dialog_out(&held.dialog)
    };
    wire::WatcherState {
        package: match held.package {
            Package::Dialog => wire::Package::Dialog,
            Package::Presence => wire::Package::Presence,
            Package::Summary => wire::Package::Summary,
            Package::FeatureKeys => wire::Package::FeatureKeys,
            Package::Reg => wire::Package::Reg,
            Package::WatcherInfo => wire::Package::WatcherInfo,
            Package::CallInfo => wire::Package::CallInfo,
            Package::LineSeize => wire::Package::LineSeize,
        }
        .into(),
        event: held.event.to_string(),
        dialog: Some(dialog),
        local: address_out(Some(held.way.flow.local)),
        remote: address_out(Some(held.way.flow.remote)),
        conn: held.way.flow.conn.map(|conn| conn.0),
        natted: held.way.natted,
        version: held.version,
        lifetime_s: held.lifetime_s,
        password_id: held.password.map(PasswordId::to_stored),
        seized_index: held.seized_index.into(),
    }
}

fn watcher_in(
    state: wire::WatcherState,
    until_ms: u64,
    names: &Names,
) -> Result<HeldWatcher, RecordError> {
    let address = |bytes: &[u8], what| address_in(bytes, what)?.ok_or(RecordError::Missing(what));
    let d = state.dialog.ok_or(RecordError::Missing("dialog"))?;
    let package = match wire::Package::try_from(state.package) {
        Ok(wire::Package::Dialog) => Package::Dialog,
        Ok(wire::Package::Presence) => Package::Presence,
        Ok(wire::Package::Summary) => Package::Summary,
        Ok(wire::Package::FeatureKeys) => Package::FeatureKeys,
        Ok(wire::Package::Reg) => Package::Reg,
        Ok(wire::Package::WatcherInfo) => Package::WatcherInfo,
        Ok(wire::Package::CallInfo) => Package::CallInfo,
        Ok(wire::Package::LineSeize) => Package::LineSeize,
        Err(_) => return Err(RecordError::Bad("package")),
    };
    let flow = Flow {
        interface: names.id(&d.interface).ok_or(RecordError::Bad("interface"))?,
        transport: transport_in(d.transport)?,
        local: address(&state.local, "local address")?,
        remote: address(&state.remote, "remote address")?,
        conn: state.conn.map(ConnId),
    };
    Ok(HeldWatcher {
        package,
        event: state.event.into(),
        dialog: dialog_in(&d),
        subscriber: Some(d.user).filter(|user| !user.is_empty()).map(UserId::new),
        password: PasswordId::from_stored(state.password_id),
        way: WatcherRoute { flow, natted: state.natted },
        version: state.version,
        lifetime_s: state.lifetime_s,
        seized_index: state.seized_index.try_into().map_err(|_| RecordError::Bad("index"))?,
        until_ms,
    })
}

fn call_out(call: &UserCall) -> wire::UserCall {
    wire::UserCall {
        id: call.id.to_string(),
        phase: match call.phase {
            CallPhase::Trying => wire::CallPhase::Trying,
            CallPhase::Early => wire::CallPhase::Early,
            CallPhase::Confirmed => wire::CallPhase::Confirmed,
        }
        .into(),
        initiator: call.initiator,
        call_id: call.call_id.to_string(),
        local_tag: call.local_tag.to_string(),
        remote_tag: call.remote_tag.to_string(),
        party_name: call.party_name.to_string(),
        party: call.party.to_string(),
    }
}

fn call_in(call: wire::UserCall) -> Result<UserCall, RecordError> {
    Ok(UserCall {
        id: call.id.into(),
        phase: match wire::CallPhase::try_from(call.phase) {
            Ok(wire::CallPhase::Trying) => CallPhase::Trying,
            Ok(wire::CallPhase::Early) => CallPhase::Early,
            Ok(wire::CallPhase::Confirmed) => CallPhase::Confirmed,
            Err(_) => return Err(RecordError::Bad("phase")),
        },
        initiator: call.initiator,
        call_id: call.call_id.into(),
        local_tag: call.local_tag.into(),
        remote_tag: call.remote_tag.into(),
        party_name: call.party_name.into(),
        party: call.party.into(),
    })
}

fn document_out(held: &HeldDocument) -> wire::PresenceDocument {
    let tuple = |tuple: &Tuple| wire::PresenceTuple {
        id: tuple.id.to_string(),
        open: tuple.open,
        contact: tuple.contact.to_string(),
        note: tuple.note.to_string(),
    };
    wire::PresenceDocument {
        revision: held.revision,
        published_ms: held.published_ms,
        tuples: held.document.tuples.iter().map(tuple).collect(),
        activities: held.document.activities.iter().map(|a| a.to_string()).collect(),
        note: held.document.note.to_string(),
        password_id: held.password.map(PasswordId::to_stored),
    }
}

fn document_in(document: wire::PresenceDocument, until_ms: u64) -> HeldDocument {
    let tuple = |tuple: wire::PresenceTuple| Tuple {
        id: tuple.id.into(),
        open: tuple.open,
        contact: tuple.contact.into(),
        note: tuple.note.into(),
    };
    HeldDocument {
        revision: document.revision,
        document: Document {
            tuples: document.tuples.into_iter().map(tuple).collect(),
            activities: document.activities.into_iter().map(Into::into).collect(),
            note: document.note.into(),
        },
        password: PasswordId::from_stored(document.password_id),
        published_ms: document.published_ms,
        until_ms,
    }
}

fn message_out(kept: &StoredMessage) -> wire::KeptMessage {
    wire::KeptMessage {
        id: 0,
        from: kept.envelope.from.to_string(),
        called: kept.envelope.called.to_string(),
        headers: kept.envelope.headers.to_string(),
        awaited: kept.awaited.clone(),
        seen: kept.is_seen,
        content_type: kept.content_type.to_string(),
        body: kept.body.clone(),
        sent_ms: kept.sent_ms,
    }
}

fn message_in(message: wire::KeptMessage, until_ms: u64) -> Option<Box<StoredMessage>> {
    let sent_ms = message.sent_ms;
    let kept = StoredMessage {
        envelope: Envelope {
            from: message.from.into(),
            called: message.called.into(),
            headers: message.headers.into(),
        },
        awaited: message.awaited,
        is_seen: message.seen,
        content_type: message.content_type.into(),
        body: message.body,
        sent_ms,
        until_ms,
    };
    (sent_ms > 0).then(|| Box::new(kept))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sbc_contract::dialog::Dialog;
    use sbc_contract::net::{InterfaceId, Transport};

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
            way: WatcherRoute {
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
