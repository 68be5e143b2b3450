//! Encodes users' contacts for the replicated bindings table, and decodes them.

pub(crate) mod writer;

use std::mem::take;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use prost::Message as _;
use sbc_cluster::AorKey;
use sbc_contract::net::{Interface, InterfaceId};
use sbc_contract::registrar::{BindingRecord, ImsRegistration, Upstream};
use sbc_proto::record::v1 as wire;
use sha2::{Digest as _, Sha256};

use crate::replicated_call::{RecordError, Stored, VERSION, fields};
use crate::row_clock::RowClock;

/// The names of this node's interfaces. Rows contain names, because the ids differ between nodes.
#[derive(Default)]
pub struct Names(ArcSwap<Vec<Arc<str>>>);

impl Names {
    /// Must be called at the start and with each new configuration.
    pub fn set(&self, interfaces: &[Interface]) {
        self.0.store(Arc::new(interfaces.iter().map(|i| Arc::clone(&i.name)).collect()));
    }

    pub fn name(&self, id: InterfaceId) -> String {
        self.0.load().get(usize::from(id.0)).map_or_else(String::new, |name| name.to_string())
    }

    pub fn id(&self, name: &str) -> Option<InterfaceId> {
        let at = self.0.load().iter().position(|known| **known == *name)?;
        u16::try_from(at).ok().map(InterfaceId)
    }
}

/// The key of an address of record in the table.
pub fn aor_key(aor: &str) -> AorKey {
    let digest = Sha256::digest(aor.as_bytes());
    let mut key = [0; 16];
    key.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
    AorKey(key)
}

fields! {
    BindingRecord <=> wire::Binding {
        contact,
        call_id,
        cseq,
        path,
        instance,
        reg_id,
        q,
        methods,
        natted,
        transport,
        local: "local address",
        remote: "remote address",
        conn,
        upstream,
    }
    write(_) { version: VERSION, ..Default::default() }
    read(_) {
        // `decode` sets these from its arguments.
        interface: InterfaceId(0),
        flow_only: false,
        good_until_ms: 0,
    }
}

fields! {
    Upstream <=> wire::Registration { contact, call_id, cseq, until_ms, since_ms }
    write(upstream) {
        version: VERSION,
        service_route: texts_out(upstream.ims.as_ref().map(|ims| &ims.service_route)),
        public_identities: texts_out(upstream.ims.as_ref().map(|ims| &ims.identities)),
        ..Default::default()
    }
    read(stored) {
        ims: ims_in(take(&mut stored.service_route), take(&mut stored.public_identities)),
    }
}

/// Encodes one contact.
pub fn encode(aor: &str, b: &BindingRecord, names: &Names, clock: RowClock) -> Bytes {
    let mut binding =
        wire::Binding { aor: aor.to_owned(), interface: names.name(b.interface), ..b.to_wire() };
    if let Some(upstream) = &mut binding.upstream {
        upstream.clock_offset_ms = clock.offset_ms;
    }
    binding.encode_to_vec().into()
}

fn texts_out(texts: Option<&Vec<Box<str>>>) -> Vec<String> {
    texts.into_iter().flatten().map(ToString::to_string).collect()
}

fn ims_in(service_route: Vec<String>, identities: Vec<String>) -> Option<Arc<ImsRegistration>> {
    if identities.is_empty() {
        return None;
    }
    Some(Arc::new(ImsRegistration {
        service_route: service_route.into_iter().map(Into::into).collect(),
        identities: identities.into_iter().map(Into::into).collect(),
    }))
}

/// Decodes what [`encode`] wrote into the address of record and the contact. The connection id is
/// still that of the node that wrote it.
pub fn decode(
    value: &[u8],
    flow_only: bool,
    good_until_ms: u64,
    names: &Names,
    clock: RowClock,
) -> Result<(String, BindingRecord), RecordError> {
    let mut b = wire::Binding::decode(value).map_err(|e| RecordError::Malformed(e.to_string()))?;
    if b.version > VERSION || b.version == 0 {
        return Err(RecordError::Version(b.version));
    }
    if let Some(upstream) = &mut b.upstream {
        upstream.until_ms = clock.read(upstream.until_ms, upstream.clock_offset_ms);
        upstream.since_ms = clock.read(upstream.since_ms, upstream.clock_offset_ms);
    }
    let interface = names.id(&b.interface).ok_or(RecordError::Bad("interface"))?;
    let record = BindingRecord::take_from(&mut b, "contact")?;
    Ok((b.aor, BindingRecord { interface, flow_only, good_until_ms, ..record }))
}

/// The address of record of a row, even if the rest cannot be used.
pub fn aor_of(value: &[u8]) -> Option<String> {
    wire::Binding::decode(value).ok().map(|b| b.aor).filter(|aor| !aor.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sbc_contract::net::{ConnId, Transport};

    fn names() -> Names {
        let names = Names::default();
        names.0.store(Arc::new(vec!["core".into(), "access".into()]));
        names
    }

    fn record() -> BindingRecord {
        BindingRecord {
            contact: "sip:alice@198.51.100.7:40000;transport=tcp;ob".into(),
            call_id: "a84b4c76e66710@pc33.example.com".into(),
            cseq: 314,
            path: "<sip:p1.example.com;lr>".into(),
            instance: "urn:uuid:f81d4fae-7dec-11d0-a765-00a0c91e6bf6".into(),
            reg_id: 1,
            q: 700,
            methods: 5,
            natted: true,
            interface: InterfaceId(1),
            transport: Transport::Tcp,
            local: "192.0.2.1:5060".parse().expect("address"),
            remote: "[2001:db8::7]:40000".parse().expect("address"),
            conn: Some(ConnId(3 << 48 | 9)),
            flow_only: true,
            good_until_ms: 1_800_000_000_000,
            upstream: Some(Upstream {
                contact: "sip:alice@203.0.113.5:5060;rd=example.com".into(),
                call_id: "core".into(),
                cseq: 3,
                until_ms: 9,
                since_ms: 8,
                ims: None,
            }),
        }
    }

    #[test]
    fn a_registration_with_an_ims_core_keeps_its_route_and_identities() {
        let (names, mut record) = (names(), record());
        record.upstream.as_mut().expect("a core").ims = Some(Arc::new(ImsRegistration {
            service_route: vec!["<sip:orig@s.example;lr>".into(), "<sip:as.example;lr>".into()],
            identities: vec!["<sip:+4930@example.com>".into(), "<tel:+4930>".into()],
        }));
        let bytes = encode("alice@example.com", &record, &names, RowClock::default());
        let read = decode(&bytes, true, record.good_until_ms, &names, RowClock::default());
        assert_eq!(read.expect("decodes").1, record);
    }

    #[test]
    fn a_contact_comes_back_as_it_was_and_stays_small() {
        let (names, record) = (names(), record());
        let bytes = encode("alice@example.com", &record, &names, RowClock::default());
        assert!(bytes.len() < 320, "{} bytes", bytes.len());
        let read = decode(&bytes, true, record.good_until_ms, &names, RowClock::default())
            .expect("decodes");
        assert_eq!(read, ("alice@example.com".to_owned(), record));
        assert_eq!(aor_of(&bytes).as_deref(), Some("alice@example.com"));
    }

    #[test]
    fn records_that_this_node_cannot_read_are_named_errors() {
        let (names, record) = (names(), record());
        let bytes = encode("alice@example.com", &record, &names, RowClock::default());
        let other_names = Names::default();
        assert_eq!(
            decode(&bytes, true, 1, &other_names, RowClock::default()),
            Err(RecordError::Bad("interface"))
        );
        let newer = wire::Binding { version: VERSION + 1, ..wire::Binding::default() };
        let newer = decode(&newer.encode_to_vec(), true, 1, &names, RowClock::default());
        assert_eq!(newer, Err(RecordError::Version(VERSION + 1)));
        assert!(matches!(
            decode(&[0xff], true, 1, &names, RowClock::default()),
            Err(RecordError::Malformed(_))
        ));
    }

    #[test]
    fn keys_stay_the_same_over_releases() {
        assert_eq!(format!("{:?}", aor_key("alice@example.com")), AOR_KEY);
        assert_eq!(sbc_contract::registrar::contact_key("sip:alice@192.0.2.1"), CONTACT_KEY);
    }

    const AOR_KEY: &str = "ff8d9819fc0e12bf0d24892e45987e24";
    const CONTACT_KEY: u64 = 0x3bd3_7b8a_d448_9199;
}
