//! A dialog keeps TLS, and the TCP or SCTP of its trunk: every way in which a peer names a next hop, with every form of a URI,
//! on every transport.

use std::net::SocketAddr;
use std::sync::Arc;

use super::basic::{SDP_A, SDP_B, b_request, invite_text, sdp};
use super::hoster::{in_dialog, pass_on, prefixes, route, to};
use super::recorders::{SDP_RECORDER, to_recorder};
use super::users;
use super::world::*;
use crate::contract::{AdoptMode, Input};
use crate::net::{ConnId, Flow, Listener, Target, Transport};
use crate::routing::{Peer, RecordMode, RouteMatch, Transfers};
use crate::sip::{HeaderName, Message, Method};

/// The ways in which the peer B names a URI.
#[derive(Clone, Copy, Debug)]
enum UriSource {
    Callee,
    EarlyDialog,
    Caller,
    TargetRefresh,
    LostConnection,
    Takeover,
    Redirection,
    Notifier,
    Subscriber,
    Registration,
    Recorder,
}

const SOURCES: [UriSource; 11] = [
    UriSource::Callee,
    UriSource::EarlyDialog,
    UriSource::Caller,
    UriSource::TargetRefresh,
    UriSource::LostConnection,
    UriSource::Takeover,
    UriSource::Redirection,
    UriSource::Notifier,
    UriSource::Subscriber,
    UriSource::Registration,
    UriSource::Recorder,
];

/// URIs that all lead to the host of B.
fn uris() -> Vec<String> {
    let hosts = [
        ("sip:192.0.2.1", ""),
        ("sips:192.0.2.1", ""),
        ("sip:edge.example", ""),
        ("sip:10.9.9.9", ";maddr=192.0.2.1"),
        ("sip:192.0.2.1", ";maddr=edge.example"),
    ];
    let named = Transport::ALL.map(|transport| format!(";transport={transport}"));
    let mut all = Vec::new();
    for (host, maddr) in hosts {
        for port in ["", ":5060", ":5071"] {
            for param in named.iter().map(String::as_str).chain(["", ";TRANSPORT=UDP"]) {
                all.push(format!("{host}{port}{maddr}{param}"));
            }
        }
    }
    all
}

/// The flow of B. The SBC listens for TLS at 5061.
fn flow(transport: Transport) -> Flow {
    let mut flow = Who::B.flow();
    if transport.is_secure() {
        flow.local.set_port(5061);
    }
    if transport.is_reliable() {
        flow.remote.set_port(40_000);
    }
    Flow { transport, conn: transport.is_reliable().then_some(ConnId(7)), ..flow }
}

fn peer_at(transport: Transport, port: u16) -> Peer {
    Peer { host: "192.0.2.1".into(), port: Some(port), transport: Some(transport) }
}

/// A shard whose public side has every transport, and B on one of them.
struct Scene {
    w: World,
    transport: Transport,
}

impl Scene {
    /// The trunk of B has this transport, at a port that is no default.
    fn new(mut settings: Settings, transport: Transport) -> Scene {
        if settings.pbx.record.is_none() && !settings.one.users {
            settings.one.peers.insert(0, peer_at(transport, 5081));
            if matches!(transport, Transport::Tcp | Transport::Sctp) {
                settings.one.peers.iter_mut().for_each(|peer| peer.transport = Some(transport));
            }
        }
        let mut w = settings.begin();
        let mut config = (*w.config).clone();
        let listeners = &mut config.interfaces[usize::from(OUTSIDE.0)].listeners;
        let first = listeners[0].clone();
        let listener = |transport| {
            let local = flow(transport).local;
            Listener { transport, local, advertise_port: local.port(), ..first.clone() }
        };
        *listeners = Transport::ALL.map(listener).into();
        w.config = Arc::new(config);
        w.input(Input::Configure(w.config.clone()));
        Scene { w, transport }
    }

    fn says_by(&mut self, transport: Transport, text: &str) {
        let via = format!("SIP/2.0/{}", transport.via_token());
        let data = wire_form(&text.replace("SIP/2.0/UDP", &via)).into();
        self.w.input(Input::Message { flow: flow(transport), data });
        self.resolve();
    }

    fn says(&mut self, text: &str) {
        self.says_by(self.transport, text);
    }

    /// The DNS prefers UDP. For a dialog it even offers that to a query for TLS.
    fn resolve(&mut self) {
        while let Some((id, _)) = self.w.resolves.pop_front() {
            let query = self.w.queries.iter().find(|(asked, _)| *asked == id).map(|(_, it)| it);
            let wants_tls = query.is_some_and(|query| query.sips);
            let named = query.and_then(|query| query.transport).filter(|_| !wants_tls);
            let is_first = !self.w.seen.contains_key(&Who::B);
            let at = |transport: Transport| {
                let addr = SocketAddr::new(Who::B.addr().ip(), transport.default_port());
                Target::new(transport, addr)
            };
            let mut found = Vec::new();
            found.extend((!wants_tls || !is_first).then(|| at(Transport::Udp)));
            found.extend(wants_tls.then_some(Transport::Tls).or(named).map(at));
            self.w.input(Input::Resolved { id, result: Ok(found) });
        }
    }

    fn answers(&mut self, request: &Message, status: u16, rest: &str) {
        self.says(&response_text(Who::B, request, status, "bobtag", rest));
    }

    /// B sends a request outside dialogs.
    fn begins(&mut self, method: &str, uri: &str, rest: &str) {
        let text = format!(
            "{method} {uri} SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.1;branch={}\nMax-Forwards: 70\n\
             From: <sip:bob@example.com>;tag=bobtag\nTo: <sip:bob@example.com>\nCall-ID: reg-1\n\
             CSeq: 1 {method}\n{rest}",
            self.w.branch()
        );
        self.says(&text);
    }

    /// A calls B, which answers with these headers. Returns B's INVITE and A's 200.
    fn is_called(&mut self, headers: &str) -> (Message, Message) {
        let invite = self.w.a_calls(&sdp(SDP_A));
        self.answers(&invite, 200, &format!("{headers}{}", sdp(SDP_B)));
        (invite, self.w.a_confirms())
    }

    /// B calls A with these headers. Returns A's INVITE.
    fn calls(&mut self, headers: &str) -> Message {
        self.begins("INVITE", "sip:100@203.0.113.9", &format!("{headers}{}", sdp(SDP_B)));
        let invite = self.w.expect(Who::A, "INVITE");
        self.w.answer(Who::A, &invite, 200, "alicetag", &sdp(SDP_A));
        self.resolve();
        let ok = self.w.expect(Who::B, "200");
        let ack = format!(
            "ACK sip:203.0.113.9 SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.1;branch={}\nMax-Forwards: 70\n\
             From: <sip:bob@example.com>;tag=bobtag\nTo: {}\nCall-ID: reg-1\nCSeq: 1 ACK\n",
            self.w.branch(),
            ok.header(HeaderName::To).unwrap()
        );
        self.says(&ack);
        invite
    }

    /// A sends a request in a dialog that B has begun.
    fn callee_sends(&mut self, first: &Message, method: &str, rest: &str) {
        let text = b_request(&mut self.w, first, "alicetag", method, 1, rest);
        self.w.says(Who::A, &text.replace("192.0.2.1", "10.0.0.1"));
    }

    fn has_got(&self, method: &Method) -> bool {
        let mut all = self.w.seen.get(&Who::B).into_iter().flatten();
        all.any(|data| data.starts_with(method.as_str().as_bytes()))
    }
}

/// B names a URI, as its Contact or as a route. Returns the scene, and the request that B must have got.
fn play(source: UriSource, transport: Transport, uri: &str, is_route: bool) -> (Scene, Method) {
    let name = if matches!(source, UriSource::Registration) { "Path" } else { "Record-Route" };
    let headers = match is_route {
        true => format!("{name}: <{uri};lr>\nContact: <sip:192.0.2.1>\n"),
        false => format!("Contact: <{uri}>\n"),
    };
    let mut s = Scene::new(settings_for(source, transport), transport);
    let method = match source {
        UriSource::Callee => {
            let (_, ok) = s.is_called(&headers);
            s.w.a_sends(&ok, "BYE", 102, "");
            Method::Bye
        }
        UriSource::EarlyDialog => {
            let invite = s.w.a_calls(&sdp(SDP_A));
            s.answers(&invite, 180, &headers);
            s.answers(&invite, 200, &format!("{headers}{}", sdp(SDP_B)));
            s.w.expect(Who::A, "180");
            s.w.a_confirms();
            Method::Ack
        }
        UriSource::TargetRefresh => {
            let (invite, ok) = s.is_called("");
            let update = b_request(&mut s.w, &invite, "bobtag", "UPDATE", 1, "");
            s.says(&update.replace("Contact: <sip:bob@192.0.2.1:5060>\n", &headers));
            s.w.a_sends(&ok, "BYE", 102, "");
            Method::Bye
        }
        UriSource::Caller | UriSource::LostConnection | UriSource::Takeover => {
            let invite = s.calls(&headers);
            if matches!(source, UriSource::LostConnection) {
                s.w.input(Input::ConnClosed { flow: flow(transport) });
            } else if matches!(source, UriSource::Takeover) {
                let record = Box::new(s.w.records.pop().unwrap());
                s = Scene::new(Settings { seed: 2, ..Settings::new() }, transport);
                s.w.input(Input::Adopt { record, mode: AdoptMode::Address });
            }
            s.resolve();
            s.callee_sends(&invite, "BYE", "");
            Method::Bye
        }
        UriSource::Redirection => {
            let invite = s.w.a_calls(&sdp(SDP_A));
            s.answers(&invite, 302, &headers.replace(":1", ":77@1").replace(":e", ":77@e"));
            Method::Ack
        }
        UriSource::Notifier => {
            let text = invite_text(&mut s.w, "Event: presence\n");
            s.w.says(Who::A, &text.replace("INVITE", "SUBSCRIBE"));
            let subscribe = s.w.expect(Who::B, "SUBSCRIBE");
            s.answers(&subscribe, 200, &format!("{headers}Expires: 600\n"));
            let ok = s.w.expect(Who::A, "200");
            s.w.seen.clear();
            s.w.a_sends(&ok, "SUBSCRIBE", 102, "Event: presence\n");
            Method::Subscribe
        }
        UriSource::Subscriber => {
            s.begins("SUBSCRIBE", "sip:100@203.0.113.9", &format!("{headers}Event: presence\n"));
            let subscribe = s.w.expect(Who::A, "SUBSCRIBE");
            s.w.answer(Who::A, &subscribe, 200, "alicetag", "Expires: 600\n");
            s.callee_sends(&subscribe, "NOTIFY", "Event: presence\nSubscription-State: active\n");
            Method::Notify
        }
        UriSource::Registration => {
            s.begins("REGISTER", "sip:example.com", &format!("Supported: path\n{headers}"));
            s.w.input(Input::ConnClosed { flow: flow(transport) });
            s.w.seen.clear();
            s.w.a_invites(&sdp(SDP_A));
            s.resolve();
            Method::Invite
        }
        UriSource::Recorder => {
            s.w.a_invites(&sdp(SDP_A));
            let invite = s.w.expect(Who::C, "INVITE");
            s.w.answer(Who::C, &invite, 200, "ctag", &sdp(SDP_B));
            let invite = s.w.expect(Who::B, "INVITE");
            s.answers(&invite, 200, &format!("{headers}{}", sdp(SDP_RECORDER)));
            Method::Ack
        }
    };
    (s, method)
}

fn settings_for(source: UriSource, transport: Transport) -> Settings {
    match source {
        UriSource::Registration => users::settings(false),
        UriSource::Recorder => {
            let mut settings = to_recorder(RecordMode::Always);
            settings.one.peers = vec![peer("192.0.2.2")];
            settings.two.peers = vec![peer_at(transport, 5081)];
            settings
        }
        _ => Settings::new(),
    }
}

#[test]
fn rfc3261_26_2_no_uri_of_a_peer_takes_a_dialog_off_tls() {
    for transport in [Transport::Tls, Transport::Wss] {
        for source in SOURCES {
            // A WebSocket client is never called as a trunk.
            let begins = matches!(
                source,
                UriSource::Caller
                    | UriSource::LostConnection
                    | UriSource::Takeover
                    | UriSource::Subscriber
                    | UriSource::Registration
            );
            if transport == Transport::Wss && !begins {
                continue;
            }
            for (n, uri) in uris().iter().enumerate() {
                // Each host, port and parameter comes as a Contact and as a route.
                let is_route = (n + n / 8 + source as usize).is_multiple_of(2);
                let (s, method) = play(source, transport, uri, is_route);
                let what = format!("{transport} {source:?} {uri} {is_route}\n{}", s.w.ladder);
                let mut to_b = s.w.sent_by.iter().filter(|(who, _)| *who == Who::B);
                assert!(to_b.all(|(_, by)| by.is_secure()), "{:?} {what}", s.w.sent_by);
                // Without its connection a peer may be out of reach.
                let is_cut = matches!(
                    source,
                    UriSource::LostConnection | UriSource::Takeover | UriSource::Registration
                );
                assert!(is_cut || s.has_got(&method), "{what}");
            }
        }
    }
}

#[test]
fn no_uri_of_a_peer_takes_a_dialog_from_the_tcp_or_sctp_of_its_trunk_to_udp() {
    use UriSource::{Callee, Caller, EarlyDialog, Notifier, Takeover, TargetRefresh};
    for transport in [Transport::Tcp, Transport::Sctp] {
        let sources = [Callee, EarlyDialog, Caller, TargetRefresh, Takeover, Notifier];
        for (first, source) in sources.into_iter().enumerate() {
            // Each way gets a fifth of the forms.
            for (n, uri) in uris().iter().enumerate().skip(first).step_by(5) {
                let (s, method) = play(source, transport, uri, n.is_multiple_of(2));
                let what = format!("{transport} {source:?} {uri} {n}\n{}", s.w.ladder);
                let mut to_b = s.w.sent_by.iter().filter(|(who, _)| *who == Who::B);
                assert!(to_b.all(|(_, by)| *by == transport || by.is_secure()), "{what}");
                assert!(matches!(source, Takeover) || s.has_got(&method), "{what}");
            }
        }
    }
}

#[test]
fn a_request_goes_to_the_port_at_which_its_peer_takes_its_transport() {
    use Transport::{Sctp, Tcp, Tls, Udp};
    for (transport, source, uri, by, port) in [
        (Tls, UriSource::Callee, "sip:192.0.2.1", Tls, 5081),
        (Tls, UriSource::Callee, "sip:edge.example", Tls, 5081),
        (Tls, UriSource::Callee, "sip:192.0.2.1:5060", Tls, 5081),
        (Tls, UriSource::Callee, "sip:192.0.2.1:5071;transport=udp", Tls, 5081),
        (Tls, UriSource::Callee, "sip:192.0.2.1:5071", Tls, 5071),
        (Tls, UriSource::Callee, "sip:192.0.2.1:5071;transport=tcp", Tls, 5071),
        (Tls, UriSource::Callee, "sip:192.0.2.1:5060;transport=tls", Tls, 5060),
        (Tls, UriSource::Callee, "sip:edge.example;transport=tls", Tls, 5061),
        (Tls, UriSource::Caller, "sip:edge.example", Tls, 40_000),
        (Tls, UriSource::LostConnection, "sip:192.0.2.1:5060;transport=udp", Tls, 5061),
        (Tls, UriSource::Takeover, "sip:edge.example", Tls, 5061),
        (Tls, UriSource::Registration, "sip:192.0.2.1:5060", Tls, 5061),
        (Tcp, UriSource::Callee, "sip:edge.example", Tcp, 5081),
        (Sctp, UriSource::Callee, "sip:192.0.2.1", Sctp, 5081),
        (Tcp, UriSource::Callee, "sip:192.0.2.1:5071;transport=udp", Tcp, 5071),
        (Tcp, UriSource::Callee, "sip:192.0.2.1;transport=tls", Tls, 5061),
        // A dialog over UDP goes where its peer says.
        (Udp, UriSource::Callee, "sip:192.0.2.1;transport=tls", Tls, 5061),
        (Udp, UriSource::Callee, "sip:192.0.2.1;transport=tcp", Tcp, 5060),
    ] {
        let (s, method) = play(source, transport, uri, false);
        let what = format!("{transport} {source:?} {uri}\n{}", s.w.ladder);
        assert!(s.has_got(&method), "{what}");
        assert_eq!(s.w.sent_by.last(), Some(&(Who::B, by)), "{what}");
        assert_eq!(s.w.sent_to.map(|to| to.port()), Some(port), "{what}");
    }
}

#[test]
fn a_request_in_the_clear_neither_gets_the_session_nor_moves_the_leg() {
    for clear in Transport::ALL.into_iter().filter(|transport| !transport.is_secure()) {
        for (method, body, status) in [
            ("INVITE", "", "403"),
            ("INVITE", &*sdp(SDP_B), "403"),
            ("UPDATE", &*sdp(SDP_B), "403"),
            ("OPTIONS", "", "200"),
        ] {
            let mut settings = Settings::new();
            settings.one.symmetric = true;
            let mut s = Scene::new(settings, Transport::Tls);
            let (invite, ok) = s.is_called("");
            let request = b_request(&mut s.w, &invite, "bobtag", method, 1, body);
            s.says_by(clear, &request);
            assert!(s.w.expect(Who::B, status).body().is_empty());
            s.w.a_sends(&ok, "BYE", 102, "");
            s.w.expect(Who::B, "BYE");
            assert_eq!(s.w.sent_by.last(), Some(&(Who::B, Transport::Tls)), "{clear} {method}");
        }
    }
}

#[test]
fn a_call_does_not_follow_a_phone_that_registers_again_without_tls() {
    for status in [180, 200] {
        let mut settings = users::settings(false);
        settings.one.symmetric = true;
        // The new contact would get a keepalive by UDP, at a random time.
        Arc::make_mut(&mut settings.registrar.as_mut().unwrap().policy).keepalive = None;
        let mut s = Scene::new(settings, Transport::Tls);
        let contact = "Contact: <sip:bob@192.168.1.5>\n";
        s.begins("REGISTER", "sip:example.com", contact);
        s.w.expect(Who::B, "200");
        let invite = s.w.a_calls(&sdp(SDP_A));
        s.answers(&invite, status, &format!("{contact}{}", sdp(SDP_B)));
        let ok = (status == 200).then(|| s.w.a_confirms());
        users::register(&mut s.w, Who::B, 2, contact);
        s.w.expect(Who::B, "200");
        s.w.sent_by.clear();
        s.w.ms(1_000);
        pass_on(&mut s.w);
        if let Some(ok) = ok {
            s.w.a_sends(&ok, "BYE", 102, "");
            s.w.expect(Who::B, "BYE");
        }
        assert!(!s.w.sent_by.contains(&(Who::B, Transport::Udp)), "{}", s.w.ladder);
    }
}

#[test]
fn a_watcher_that_renews_in_the_clear_is_still_notified_over_tls() {
    let mut settings = Settings { presence: Some(Arc::default()), ..users::settings(false) };
    settings.routes = vec![route(RouteMatch::default(), to("one"))];
    let mut s = Scene::new(settings, Transport::Tls);
    let rest = "Contact: <sip:192.0.2.1;transport=udp>\nEvent: dialog\n";
    s.begins("SUBSCRIBE", "sip:bob@example.com", rest);
    let ok = s.w.expect(Who::B, "200");
    s.w.ms(200);
    let notify = s.w.expect(Who::B, "NOTIFY");
    s.answers(&notify, 200, "");
    in_dialog(&mut s.w, Who::B, &ok, "SUBSCRIBE", rest);
    s.w.expect(Who::B, "200");
    s.w.ms(2_000);
    s.w.expect(Who::B, "NOTIFY");
    assert_eq!(s.w.sent_by.last(), Some(&(Who::B, Transport::Tls)));
}

#[test]
fn rfc5630_a_refer_does_not_send_a_sips_call_on_without_tls() {
    for (target, transport, is_called) in [
        ("sip:77@10.0.0.9", Transport::Udp, false),
        ("sip:77@10.0.0.9", Transport::Tls, true),
        ("tel:77;phone-context=example.com", Transport::Udp, false),
        ("tel:77;phone-context=example.com", Transport::Tls, true),
    ] {
        let mut settings = Settings { tls: true, ..Settings::new() };
        settings.pbx.peers[0].transport = Some(Transport::Tls);
        settings.pbx.transfers = Transfers::CarryOut;
        settings.one.peers.clear();
        settings.two.peers[0].transport = Some(transport);
        let targets = prefixes(&["77"]);
        settings.routes = vec![route(targets, to("two"))];
        let mut s = Scene::new(settings, Transport::Tls);
        s.begins(
            "INVITE",
            "sips:100@203.0.113.9",
            &format!("Contact: <sips:192.0.2.1>\n{}", sdp(SDP_B)),
        );
        let invite = s.w.expect(Who::A, "INVITE");
        s.w.answer(Who::A, &invite, 200, "alicetag", &sdp(SDP_A));
        let refer = b_request(
            &mut s.w,
            &invite,
            "alicetag",
            "REFER",
            1,
            &format!("Refer-To: <{target}>\n"),
        );
        let flow = Flow { interface: INSIDE, remote: Who::A.addr(), ..flow(Transport::Tls) };
        let data = wire_form(&refer.replace("UDP", "TLS").replace("192.0.2.1", "10.0.0.1")).into();
        s.w.input(Input::Message { flow, data });
        assert!(s.w.all(Who::A).iter().any(|it| it.status() == Some(202)), "{}", s.w.ladder);
        assert_eq!(s.w.next(Who::C).is_some(), is_called, "{}", s.w.ladder);
    }
}

#[test]
fn a_request_uri_with_a_domain_names_its_transport_only_if_the_trunk_wants_that() {
    for (is_wanted, params) in [(false, ""), (true, ";transport=tls")] {
        let mut settings = Settings::new();
        settings.one.domain = Some("carrier.example".into());
        settings.one.dialect.has_transport_param = is_wanted;
        let invite = Scene::new(settings, Transport::Tls).w.a_calls(&sdp(SDP_A));
        assert_eq!(invite.request_uri_str(), format!("sip:+4930123@carrier.example{params}"));
    }
}
