//! A session and a publisher against brokers of the test. `tests/e2e/interconnect/` has RabbitMQ itself.

use std::time::Duration;

use amq_protocol::frame::{AMQPContentHeader, AMQPFrame, parse_frame};
use amq_protocol::protocol::basic::{self, AMQPMethod as Basic, AMQPProperties};
use amq_protocol::protocol::{AMQPClass, connection};
use amq_protocol::uri::AMQPUri;
use proptest::prelude::*;
use sbc_base::secret::Secret;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::Confirmation::{Rejected, Stored, Unroutable};
use crate::fuzz::{fuzz_broker, handshake};
use crate::session::{CHANNEL, Session, encode};
use crate::{BrokerConfig, Message, Publisher, is_secure};

fn message(id: &str) -> Message<'static> {
    Message { routing_key: "cdr".into(), id: id.into(), body: "{the body}" }
}

fn basic(method: Basic) -> Vec<u8> {
    encode(&AMQPFrame::Method(CHANNEL, AMQPClass::Basic(method))).unwrap()
}

fn ack(delivery_tag: u64, multiple: bool) -> Vec<u8> {
    basic(Basic::Ack(basic::Ack { delivery_tag, multiple }))
}

fn returned(id: &str) -> Vec<u8> {
    let properties = AMQPProperties::default().with_message_id(id.into());
    let header = AMQPContentHeader { class_id: basic::CLASS_ID, body_size: 0, properties };
    let header = encode(&AMQPFrame::Header(CHANNEL, header)).unwrap();
    [basic(Basic::Return(basic::Return::default())), header].concat()
}

fn ready() -> Session {
    let mut session = Session::new(&AMQPUri::default()).unwrap();
    handshake().chunks(3).for_each(|part| session.receive(part).unwrap());
    assert!(session.is_ready());
    session.output.clear();
    session
}

#[test]
fn each_message_gets_its_own_verdict_in_any_order() {
    let mut session = ready();
    session.publish("x", &["a", "b", "c", "d"].map(message)).unwrap();
    let nack = basic(Basic::Nack(basic::Nack { delivery_tag: 3, multiple: false, requeue: false }));
    session.receive(&[nack, returned("b"), ack(3, true)].concat()).unwrap();
    assert_eq!(session.take_confirmations(), None);
    session.receive(&ack(4, false)).unwrap();
    assert_eq!(session.take_confirmations().unwrap(), [Stored, Unroutable, Rejected, Stored]);
    session.publish("x", &[message("e")]).unwrap();
    session.receive(&ack(4, true)).unwrap();
    assert_eq!(session.take_confirmations(), None);
    session.receive(&ack(5, false)).unwrap();
    assert_eq!(session.take_confirmations().unwrap(), [Stored]);
}

#[test]
fn a_long_body_is_divided_into_frames() {
    let mut session = ready();
    let body = "x".repeat(200_000);
    session.publish("x", &[Message { body: &body, ..message("a") }]).unwrap();
    let mut rest = session.output.as_slice();
    let mut lengths = Vec::new();
    while let Ok((behind, frame)) = parse_frame(rest) {
        if let AMQPFrame::Body(_, part) = frame {
            lengths.push(part.len());
        }
        rest = behind;
    }
    assert_eq!(lengths, [131_064, 68_936]);
}

#[test]
fn a_url_needs_a_password_and_no_message_shows_it() {
    assert_eq!(is_secure("amqp://u:hush@a.example/"), Ok(false));
    assert_eq!(is_secure("amqps://u:hush@[::1]:5671/billing"), Ok(true));
    for url in [
        "amqp://a.example",
        "amqp://u@a.example:1",
        "http://u:hush@a",
        "u:hush@a",
        "amqp://u:hush@a?heartbeat=1",
    ] {
        assert!(is_secure(url).is_err_and(|why| !why.contains("hush")), "{url}");
    }
}

async fn brokers<const N: usize>() -> ([TcpListener; N], Publisher) {
    let mut listeners = Vec::new();
    for _ in 0..N {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let url = |own: &TcpListener| Secret::new(&format!("amqp://u:p@{}", own.local_addr().unwrap()));
    let config =
        BrokerConfig { urls: listeners.iter().map(url).collect(), ca: None, exchange: "x".into() };
    (listeners.try_into().unwrap(), Publisher::new(&config).unwrap())
}

/// Accepts a publisher, and answers its first message with these bytes.
async fn answer(listener: &TcpListener, bytes: &[u8]) -> TcpStream {
    let mut stream = greet(listener, &handshake()).await;
    stream.write_all(bytes).await.unwrap();
    stream
}

/// Accepts a publisher with these bytes, and reads its first message.
async fn greet(listener: &TcpListener, greeting: &[u8]) -> TcpStream {
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.write_all(greeting).await.unwrap();
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains("{the body}") {
        assert!(stream.read_buf(&mut received).await.unwrap() > 0);
    }
    stream
}

#[tokio::test]
async fn nonsense_leads_to_the_next_broker_and_a_closed_idle_connection_is_replaced_at_once() {
    let ([first, second], publisher) = brokers().await;
    let batch = [message("a")];
    let (result, _open) =
        tokio::join!(publisher.publish(&batch), answer(&first, b"HTTP/1.1 400 Bad Request\r\n"));
    assert!(format!("{:#}", result.unwrap_err()).ends_with(": it does not speak AMQP 0-9-1"));
    let confirmation = ack(1, false);
    for _ in 0..2 {
        let (result, _closed) =
            tokio::join!(publisher.publish(&batch), answer(&second, &confirmation));
        assert_eq!(result.unwrap(), [Stored]);
    }
}

#[tokio::test]
async fn a_broker_that_blocks_gives_its_reason_and_gets_the_batch_only_once() {
    let ([listener], mut publisher) = brokers().await;
    let batch = [message("a")];
    let blocked =
        connection::AMQPMethod::Blocked(connection::Blocked { reason: "low on disk".into() });
    let blocked = encode(&AMQPFrame::Method(0, AMQPClass::Connection(blocked))).unwrap();
    let greeting = [blocked, handshake()].concat();
    let usual = std::mem::replace(&mut publisher.confirm_within, Duration::from_millis(50));
    let (result, mut stream) = tokio::join!(publisher.publish(&batch), greet(&listener, &greeting));
    assert!(format!("{:#}", result.unwrap_err()).ends_with(": it blocks publishers: low on disk"));
    publisher.confirm_within = usual;
    stream.write_all(&ack(1, false)).await.unwrap();
    assert_eq!(publisher.publish(&batch).await.unwrap(), [Stored]);
    drop(publisher);
    assert_eq!(stream.read_to_end(&mut Vec::new()).await.unwrap(), 0);
}

proptest! {
    #[test]
    fn no_damaged_frame_harms_a_session(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
    ) {
        for mut bytes in [handshake(), [returned("a"), ack(2, true)].concat()] {
            for (index, byte) in &changes {
                *index.get_mut(&mut bytes) = *byte;
            }
            fuzz_broker(&bytes);
        }
    }
}
