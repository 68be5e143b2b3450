//! One gateway between a scripted SMSC and the rows in memory. `rusmpp` reads and writes the SMSC's PDUs.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rusmpp::decode::DecodeWithLength as _;
use rusmpp::encode::{Encode as _, Length as _};
use rusmpp::pdus::{BindTransceiverResp, DeliverSm, SubmitSm, SubmitSmResp};
use rusmpp::types::OctetString;
use rusmpp::{Command, CommandStatus, Pdu};
use sbc_config::interconnect::SmscConfig;
use sbc_contract::net::{Flow, INTERNAL, InterfaceId, Transport};
use sbc_contract::sip::{self, Limits, parse};
use sbc_contract::{Cdr, DeliveryStatus, TEXT_SENDER_HEADER, TextSender, WallClock};
use sbc_runtime::text_credit::TextCharge;
use sbc_table::{Memory, RowUpdates, Terms, Write};

use super::{MOBILE, config, start};
use crate::{Gateway, Input, Line, NodeMembership, Origin, Output};

pub(super) struct Alone {
    pub(super) gateway: Gateway,
    pub(super) now: WallClock,
    pub(super) memory: Memory,
    /// Each row that was written, as its name and its value.
    pub(super) stored: Vec<String>,
    pub(super) is_connected: bool,
    pub(super) fails_writes: bool,
    pub(super) unconfirmed: Vec<Write>,
    pub(super) sent: Vec<Command>,
    /// The line on which the SMSC writes.
    pub(super) line: Line,
    pub(super) sender: TextSender,
    pub(super) responses: Vec<u16>,
    pub(super) requests: Vec<Bytes>,
    pub(super) records: Vec<Cdr>,
    pub(super) debits: Vec<(String, TextCharge)>,
    pub(super) refunds: Vec<u32>,
}

pub(super) fn encode(command: &Command) -> Vec<u8> {
    let mut bytes = vec![0; command.length()];
    command.encode(&mut bytes);
    [&u32::try_from(bytes.len() + 4).unwrap().to_be_bytes()[..], &bytes].concat()
}

impl Alone {
    pub(super) fn new() -> Alone {
        Alone::with(config())
    }

    pub(super) fn with(config: SmscConfig) -> Alone {
        let now = start();
        let (memory, stored, sent, responses, requests, records, debits, refunds) =
            Default::default();
        let (trunk, user) = ("phones".to_owned(), "10@a.example".to_owned());
        let mut alone = Alone {
            gateway: Gateway::new(config, 2, now, 1),
            now,
            memory,
            stored,
            is_connected: false,
            fails_writes: false,
            unconfirmed: Vec::new(),
            sent,
            line: Line::Main,
            sender: TextSender { trunk, user, ..TextSender::default() },
            responses,
            requests,
            records,
            debits,
            refunds,
        };
        alone.run(None);
        alone
    }

    pub(super) fn bound() -> Alone {
        Alone::new().binds()
    }

    pub(super) fn binds(mut self) -> Alone {
        self.answer(CommandStatus::EsmeRok, BindTransceiverResp::default().into());
        self
    }

    pub(super) fn run(&mut self, input: Option<Input>) {
        let membership = NodeMembership { has_lease: true, live_nodes: Vec::new() };
        let mut inputs = Vec::from_iter(input);
        loop {
            self.gateway.handle(self.now, &membership, inputs.drain(..));
            while let Some(output) = self.gateway.poll() {
                inputs.extend(self.carry_out(output));
            }
            let updates = self.memory.updates(0);
            inputs.extend((!updates.is_empty()).then_some(Input::Rows(updates)));
            if inputs.is_empty() {
                return;
            }
        }
    }

    fn carry_out(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::Write(write) if self.fails_writes => {
                self.unconfirmed.push(write.clone());
                let written = vec![(write.name, false)];
                return Some(Input::Rows(RowUpdates { written, ..RowUpdates::default() }));
            }
            Output::Write(write) => {
                let value = write.value.as_deref().map(String::from_utf8_lossy);
                self.stored.extend(value.map(|value| format!("{} = {value}", write.name)));
                self.memory.write(0, write);
            }
            Output::Response(_, data) => {
                self.responses.extend(parse(data, &Limits::NONE).unwrap().status())
            }
            Output::Request(request) => self.requests.push(request.encode("c")),
            Output::Connect(line) => {
                self.is_connected = true;
                return Some(Input::Connected(line));
            }
            Output::Send(_, mut data) => {
                while let Some(head) = data.first_chunk() {
                    let frame = data.split_to(u32::from_be_bytes(*head) as usize);
                    let read = Command::decode(&mut BytesMut::from(&frame[4..]), frame.len() - 4);
                    self.sent.push(read.unwrap().0);
                }
            }
            Output::Close => self.is_connected = false,
            Output::Debit(name, charge) => self.debits.push((name, charge)),
            Output::Refund(_, parts) => self.refunds.push(parts),
            Output::Record(cdr) => self.records.push(*cdr),
        }
        None
    }

    /// Writes a row as another gateway would.
    pub(super) fn put(&mut self, name: &str, value: &str) {
        let (name, value) = (name.to_owned(), Some(value.to_owned().into()));
        self.memory.write(0, Write { name, value, terms: Terms::Always { lifetime: None } });
        let updates = RowUpdates { written: Vec::new(), ..self.memory.updates(0) };
        self.run(Some(Input::Rows(updates)));
    }

    pub(super) fn pass_s(&mut self, seconds: u64) {
        self.now.at += Duration::from_secs(seconds);
        self.now.unix_ms += seconds * 1_000;
        self.run(None);
    }

    /// Lets time pass while the SMSC answers each `enquire_link`.
    pub(super) fn live_s(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.pass_s(1);
            if let Some(at) = self.sent.iter().position(|it| it.pdu() == Some(&Pdu::EnquireLink)) {
                let sequence = self.sent.remove(at).sequence_number();
                self.says(CommandStatus::EsmeRok, sequence, Pdu::EnquireLinkResp);
            }
        }
    }

    fn sip(&mut self, data: Bytes) {
        let (interface, transport) = (InterfaceId(0), Transport::Udp);
        let flow =
            Flow { interface, transport, local: INTERNAL, remote: config().peer, conn: None };
        self.run(Some(Input::Sip(Origin { shard: 0, flow }, data)));
    }

    pub(super) fn write(&mut self, branch: usize, to: &str, text: &str) {
        let request = format!(
            "MESSAGE sip:{to}@h SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bK{branch}\r\n\
             From: <sip:+4930@h>;tag=1\r\nTo: <sip:{to}@h>\r\nCall-ID: c\r\nCSeq: 1 MESSAGE\r\n\
             {TEXT_SENDER_HEADER}: {}\r\nContent-Type: text/plain\r\n\r\n{text}",
            self.sender
        );
        self.sip(request.into());
    }

    pub(super) fn says(&mut self, status: CommandStatus, sequence: u32, pdu: Pdu) {
        let data = encode(&Command::new(status, sequence, pdu));
        self.run(Some(Input::Received(self.line, data.into())));
    }

    /// Answers the oldest PDU of the gateway.
    pub(super) fn answer(&mut self, status: CommandStatus, pdu: Pdu) {
        let sequence = self.sent.remove(0).sequence_number();
        self.says(status, sequence, pdu);
    }

    pub(super) fn refuse(&mut self, status: CommandStatus) {
        self.answer(status, Pdu::GenericNack);
    }

    pub(super) fn take(&mut self, id: &str) {
        let response = SubmitSmResp::builder().message_id(id.parse().unwrap()).build();
        self.answer(CommandStatus::EsmeRok, response.into());
    }

    /// The submits that have no response yet.
    pub(super) fn submits(&self) -> Vec<&SubmitSm> {
        let submits = self.sent.iter().filter_map(|command| match command.pdu() {
            Some(Pdu::SubmitSm(submit)) => Some(submit),
            Some(_) | None => None,
        });
        submits.collect()
    }

    /// Sends a `deliver_sm`, one byte at a time.
    pub(super) fn deliver(&mut self, class: u8, data: &[u8]) {
        let message = DeliverSm::builder()
            .source_addr(MOBILE.parse().unwrap())
            .destination_addr("+4930".parse().unwrap())
            .esm_class(class.into())
            .short_message(OctetString::from_vec(data.into()).unwrap());
        for byte in encode(&Command::new(CommandStatus::EsmeRok, 7, Pdu::from(message.build()))) {
            self.run(Some(Input::Received(self.line, vec![byte].into())));
        }
    }

    /// Answers the gateway's requests, and returns their bodies.
    pub(super) fn read(&mut self, status: u16) -> Vec<String> {
        let mut bodies = Vec::new();
        while !self.requests.is_empty() {
            let request = parse(self.requests.remove(0), &Limits::NONE).unwrap();
            bodies.push(String::from_utf8_lossy(request.body()).into_owned());
            self.sip(sip::response(&request, status, "", Some("t"), None).finish());
        }
        bodies
    }

    /// The fate and the parts to bill of each record.
    pub(super) fn fates(&self) -> Vec<(DeliveryStatus, u32)> {
        let texts = self.records.iter().filter_map(|cdr| cdr.billing.sms.as_ref());
        texts.map(|text| (text.delivery_status, text.parts)).collect()
    }
}
