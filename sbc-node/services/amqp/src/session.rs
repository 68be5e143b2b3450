//! One connection with one channel in confirm mode, without I/O.
//!
//! ```text
//! Start ─▶ Tune ─▶ Connection ─▶ Channel ─▶ Confirms ─▶ Ready ⟲ a batch, and its confirmations
//! ```

use amq_protocol::frame::{
    AMQPContentHeader, AMQPFrame, FRAME_OVERHEAD, ProtocolVersion, WriteContext, frame_len,
    gen_frame, parse_frame,
};
use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::basic::{self, AMQPMethod as Basic, AMQPProperties};
use amq_protocol::protocol::channel::{self, AMQPMethod as Channel};
use amq_protocol::protocol::confirm::{self, AMQPMethod as Confirm};
use amq_protocol::protocol::connection::{self, AMQPMethod as Connection};
use amq_protocol::types::{AMQPValue, FieldTable, ShortString};
use amq_protocol::uri::AMQPUri;
use anyhow::{anyhow, bail, ensure};

use crate::{Confirmation, Message};

pub(crate) const CHANNEL: u16 = 1;
/// The longest frame in both directions, which is RabbitMQ's default.
const FRAME_BYTES_MAX: u32 = 128 * 1024;
/// AMQP 0-9-1 §4.2.3: every peer accepts frames of this length.
const FRAME_BYTES_MIN: u32 = 4_096;
const PERSISTENT: u8 = 2;
const NOT_AMQP: &str = "it does not speak AMQP 0-9-1";

/// The answer that the session waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Start,
    Tune,
    Connection,
    Channel,
    Confirms,
    Ready,
}

/// A message of the batch.
struct Published {
    id: String,
    is_returned: bool,
    confirmation: Option<Confirmation>,
}

/// Write [`Session::output`] to the broker, and give its bytes to [`Session::receive`]. Once the session
/// [is ready](Session::is_ready), call [`Session::publish`], and go on until [`Session::take_confirmations`] has
/// the result. An error ends the session.
pub(crate) struct Session {
    broker: AMQPUri,
    step: Step,
    frame_bytes: u32,
    /// The beginning of the next frame.
    input: Vec<u8>,
    pub(crate) output: Vec<u8>,
    batch: Vec<Published>,
    /// The delivery tag of the first message of the batch.
    first_tag: u64,
    /// The reason why the broker has stopped reading.
    pub(crate) blocked: Option<String>,
}

impl Session {
    pub(crate) fn new(broker: &AMQPUri) -> anyhow::Result<Session> {
        let mut session = Session {
            broker: broker.clone(),
            step: Step::Start,
            frame_bytes: FRAME_BYTES_MAX,
            input: Vec::new(),
            output: Vec::new(),
            batch: Vec::new(),
            first_tag: 1,
            blocked: None,
        };
        session.send(&AMQPFrame::ProtocolHeader(ProtocolVersion::amqp_0_9_1()))?;
        Ok(session)
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.step == Step::Ready
    }

    /// Whether these messages are the batch that waits for its confirmations.
    pub(crate) fn has_batch(&self, messages: &[Message<'_>]) -> bool {
        self.batch.iter().map(|own| &own.id).eq(messages.iter().map(|message| &message.id))
    }

    /// Begins a batch. The confirmations of a former one are ignored from now on.
    pub(crate) fn publish(
        &mut self,
        exchange: &str,
        messages: &[Message<'_>],
    ) -> anyhow::Result<()> {
        self.end_batch();
        for Message { routing_key, id, body } in messages {
            let publish = basic::Publish {
                exchange: ShortString::truncated(exchange),
                routing_key: ShortString::truncated(routing_key),
                // Otherwise the broker would confirm a message that it drops for lack of a queue.
                mandatory: true,
                immediate: false,
            };
            self.send(&AMQPFrame::Method(CHANNEL, AMQPClass::Basic(Basic::Publish(publish))))?;
            let properties = AMQPProperties::default()
                .with_content_type("application/json".into())
                .with_delivery_mode(PERSISTENT)
                .with_message_id(ShortString::truncated(id));
            let header = AMQPContentHeader {
                class_id: basic::CLASS_ID,
                body_size: body.len() as u64,
                properties,
            };
            self.send(&AMQPFrame::Header(CHANNEL, header))?;
            for part in body.as_bytes().chunks(self.frame_bytes as usize - FRAME_OVERHEAD) {
                self.send(&AMQPFrame::Body(CHANNEL, part.to_vec()))?;
            }
            self.batch.push(Published { id: id.clone(), is_returned: false, confirmation: None });
        }
        Ok(())
    }

    /// The confirmation of each message of the batch, once all have one.
    pub(crate) fn take_confirmations(&mut self) -> Option<Vec<Confirmation>> {
        let confirmations =
            self.batch.iter().map(|message| message.confirmation).collect::<Option<_>>()?;
        self.end_batch();
        Some(confirmations)
    }

    fn end_batch(&mut self) {
        self.first_tag += self.batch.len() as u64;
        self.batch.clear();
    }

    pub(crate) fn receive(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.input.extend_from_slice(bytes);
        while let Ok(len) = frame_len(self.input.as_slice()) {
            ensure!(len <= FRAME_BYTES_MAX.into(), NOT_AMQP);
            let Some(whole) = self.input.get(..usize::try_from(len)?) else { break };
            let (_, frame) = parse_frame(whole).map_err(|_| anyhow!(NOT_AMQP))?;
            self.input.drain(..usize::try_from(len)?);
            self.take(frame)?;
        }
        Ok(())
    }

    fn take(&mut self, frame: AMQPFrame) -> anyhow::Result<()> {
        match frame {
            AMQPFrame::Method(_, method) => return self.take_method(method),
            // Only a returned message comes to a publisher, and it precedes its confirmation.
            AMQPFrame::Header(_, header) => {
                let id = header.properties.message_id().as_ref().map(ShortString::as_str);
                let named = self.batch.iter_mut().filter(|own| Some(own.id.as_str()) == id);
                named.for_each(|message| message.is_returned = true);
            }
            AMQPFrame::Body(..) | AMQPFrame::Heartbeat => {}
            AMQPFrame::ProtocolHeader(_) | AMQPFrame::InvalidHeartbeat(_) => bail!(NOT_AMQP),
        }
        Ok(())
    }

    fn take_method(&mut self, method: AMQPClass) -> anyhow::Result<()> {
        match (self.step, method) {
            (_, AMQPClass::Connection(Connection::Close(close))) => bail!("{}", close.reply_text),
            (_, AMQPClass::Channel(Channel::Close(close))) => bail!("{}", close.reply_text),
            (_, AMQPClass::Connection(Connection::Blocked(blocked))) => {
                self.blocked = Some(blocked.reason.to_string());
            }
            (_, AMQPClass::Connection(Connection::Unblocked(_))) => self.blocked = None,
            (Step::Start, AMQPClass::Connection(Connection::Start(_))) => self.log_in()?,
            (Step::Tune, AMQPClass::Connection(Connection::Tune(tune))) => self.open(&tune)?,
            (Step::Connection, AMQPClass::Connection(Connection::OpenOk(_))) => {
                self.step = Step::Channel;
                let open = AMQPClass::Channel(Channel::Open(channel::Open {}));
                self.send(&AMQPFrame::Method(CHANNEL, open))?;
            }
            (Step::Channel, AMQPClass::Channel(Channel::OpenOk(_))) => {
                self.step = Step::Confirms;
                let select = AMQPClass::Confirm(Confirm::Select(confirm::Select { nowait: false }));
                self.send(&AMQPFrame::Method(CHANNEL, select))?;
            }
            (Step::Confirms, AMQPClass::Confirm(Confirm::SelectOk(_))) => self.step = Step::Ready,
            (Step::Ready, AMQPClass::Basic(Basic::Return(_))) => {}
            (Step::Ready, AMQPClass::Basic(Basic::Ack(ack))) => {
                self.settle(ack.delivery_tag, ack.multiple, Confirmation::Stored);
            }
            (Step::Ready, AMQPClass::Basic(Basic::Nack(nack))) => {
                self.settle(nack.delivery_tag, nack.multiple, Confirmation::Rejected);
            }
            (_, _) => bail!("it has sent a method out of turn"),
        }
        Ok(())
    }

    fn log_in(&mut self) -> anyhow::Result<()> {
        // Without these, RabbitMQ gives no reason when it refuses a password or stops reading.
        let mut capabilities = FieldTable::default();
        for name in ["authentication_failure_close", "connection.blocked"] {
            capabilities.insert(name.into(), AMQPValue::Boolean(true));
        }
        let mut client_properties = FieldTable::default();
        client_properties.insert("product".into(), AMQPValue::LongString("sbc".into()));
        client_properties.insert("capabilities".into(), AMQPValue::FieldTable(capabilities));
        let user = &self.broker.authority.userinfo;
        let start = connection::StartOk {
            client_properties,
            mechanism: "PLAIN".into(),
            response: format!("\0{}\0{}", user.username, user.password).into(),
            locale: "en_US".into(),
        };
        self.step = Step::Tune;
        self.send(&AMQPFrame::Method(0, AMQPClass::Connection(Connection::StartOk(start))))
    }

    fn open(&mut self, tune: &connection::Tune) -> anyhow::Result<()> {
        if tune.frame_max != 0 {
            self.frame_bytes = tune.frame_max.clamp(FRAME_BYTES_MIN, FRAME_BYTES_MAX);
        }
        // No heartbeats: nothing reads an idle connection, and the next batch finds out whether it is alive.
        let tuned =
            connection::TuneOk { channel_max: CHANNEL, frame_max: self.frame_bytes, heartbeat: 0 };
        self.send(&AMQPFrame::Method(0, AMQPClass::Connection(Connection::TuneOk(tuned))))?;
        let open = connection::Open { virtual_host: ShortString::truncated(&self.broker.vhost) };
        self.step = Step::Connection;
        self.send(&AMQPFrame::Method(0, AMQPClass::Connection(Connection::Open(open))))
    }

    /// Takes the verdict on a message, and with `multiple` on all before it. Verdicts come in any order.
    fn settle(&mut self, tag: u64, multiple: bool, verdict: Confirmation) {
        for (own_tag, message) in (self.first_tag..).zip(&mut self.batch) {
            if own_tag == tag || (multiple && own_tag < tag) {
                message.confirmation.get_or_insert(if message.is_returned {
                    Confirmation::Unroutable
                } else {
                    verdict
                });
            }
        }
    }

    fn send(&mut self, frame: &AMQPFrame) -> anyhow::Result<()> {
        self.output.extend(encode(frame)?);
        Ok(())
    }
}

pub(crate) fn encode(frame: &AMQPFrame) -> anyhow::Result<Vec<u8>> {
    Ok(gen_frame(frame)(WriteContext::from(Vec::new()))?.write)
}
