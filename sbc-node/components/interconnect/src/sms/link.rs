//! One connection to a message centre: requests and their responses, in both directions.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use rusmpp::pdus::DeliverSmResp;
use rusmpp::{Command, CommandStatus, Pdu};
use sbc_stream::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::pdu::{self, Delivery};

const ANSWER_WITHIN: Duration = Duration::from_secs(20);
const ENQUIRE_EVERY: Duration = Duration::from_secs(30);
/// A header, and a `message_payload` of the largest size with its other fields.
const PDU_BYTES: std::ops::RangeInclusive<usize> = 16..=68 * 1024;
const IS_RESPONSE: u32 = 1 << 31;
const DELIVER_SM: u32 = 5;

pub(super) struct Link {
    writer: tokio::sync::Mutex<WriteHalf<Stream>>,
    pending: Mutex<HashMap<u32, oneshot::Sender<Response>>>,
    sequence: AtomicU32,
}

pub(super) struct Response {
    pub(super) status: CommandStatus,
    /// The id of a submitted message.
    pub(super) id: Option<String>,
}

/// A message of the centre, and the sequence number for [`Link::acknowledge`].
pub(super) type Delivered = (u32, Delivery);

impl Link {
    pub(super) fn new(stream: Stream) -> (Link, ReadHalf<Stream>) {
        let (reader, writer) = tokio::io::split(stream);
        (
            Link { writer: writer.into(), pending: Mutex::default(), sequence: AtomicU32::new(0) },
            reader,
        )
    }

    async fn write(&self, status: CommandStatus, sequence: u32, pdu: Pdu) -> anyhow::Result<()> {
        let bytes = pdu::encode(&Command::new(status, sequence, pdu));
        let writing = async {
            let mut writer = self.writer.lock().await;
            writer.write_all(&bytes).await?;
            writer.flush().await
        };
        Ok(timeout(ANSWER_WITHIN, writing).await.context("it takes no data")??)
    }

    /// Sends a request. After an error the connection is of no further use.
    pub(super) async fn request(&self, pdu: Pdu) -> anyhow::Result<Response> {
        // SMPP 3.4 §5.1.4
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed) % 0x7fff_ffff + 1;
        let (sender, response) = oneshot::channel();
        self.pending.lock().insert(sequence, sender);
        self.write(CommandStatus::EsmeRok, sequence, pdu).await?;
        let response = timeout(ANSWER_WITHIN, response).await;
        Ok(response.ok().with_context(|| format!("no response within {ANSWER_WITHIN:?}"))??)
    }

    /// Responds to a `deliver_sm`.
    pub(super) async fn acknowledge(
        &self,
        sequence: u32,
        status: CommandStatus,
    ) -> anyhow::Result<()> {
        self.write(status, sequence, DeliverSmResp::default().into()).await
    }

    /// Asks regularly whether the centre is still there.
    pub(super) async fn enquire(&self) -> anyhow::Result<Infallible> {
        loop {
            sleep(ENQUIRE_EVERY).await;
            self.request(Pdu::EnquireLink).await?;
        }
    }

    /// Reads until the connection ends.
    pub(super) async fn read(
        &self,
        mut reader: ReadHalf<Stream>,
        delivered: mpsc::Sender<Delivered>,
    ) -> anyhow::Result<Infallible> {
        loop {
            let length = reader.read_u32().await.context("the connection has ended")? as usize;
            ensure!(PDU_BYTES.contains(&length), "it does not speak SMPP");
            let mut bytes = vec![0; length - 4];
            reader.read_exact(&mut bytes).await.context("the connection has ended")?;
            // The header is read here, so that a PDU with a malformed body gets its response too.
            let mut words = bytes.as_chunks().0.iter().copied().map(u32::from_be_bytes);
            let [id, status, sequence] = std::array::from_fn(|_| words.next().unwrap_or(0));
            let command = pdu::decode(&bytes);
            match command.as_ref().and_then(Command::pdu) {
                pdu if id & IS_RESPONSE != 0 => {
                    let id = match pdu {
                        Some(Pdu::SubmitSmResp(it)) => Some(it.message_id().as_str().to_owned()),
                        Some(_) | None => None,
                    };
                    if let Some(waiter) = self.pending.lock().remove(&sequence) {
                        let _ = waiter.send(Response { status: status.into(), id });
                    }
                }
                Some(Pdu::DeliverSm(message)) if let Some(delivery) = pdu::delivery(message) => {
                    if delivered.try_send((sequence, delivery)).is_err() {
                        self.acknowledge(sequence, CommandStatus::EsmeRxTAppn).await?;
                    }
                }
                _ if id == DELIVER_SM => {
                    self.acknowledge(sequence, CommandStatus::EsmeRxPAppn).await?
                }
                Some(Pdu::EnquireLink) => {
                    self.write(CommandStatus::EsmeRok, sequence, Pdu::EnquireLinkResp).await?;
                }
                Some(Pdu::Unbind) => {
                    self.write(CommandStatus::EsmeRok, sequence, Pdu::UnbindResp).await?;
                    bail!("it has ended the bind");
                }
                Some(Pdu::AlertNotification(_)) => {}
                Some(_) | None => {
                    self.write(CommandStatus::EsmeRinvcmdid, sequence, Pdu::GenericNack).await?;
                }
            }
        }
    }
}
