//! The entry point for fuzzing all that a broker sends. The product does not use it.

use amq_protocol::frame::AMQPFrame;
use amq_protocol::protocol::{AMQPClass, channel, confirm, connection};
use amq_protocol::uri::AMQPUri;

use crate::Message;
use crate::session::{CHANNEL, Session, encode};

/// The frames by which a broker makes a session ready.
pub(crate) fn handshake() -> Vec<u8> {
    use connection::AMQPMethod as Connection;
    let frames = [
        (0, AMQPClass::Connection(Connection::Start(connection::Start::default()))),
        (0, AMQPClass::Connection(Connection::Tune(connection::Tune::default()))),
        (0, AMQPClass::Connection(Connection::OpenOk(connection::OpenOk::default()))),
        (CHANNEL, AMQPClass::Channel(channel::AMQPMethod::OpenOk(channel::OpenOk::default()))),
        (CHANNEL, AMQPClass::Confirm(confirm::AMQPMethod::SelectOk(confirm::SelectOk::default()))),
    ];
    let frames = frames.map(|(channel, method)| AMQPFrame::Method(channel, method));
    frames.iter().flat_map(|frame| encode(frame).expect("a valid frame")).collect()
}

/// No bytes make a session panic, before or after its handshake, and a batch has one confirmation for each message.
///
/// # Panics
/// If that does not hold.
pub fn fuzz_broker(data: &[u8]) {
    let new = || Session::new(&AMQPUri::default()).expect("a session");
    drop(new().receive(data));
    let mut session = new();
    session.receive(&handshake()).expect("a handshake");
    let message = |id: &str| Message { routing_key: "cdr".into(), id: id.into(), body: "{}" };
    session.publish("exchange", &["a", "b"].map(message)).expect("a batch");
    if data.chunks(7).try_for_each(|part| session.receive(part)).is_ok() {
        assert!(session.take_confirmations().is_none_or(|confirmations| confirmations.len() == 2));
    }
}
