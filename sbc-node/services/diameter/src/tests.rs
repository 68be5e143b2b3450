//! The encoding, the content of the requests, and peers that fail in different ways.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proptest::prelude::*;
use sbc_files::tls::{certificates, key, provider};
use sbc_kit::certificates::{Authority, for_names};
use sbc_stream::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::charging::{
    self, CC_TIME, FINAL_UNIT_INDICATION, GRANTED_SERVICE_UNIT, MULTIPLE_SERVICES_CREDIT_CONTROL,
};
use crate::fuzz::fuzz_message;
use crate::message::{Avps, Code, Message, ORIGIN_HOST, REPEATED, RESULT_CODE, SESSION_ID};
use crate::*;

fn result(code: u32) -> Avps {
    Avps::default().number(RESULT_CODE, code).text(ORIGIN_HOST, "ocs.example")
}

fn grant() -> Avps {
    let service = Avps::default()
        .group(GRANTED_SERVICE_UNIT, &Avps::default().number(CC_TIME, 30))
        .group(FINAL_UNIT_INDICATION, &Avps::default().number(Code(0, 449), 0));
    result(SUCCESS).group(MULTIPLE_SERVICES_CREDIT_CONTROL, &service)
}

#[test]
fn rfc6733_4_1_an_avp_has_its_vendor_and_is_padded() {
    let avps =
        Avps::default().text(Code(10_415, 824), "BYE").time(Code(0, 55), Some(2_085_978_497));
    let bytes = Message { flags: 0xc0, command: 271, avps, ..Message::default() }.encode();
    assert_eq!(bytes[..8], [1, 0, 0, 48, 0xc0, 0, 1, 15]);
    assert_eq!(bytes[20..36], *b"\0\0\x03\x38\xc0\0\0\x0f\0\0\x28\xafBYE\0");
    // The first second after the wrap of 2036.
    assert_eq!(bytes[36..], [0, 0, 0, 55, 0x40, 0, 0, 12, 0, 0, 0, 1]);
}

#[test]
fn rfc4006_5_1_2_the_result_of_the_service_counts_if_the_request_has_succeeded() {
    let answer = charging::credit_answer(&grant()).unwrap();
    assert_eq!((answer.result, answer.granted_s, answer.is_final), (SUCCESS, 30, true));
    let refused = result(SUCCESS).group(MULTIPLE_SERVICES_CREDIT_CONTROL, &result(4012));
    let refused = charging::credit_answer(&refused).unwrap();
    assert_eq!((refused.result, refused.is_of_service), (4012, true));
    let unknown = result(5030).group(MULTIPLE_SERVICES_CREDIT_CONTROL, &result(SUCCESS));
    assert_eq!(charging::credit_answer(&unknown).unwrap().result, 5030);
    let single = result(SUCCESS).group(GRANTED_SERVICE_UNIT, &Avps::default().number(CC_TIME, 9));
    assert_eq!(charging::credit_answer(&single).unwrap().granted_s, 9);
}

#[test]
fn rfc8506_the_last_grant_and_its_validity_are_read_in_the_service_and_in_the_command() {
    let units = || Avps::default().group(GRANTED_SERVICE_UNIT, &Avps::default().number(CC_TIME, 9));
    let read = |command: Avps, service: Avps| {
        let avps = command.group(MULTIPLE_SERVICES_CREDIT_CONTROL, &service);
        let answer = charging::credit_answer(&avps).unwrap();
        (answer.is_final, answer.validity_s)
    };
    assert_eq!(read(result(SUCCESS), units()), (false, None));
    for indication in [430, 669] {
        let terminate = Avps::default().number(Code(0, 449), 0);
        let marked =
            |avps: Avps| avps.group(Code(0, indication), &terminate).number(Code(0, 448), 3);
        assert_eq!(read(marked(result(SUCCESS)), units()), (true, Some(3)));
        assert_eq!(read(result(SUCCESS), marked(units())), (true, Some(3)));
    }
}

#[test]
fn rfc4006_5_7_the_server_decides_on_failover_and_failure_handling() {
    let read = |avps: Avps| {
        let answer = charging::credit_answer(&avps).unwrap();
        (answer.may_fail_over, answer.continues)
    };
    assert_eq!(read(grant()), (None, None));
    for (value, is_set) in [(0, false), (1, true), (2, false)] {
        let avps = grant().number(Code(0, 418), value).number(Code(0, 427), value);
        assert_eq!(read(avps), (Some(is_set), Some(is_set)));
    }
}

fn config(peers: Vec<(String, u16)>) -> PeerConfig {
    PeerConfig {
        peers,
        origin_host: "{node}.example".to_owned(),
        origin_realm: "example".to_owned(),
        destination_realm: "example".to_owned(),
        service_context: "32260@3gpp.org".to_owned(),
        timeout: Duration::from_secs(5),
        tls: None,
    }
}

fn record(kind: RecordType, call: CallInformation) -> AccountingRecord {
    AccountingRecord {
        kind,
        first_node: Some("n1".to_owned()),
        number: 1,
        at_s: 0,
        duration_s: 0,
        call,
    }
}

fn credit_request(step: CreditStep, peer: &str) -> CreditRequest {
    CreditRequest {
        session: "n1.example;1;2".to_owned(),
        step,
        number: 0,
        peer: peer.to_owned(),
        server: None,
        rating_group: None,
        requested: 3,
        used_s: 0,
        is_aborted: false,
        refund_information: Vec::new(),
        call: CallInformation { called: "+49151".to_owned(), ..CallInformation::default() },
    }
}

fn of_3gpp(code: u32) -> Code {
    Code(10_415, code)
}

/// The members of the group at the end of a path of 3GPP's codes.
fn within(avps: &Avps, path: &[u32]) -> Avps {
    path.iter().fold(avps.clone(), |avps, code| avps.find_group(of_3gpp(*code)).unwrap())
}

#[test]
fn ts32299_a_record_has_the_method_and_the_times_of_its_own_request() {
    let since_1900 = |unix_s: u32| Some(unix_s + 2_208_988_800);
    let (started, answered, ended) = (Some(1_000), Some(2_000), Some(9_250));
    for (times_ms, cause, method, times, code) in [
        ([started, answered, None], None, "INVITE", [since_1900(1), since_1900(2)], None),
        ([started, answered, ended], Some(200), "BYE", [since_1900(9), None], Some(0)),
        ([started, None, ended], Some(486), "INVITE", [since_1900(1), since_1900(9)], Some(486)),
        ([started, None, ended], Some(302), "INVITE", [since_1900(1), since_1900(9)], Some(-302)),
    ] {
        let call = CallInformation { times_ms, cause: cause.map(Cause::Status), ..<_>::default() };
        let request = charging::accounting(&config(vec![]), "n", &record(RecordType::Stop, call));
        let ims = within(&request.avps, &[873, 876]);
        assert_eq!(within(&ims, &[823]).find_text(of_3gpp(824)), Some(method));
        assert_eq!([834, 835].map(|it| within(&ims, &[833]).find_number(of_3gpp(it))), times);
        assert_eq!(ims.find_number(of_3gpp(861)).map(u32::cast_signed), code);
    }
}

#[test]
fn rfc6733_8_8_a_record_names_the_first_node_of_its_call_and_the_ids_of_the_network() {
    let [icid, orig_ioi, term_ioi, transit_ioi] = ["i", "o", "t", "x.1"].map(str::to_owned);
    let vector = Vector { icid, orig_ioi, term_ioi, transit_ioi };
    let call = CallInformation { call: "7".to_owned(), vector, ..CallInformation::default() };
    let record = record(RecordType::Stop, call);
    let avps = charging::accounting(&config(vec![]), "n2.example", &record).avps;
    assert_eq!(avps.find_text(SESSION_ID), Some("n1.example;7"));
    assert_eq!(avps.origin_host(), Some("n2.example"));
    let earlier = AccountingRecord { first_node: None, ..record };
    let earlier = charging::accounting(&config(vec![]), "n2.example", &earlier).avps;
    assert_eq!(earlier.find_text(SESSION_ID), Some("example;7"));
    let ims = within(&avps, &[873, 876]);
    assert_eq!([841, 2701].map(|it| ims.find_text(of_3gpp(it))), [Some("i"), Some("x.1")]);
    let operators = within(&ims, &[838]);
    assert_eq!([839, 840].map(|it| operators.find_text(of_3gpp(it))), [Some("o"), Some("t")]);
}

#[test]
fn ts32274_a_text_is_an_event_with_its_parts_and_its_recipient() {
    for (step, action) in [(CreditStep::Debit, 0), (CreditStep::Refund, 1)] {
        let avps = charging::credit(&config(vec![]), "n", &credit_request(step, ""), 0).avps;
        assert_eq!([416, 436].map(|it| avps.find_number(Code(0, it))), [Some(4), Some(action)]);
        assert_eq!(avps.find_text(Code(0, 461)), Some("32274@3gpp.org"));
        let service = avps.find_group(MULTIPLE_SERVICES_CREDIT_CONTROL).unwrap();
        let units = service.find_group(Code(0, 437)).unwrap();
        assert_eq!(units.find(Code(0, 417)), Some(&3_u64.to_be_bytes()[..]));
        assert_eq!(within(&avps, &[873, 2000, 2026, 1201]).find_text(of_3gpp(897)), Some("49151"));
    }
}

async fn serve(mut stream: Stream, answer: &mut impl FnMut(Message) -> Vec<u8>) {
    let mut bytes = vec![0; 20];
    while stream.read_exact(&mut bytes[..20]).await.is_ok() {
        bytes.resize(Message::length(&bytes).unwrap(), 0);
        stream.read_exact(&mut bytes[20..]).await.unwrap();
        let request = Message::decode(&bytes).unwrap();
        let reply = if request.command == 257 { with(&request, SUCCESS) } else { answer(request) };
        stream.write_all(&reply).await.unwrap();
        stream.flush().await.unwrap();
    }
}

/// A peer that accepts the capabilities, and answers all other requests with the bytes of `answer`.
async fn peer_with(
    tls: Option<TlsAcceptor>,
    mut answer: impl FnMut(Message) -> Vec<u8> + Send + 'static,
) -> (String, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            match &tls {
                None => serve(Box::new(tcp), &mut answer).await,
                Some(tls) => {
                    let Ok(secured) = tls.accept(tcp).await else { continue };
                    serve(Box::new(secured), &mut answer).await;
                }
            }
        }
    });
    ("127.0.0.1".to_owned(), port)
}

async fn peer(answer: impl FnMut(Message) -> Vec<u8> + Send + 'static) -> (String, u16) {
    peer_with(None, answer).await
}

fn with(request: &Message, code: u32) -> Vec<u8> {
    Message { flags: 0, avps: result(code), ..*request }.encode()
}

const GARBAGE: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\r\n";

async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("the state of a peer");
}

/// Does the work with a client, once each peer is connected or has failed.
async fn with_client<R>(config: &PeerConfig, work: impl AsyncFnOnce(&Client) -> R) -> R {
    let client = Client::new(config, "node", Application::Accounting).unwrap();
    let work = async {
        until(|| client.peers().iter().all(|peer| peer.state != PeerState::New)).await;
        work(&client).await
    };
    tokio::select! {
        () = client.run(&|_, _| false) => unreachable!("the client runs for ever"),
        result = work => result,
    }
}

async fn account(client: &Client) -> Result<u32, String> {
    client.account(&record(RecordType::Stop, CallInformation::default())).await
}

#[tokio::test]
async fn rfc6733_5_5_4_a_record_passes_silent_busy_and_garbling_peers_and_is_marked_as_repeated() {
    let peers = vec![
        peer(|_| Vec::new()).await,
        peer(|request| with(&request, 3004)).await,
        peer(|request| with(&request, 4002)).await,
        peer(|_| GARBAGE.to_vec()).await,
        peer(|request| with(&request, if request.flags & REPEATED == 0 { 5012 } else { SUCCESS }))
            .await,
    ];
    let config = PeerConfig { timeout: Duration::from_millis(500), ..config(peers) };
    assert_eq!(with_client(&config, account).await, Ok(SUCCESS));
}

#[tokio::test]
async fn the_failure_of_the_last_peer_names_it_and_its_cause() {
    let (host, port) = peer(|request| with(&request, 3002)).await;
    let result = with_client(&config(vec![(host, port)]), account).await;
    assert_eq!(result, Err(format!("127.0.0.1:{port}: answered 3002")));
}

#[tokio::test]
async fn rfc6733_3_a_record_keeps_its_identifier_over_a_lost_connection() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    let address = peer(move |request| {
        log.lock().push((request.end_to_end, request.flags & REPEATED));
        if log.lock().len() == 1 { GARBAGE.to_vec() } else { with(&request, SUCCESS) }
    });
    let twice = async |client: &Client| {
        assert!(account(client).await.is_err());
        until(|| client.peers()[0].state == PeerState::Open).await;
        account(client).await
    };
    assert_eq!(with_client(&config(vec![address.await]), twice).await, Ok(SUCCESS));
    let seen = seen.lock();
    assert_eq!(*seen, [(seen[0].0, 0), (seen[0].0, REPEATED)]);
}

#[tokio::test]
async fn a_slow_answer_is_taken_and_its_request_is_not_repeated() {
    // It answers a request only with the watchdog, which the client sends when the answer is slow.
    let mut held = None;
    let slow = peer(move |request| match held.take() {
        None => {
            held = Some(request);
            Vec::new()
        }
        Some(first) => {
            assert_eq!(request.command, 280);
            [with(&request, SUCCESS), with(&first, SUCCESS)].concat()
        }
    });
    let config = PeerConfig { timeout: Duration::from_millis(500), ..config(vec![slow.await]) };
    let both = async |client: &Client| {
        let request = credit_request(CreditStep::Update, &client.peers()[0].name);
        (account(client).await, client.credit(&request).await.map(|answer| answer.result))
    };
    assert_eq!(with_client(&config, both).await, (Ok(SUCCESS), Ok(SUCCESS)));
}

#[tokio::test]
async fn a_request_for_credit_goes_to_one_peer_and_its_failure_says_whether_it_may_count() {
    let peers = vec![peer(|it| with(&it, 3004)).await, peer(|_| GARBAGE.to_vec()).await];
    with_client(&config(peers), async |client: &Client| {
        let [busy, garbling] = &client.peers()[..] else { panic!("two peers") };
        assert_eq!(busy.host, "ocs.example");
        let result = client.credit(&credit_request(CreditStep::Update, &busy.name)).await;
        assert!(matches!(result, Err(Failure::NotTaken(_))), "{result:?}");
        let result = client.credit(&credit_request(CreditStep::Update, &garbling.name)).await;
        assert!(matches!(result, Err(Failure::Lost(_))), "{result:?}");
    })
    .await;
}

#[tokio::test]
async fn rfc6733_13_both_ends_of_tls_show_a_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    let authority = Authority::named("billing");
    authority.write(&file("ca.pem"));
    authority.issue(&for_names(&["127.0.0.1"])).write(folder.path(), "server");
    authority.issue(&for_names(&["node.example"])).write(folder.path(), "node");
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&file("ca.pem")).unwrap());
    let clients =
        rustls::server::WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
    let (chain, private) = (certificates(&file("server.pem")), key(&file("server.key")));
    let server = rustls::ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.build().unwrap())
        .with_single_cert(chain.unwrap(), private.unwrap());
    let acceptor = TlsAcceptor::from(Arc::new(server.unwrap()));
    let address = peer_with(Some(acceptor), |request| with(&request, SUCCESS)).await;

    let (ca, identity) = (Some(file("ca.pem")), Some((file("node.pem"), file("node.key"))));
    for (ca, identity, is_accepted) in
        [(None, identity.clone(), false), (ca.clone(), None, false), (ca, identity, true)]
    {
        let tls = Some(TlsConfig { ca, identity });
        let config = PeerConfig { tls, ..config(vec![address.clone()]) };
        assert_eq!(with_client(&config, account).await.is_ok(), is_accepted);
    }
}

proptest! {
    #[test]
    fn no_change_of_an_answer_panics(changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..6)) {
        let mut bytes = Message { avps: grant(), ..Message::default() }.encode();
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        fuzz_message(&bytes);
    }
}
