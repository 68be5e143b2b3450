//! The plain values from which the tests, benchmarks and fuzzers of several crates begin.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::call_id::CallId;
use crate::media::StreamStats;
use crate::net::{Host, Interface, InterfaceId, Listener, Mode, Transport};
use crate::routing::{RouteConfig, RouteMatch, RouteTarget, Table};
use crate::{
    Billing, CallPolicy, Cdr, CdrAttempt, CdrLeg, Config, EndCause, EndedBy, ProxyKey, Written,
};

/// A listener that advertises its own address.
pub fn listener(transport: Transport, local: SocketAddr) -> Listener {
    Listener {
        transport,
        local,
        advertise_host: Host::Ip(local.ip()),
        advertise_port: local.port(),
        retired: false,
        group: 0,
    }
}

/// An interface with media, in a realm of the same name.
pub fn interface(id: u16, name: &str, listeners: Vec<Listener>) -> Interface {
    Interface {
        id: InterfaceId(id),
        name: name.into(),
        realm: name.into(),
        mode: Mode::B2bua,
        listeners,
        media: true,
        media_groups: Vec::new(),
        elsewhere: Arc::default(),
        full_ice: false,
        large_by_tcp: false,
        aliases: Vec::new(),
        proxy_cdrs: false,
    }
}

/// A route that leaves the number as it is.
pub fn route(name: &str, matches: RouteMatch, target: RouteTarget) -> RouteConfig {
    RouteConfig {
        name: name.into(),
        matches,
        target,
        strip: 0,
        prefix: "".into(),
        control: None,
        redirect: None,
        proxy: Default::default(),
    }
}

/// A standalone node without a guard, a registrar or services.
pub fn config(interfaces: Vec<Interface>, routing: Arc<Table>) -> Config {
    Config {
        product: "sbc".into(),
        interfaces,
        calls: CallPolicy::default(),
        routing,
        transactions: Default::default(),
        limits: Default::default(),
        guard: None,
        overload: None,
        rules: Arc::default(),
        elsewhere: Arc::default(),
        consulting: Arc::default(),
        signer: None,
        script: None,
        presence: None,
        hint_key: Default::default(),
        proxy_key: ProxyKey::new([7; 32]),
        moved_dialogs: Arc::default(),
        node: None,
        registrar: None,
    }
}

/// The CDR of an answered call, with texts that need escaping.
pub fn cdr(call: u64) -> Box<Cdr> {
    Box::new(Cdr {
        call: CallId(call),
        started_ms: 1_000,
        ringing_ms: Some(1_500),
        answered_ms: Some(2_000),
        ended_ms: 5_000,
        dialled: "sip:1\"2\n@example.com".to_owned(),
        from: "sip:a@example.com".to_owned(),
        from_name: "Jürgen \"J\"".to_owned(),
        to: "sip:b@example.com".to_owned(),
        a: CdrLeg { trunk: Arc::from("carrier"), ..CdrLeg::default() },
        b: None,
        attempts: vec![CdrAttempt {
            trunk: Arc::from("pbx"),
            peer: None,
            status: 200,
            cause: None,
            said: None,
            member: None,
        }],
        status: 200,
        reason: "OK".to_owned(),
        ended_by: EndedBy::Sbc(EndCause::Operator),
        end_reason: None,
        bot: None,
        codecs: vec!["PCMA".to_owned()],
        media: vec![StreamStats::default()],
        replicated: false,
        written: Written::Never,
        billing: Billing { route: "gold".into(), number: "+1".into(), ..Billing::default() },
        refused: None,
        recordings: Vec::new(),
    })
}
