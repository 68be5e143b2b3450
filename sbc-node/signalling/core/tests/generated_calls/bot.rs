//! The real sessions of the gateway to bots, with a model of their table and of the bot.

use std::net::SocketAddr;
use std::time::Instant;

use sbc_bot_types::{BotProtocol, BotSettings, OutgoingCall};
use sbc_bots::session::{Input, LinkCommand, LinkEvent, Output, Session, Setup};
use sbc_bots::{ConnectError, Data, NewCall, Path};
use sbc_core::contract::{ComponentCommand, InternalCall, ShardCore};
use sbc_core::net::INTERNAL;
use sbc_core::shard::Core;
use sbc_core::sip::{self, Limits};

use crate::fault::{Checked, ensure, fail};
use crate::message::Message;
use crate::node;
use crate::script::{BOT, Party};
use crate::sdp::{Codec, Kind, Sdp};
use crate::session::Agreed;

/// The phone that gets the calls of a bot that is given up.
pub(crate) const ON_LOSS: usize = 3;

struct Call {
    call_id: String,
    session: Session,
    is_open: bool,
    /// The gateway's last SDP, and the last one of the core that it has accepted.
    own: Option<Sdp>,
    sbc: Option<Sdp>,
}

pub(crate) struct Gateway {
    protocol: BotProtocol,
    calls: Vec<Call>,
    sessions: u16,
    pub(crate) outbox: Vec<Message>,
    pub(crate) orders: Vec<ComponentCommand>,
    /// The bot refuses connections.
    pub(crate) is_down: bool,
    /// The messages to the bot, without its audio.
    pub(crate) told: Vec<String>,
    /// The time of the last tick, in the world's milliseconds.
    pub(crate) ticked_at: u64,
}

impl Gateway {
    pub(crate) fn new(party: &Party) -> Gateway {
        let is_wide = party.codecs == [Codec::G722];
        Gateway {
            protocol: if is_wide { BotProtocol::Vonage } else { BotProtocol::Twilio },
            calls: Vec::new(),
            sessions: 0,
            outbox: Vec::new(),
            orders: Vec::new(),
            is_down: false,
            told: Vec::new(),
            ticked_at: 0,
        }
    }

    fn setup(&mut self, call: String) -> Setup {
        let peer = node::peer_address(BOT);
        let settings = BotSettings {
            protocol: self.protocol,
            reconnects: true,
            on_loss: Some(node::number(ON_LOSS).into()),
            ..BotSettings::new("B".into(), peer, String::new())
        };
        self.sessions += 1;
        let port = SocketAddr::new(peer.ip(), 20_000 + 2 * self.sessions);
        Setup::new(settings, call, vec![port], self.sessions.into())
    }

    fn add(&mut self, call_id: &str, session: Session) {
        let call_id = call_id.to_owned();
        self.calls.push(Call { call_id, session, is_open: false, own: None, sbc: None });
    }

    pub(crate) fn call(&mut self, now: Instant, core: &mut Core, to: usize) -> Checked {
        let InternalCall { interface, call_id, id, .. } =
            core.name_internal_call().expect("an internal interface");
        let path = Path { shard: 0, interface, peer: node::peer_address(BOT) };
        let new = NewCall { path, sbc: INTERNAL, call_id, id: id.to_string() };
        let call = OutgoingCall {
            trunk: "B".to_owned(),
            to: node::number(to),
            caller: node::number(BOT),
            ..OutgoingCall::default()
        };
        let session = Session::calling(now, self.setup(new.id.clone()), &new, call);
        self.add(&new.call_id, session.expect("a valid call"));
        self.drain(now, None)
    }

    pub(crate) fn receive(&mut self, now: Instant, message: &Message) -> Checked {
        let parsed = sip::parse(message.to_string().into(), &Limits::default()).expect("SIP");
        let call_id = message.value("Call-ID");
        if let Some(call) = self.calls.iter_mut().find(|call| call.call_id == call_id) {
            call.session.handle(now, Input::Sip(Box::new(parsed)));
        } else if message.status().is_some() || message.method() == "ACK" {
            return Ok(());
        } else if message.method() != "INVITE" {
            self.outbox.push(message.response(200, "bot"));
        } else {
            self.orders.push(ComponentCommand::WatchDialog(parsed.from_tag().into()));
            match Session::invited(now, self.setup(call_id.to_owned()), &parsed) {
                Ok(session) => self.add(call_id, session),
                Err((status, _)) => self.outbox.push(message.response(status, "bot")),
            }
        }
        self.drain(now, Some(message))
    }

    pub(crate) fn link(&mut self, now: Instant, event: &LinkEvent) -> Checked {
        for call in &mut self.calls {
            call.session.handle(now, Input::Link(event.clone()));
        }
        self.drain(now, None)
    }

    /// The bot asks for a transfer to a party.
    pub(crate) fn transfer(&mut self, now: Instant, to: usize) -> Checked {
        let text =
            format!(r#"{{"event":"transfer","action":"transfer","to":"{}"}}"#, node::number(to));
        self.link(now, &LinkEvent::Data(Data::Text(text)))
    }

    pub(crate) fn tick(&mut self, now: Instant) -> Checked {
        self.calls.iter_mut().for_each(|call| call.session.handle(now, Input::Tick));
        self.drain(now, None)
    }

    /// The gateway ends with its node.
    pub(crate) fn die(&mut self) {
        self.calls.clear();
        self.outbox.clear();
        self.orders.clear();
    }

    fn drain(&mut self, now: Instant, received: Option<&Message>) -> Checked {
        for call in &mut self.calls {
            while let Some(output) = call.session.poll() {
                let mut event = None;
                match output {
                    Output::Sip(data) => {
                        let Some(message) = str::from_utf8(&data).ok().and_then(Message::read)
                        else {
                            fail!("a message of the gateway is malformed", "{data:?}");
                        };
                        call.own = message.sdp().map(Sdp::read).transpose()?.or(call.own.take());
                        self.outbox.push(message);
                    }
                    Output::Relay(..) => {
                        call.sbc = received.and_then(Message::sdp).map(Sdp::read).transpose()?;
                    }
                    Output::Link(LinkCommand::Connect(_)) => {
                        call.is_open = !self.is_down;
                        let refused = LinkEvent::Failed(ConnectError::Unreachable);
                        event = Some(if self.is_down { refused } else { LinkEvent::Opened });
                    }
                    Output::Link(LinkCommand::Probe(_)) => event = Some(LinkEvent::Reached),
                    Output::Link(LinkCommand::Ping) => event = Some(LinkEvent::Pong),
                    Output::Link(LinkCommand::Close(_)) => call.is_open = false,
                    Output::Link(LinkCommand::Text(text)) => {
                        // The bot's first order takes the call.
                        if text.contains("from_number") {
                            let clear = r#"{"event":"clear","action":"clear"}"#;
                            event = Some(LinkEvent::Data(Data::Text(clear.to_owned())));
                        }
                        self.told.push(text);
                    }
                    Output::Report(tag, report) => {
                        self.orders.push(ComponentCommand::Bot(tag.into(), report))
                    }
                    Output::ThirdParty(tag, action) => {
                        self.orders.push(ComponentCommand::ThirdParty(tag.into(), action))
                    }
                    Output::Link(LinkCommand::Audio(_))
                    | Output::Script(_)
                    | Output::Rtp(_)
                    | Output::Begun(_) => {}
                    Output::Consultation(_) | Output::Note(_) => {
                        unreachable!("no step transfers warmly")
                    }
                }
                event.into_iter().for_each(|event| call.session.handle(now, Input::Link(event)));
            }
        }
        self.calls.retain(|call| call.session.deadline().is_some());
        Ok(())
    }

    pub(crate) fn calls(&self) -> usize {
        self.calls.len()
    }

    /// A bot in a call has one session, with an open WebSocket. Any other has none.
    pub(crate) fn check(&self, is_in_call: bool) -> Checked {
        let open: Vec<bool> = self.calls.iter().map(|call| call.is_open).collect();
        let expected = Vec::from_iter(is_in_call.then_some(true));
        ensure!(open == expected, "a bot has the wrong connections", "{open:?}");
        Ok(())
    }

    pub(crate) fn stream(&self, kind: Kind) -> Option<Agreed<'_>> {
        let Call { own, sbc, .. } = self.calls.last()?;
        let streams = own.as_ref()?.streams.iter().zip(&sbc.as_ref()?.streams);
        let mut streams = streams.map(|(own, sbc)| Agreed { own, sbc, transport: None });
        streams.find(|it| it.own.kind == kind && it.own.is_active() && it.sbc.is_active())
    }
}
