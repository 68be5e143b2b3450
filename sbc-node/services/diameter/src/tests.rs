//! The encoding, and the failover between peers that fail in different ways.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::time::Duration;

use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::charging::{
    self, CC_TIME, FINAL_UNIT_INDICATION, GRANTED_SERVICE_UNIT, MULTIPLE_SERVICES_CREDIT_CONTROL,
};
use crate::fuzz::fuzz_message;
use crate::message::{Avps, Code, Message, ORIGIN_HOST, REPEATED, RESULT_CODE};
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
    assert_eq!(charging::credit_answer(&refused).unwrap().result, 4012);
    let unknown = result(5030).group(MULTIPLE_SERVICES_CREDIT_CONTROL, &result(SUCCESS));
    assert_eq!(charging::credit_answer(&unknown).unwrap().result, 5030);
    let single = result(SUCCESS).group(GRANTED_SERVICE_UNIT, &Avps::default().number(CC_TIME, 9));
    assert_eq!(charging::credit_answer(&single).unwrap().granted_s, 9);
}

/// A peer that accepts the capabilities, and answers other requests with the bytes of `answer`.
async fn peer(answer: fn(Message) -> Vec<u8>) -> (String, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut bytes = vec![0; 20];
        while stream.read_exact(&mut bytes[..20]).await.is_ok() {
            bytes.resize(Message::length(&bytes).unwrap(), 0);
            stream.read_exact(&mut bytes[20..]).await.unwrap();
            let request = Message::decode(&bytes).unwrap();
            let reply =
                if request.application == 0 { with(&request, SUCCESS) } else { answer(request) };
            stream.write_all(&reply).await.unwrap();
        }
    });
    ("127.0.0.1".to_owned(), port)
}

fn with(request: &Message, code: u32) -> Vec<u8> {
    Message { flags: 0, avps: result(code), ..*request }.encode()
}

async fn account_at(peers: Vec<(String, u16)>) -> Result<u32, String> {
    let name = || "example".to_owned();
    let count = peers.len();
    let config = PeerConfig {
        peers,
        origin_host: name(),
        origin_realm: name(),
        destination_realm: name(),
        service_context: name(),
        timeout: Duration::from_secs(2),
    };
    let client = Client::new(&config, "node", Application::Accounting).unwrap();
    let call = CallInformation::default();
    let record =
        AccountingRecord { kind: RecordType::Stop, number: 1, at_s: 0, duration_s: 0, call };
    let accounting = async {
        while client.connected() + client.faults().len() < count {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        client.account(&record).await
    };
    tokio::select! {
        () = client.run(&|_, _| false) => unreachable!("the client runs for ever"),
        result = accounting => result,
    }
}

#[tokio::test]
async fn rfc6733_5_5_4_a_request_passes_silent_busy_and_garbling_peers_and_is_marked_as_repeated() {
    let peers = vec![
        peer(|_| Vec::new()).await,
        peer(|request| with(&request, 3004)).await,
        peer(|_| b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec()).await,
        peer(|request| with(&request, if request.flags & REPEATED == 0 { 5012 } else { SUCCESS }))
            .await,
    ];
    assert_eq!(account_at(peers).await, Ok(SUCCESS));
}

#[tokio::test]
async fn the_failure_of_the_last_peer_names_it_and_its_cause() {
    let (host, port) = peer(|request| with(&request, 3002)).await;
    assert_eq!(
        account_at(vec![(host, port)]).await,
        Err(format!("127.0.0.1:{port}: answered 3002"))
    );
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
