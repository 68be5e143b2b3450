//! The callers and the bot. A caller's frame begins with the time at which it was sent. The audio of a bot's
//! turn has one value, which differs from that of the turn before.

use std::collections::HashMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use futures_util::{SinkExt as _, StreamExt as _};
use media_dsp::Header;
use parking_lot::Mutex;
use sbc_kit::dialog::Dialog;
use sbc_kit::message::{header, is_final, media_of, status};
use sbc_kit::phone::Phone;
use sbc_tests::net::{Net, inside, socket_in};
use sbc_tests::three::LONG;
use tokio::net::{TcpStream, UdpSocket};
use tokio::runtime::Runtime;
use tokio::time::interval;
use tokio_tungstenite::tungstenite::Message;

const FRAME: Duration = Duration::from_millis(20);
const SILENCE: u8 = 0xff;
/// The bot speaks at one step, and clears at the next. The odd length moves it against the SBC's frames.
const STEP: Duration = Duration::from_millis(1_003);

#[derive(Default)]
pub(crate) struct Samples {
    /// From a caller's packet to its message at the bot.
    pub(crate) to_bot: Vec<Duration>,
    /// From the bot's message to its first packet at the caller.
    pub(crate) to_caller: Vec<Duration>,
    /// From `clear` to the first silent packet at the caller.
    pub(crate) clear: Vec<Duration>,
    /// The callers' packets.
    pub(crate) sent: usize,
}

struct Shared {
    began: Instant,
    /// The bots of this many callers misbehave, and give no samples.
    bad_bots: usize,
    samples: Mutex<Samples>,
    /// For each caller, the value of the samples that the bot has last asked for, and when.
    awaited: Mutex<HashMap<usize, (u8, Instant)>>,
    /// For each resumed connection, the time of its first frame of the caller.
    heard_again: Mutex<Vec<Instant>>,
}

/// They talk until this is dropped.
pub(crate) struct Parties {
    pub(crate) calls: usize,
    shared: Arc<Shared>,
    _runtime: Runtime,
}

impl Parties {
    /// Makes calls one after another, up to `calls_max` or until the SBC refuses one.
    pub(crate) fn start(net: &Net, sbc: &str, calls_max: usize, bad_bots: usize) -> Parties {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().expect("a runtime");
        let (samples, awaited, heard_again) = Default::default();
        let shared =
            Arc::new(Shared { began: Instant::now(), bad_bots, samples, awaited, heard_again });
        let listener = inside(&net.ns("in"), || TcpListener::bind("10.2.0.10:8080"));
        runtime.spawn(serve(listener.expect("a port"), Arc::clone(&shared)));
        let phone = Phone::new(socket_in(&net.ns("out"), "10.1.0.10:5060"));
        let mut calls = 0;
        for caller in 0..calls_max {
            let socket = socket_in(&net.ns("out"), "10.1.0.10:0");
            let media = socket.local_addr().expect("bound");
            let Some(answer) = call(&phone, sbc, caller, media) else { break };
            calls += 1;
            socket.connect((sbc, media_of(&answer).port())).expect("a route");
            runtime.spawn(talk(socket, caller, Arc::clone(&shared)));
        }
        Parties { calls, shared, _runtime: runtime }
    }

    pub(crate) fn take_samples(&self) -> Samples {
        std::mem::take(&mut self.shared.samples.lock())
    }

    pub(crate) fn heard_again(&self) -> Vec<Instant> {
        self.shared.heard_again.lock().clone()
    }
}

/// Returns the SBC's answer, or `None` for a refusal.
fn call(phone: &Phone, sbc: &str, caller: usize, media: SocketAddr) -> Option<String> {
    let (own, id) = (format!("sip:{caller}@{}", phone.address), format!("call-{caller}"));
    let mut dialog = Dialog { seq: 1, ..Dialog::new(&id, &own, "a", &format!("sip:2000@{sbc}")) };
    let (ip, port) = (media.ip(), media.port());
    let sdp = format!(
        "v=0\r\no=- 1 1 IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\nm=audio {port} RTP/AVP 0 101\r\n\
         a=rtpmap:101 telephone-event/8000\r\n"
    );
    phone.send((sbc, 5_060), &dialog.request("INVITE", &phone.via(&id)).contact(&own).sdp(&sdp));
    let (answer, _) = phone
        .wait("an answer", LONG, |message| is_final(message) && header(message, "Call-ID") == id);
    if status(&answer) != Some(200) {
        return None;
    }
    dialog.follow(&answer);
    phone.send((sbc, 5_060), &dialog.request("ACK", &phone.via(&format!("ack{id}"))).end());
    Some(answer)
}

async fn talk(socket: std::net::UdpSocket, caller: usize, shared: Arc<Shared>) {
    socket.set_nonblocking(true).expect("non-blocking");
    let socket = UdpSocket::from_std(socket).expect("a socket");
    let mut header = Header { ssrc: 7, ..Header::default() };
    let (mut frames, mut packet, mut heard) = (interval(FRAME), [0; 200], SILENCE);
    loop {
        tokio::select! {
            _ = frames.tick() => {
                let mut frame = [0; 160];
                frame[..16].copy_from_slice(&shared.began.elapsed().as_micros().to_be_bytes());
                header.sequence = header.sequence.wrapping_add(1);
                header.timestamp += 160;
                // No node may have the address at the moment.
                drop(socket.try_send(&header.packet(&frame, 0)));
                shared.samples.lock().sent += usize::from(caller >= shared.bad_bots);
            }
            Ok(172) = socket.recv(&mut packet) => {
                if std::mem::replace(&mut heard, packet[12]) != heard {
                    shared.note_change(caller, heard);
                }
            }
        }
    }
}

impl Shared {
    fn note_change(&self, caller: usize, heard: u8) {
        let awaited = self.awaited.lock().get(&caller).copied();
        let Some((_, since)) = awaited.filter(|(value, _)| *value == heard) else { return };
        let samples = &mut *self.samples.lock();
        let times = if heard == SILENCE { &mut samples.clear } else { &mut samples.to_caller };
        times.push(since.elapsed());
    }

    /// Returns whether a message has a frame of the caller, and not the SBC's silence.
    fn note_frame(&self, text: &str) -> bool {
        // A JSON parser would take much of the core.
        let Some(start) = value_of("payload", text).and_then(|all| all.get(..24)) else {
            return false;
        };
        let start = BASE64.decode(start.as_bytes()).expect("base64");
        let sent_us = u128::from_be_bytes(*start.first_chunk().expect("18 bytes"));
        let Ok(sent_us) = u64::try_from(sent_us) else { return false };
        self.samples.lock().to_bot.push(self.began.elapsed() - Duration::from_micros(sent_us));
        true
    }
}

fn value_of<'a>(key: &str, text: &'a str) -> Option<&'a str> {
    text[text.find(key)? + key.len()..].split('"').nth(2)
}

async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    listener.set_nonblocking(true).expect("non-blocking");
    let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(converse(stream, Arc::clone(&shared)));
    }
}

async fn converse(stream: TcpStream, shared: Arc<Shared>) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let config = tokio_tungstenite::tungstenite::protocol::WebSocketConfig::default();
    let accepted =
        tokio_tungstenite::accept_async_with_config(stream, Some(config.read_buffer_size(4_096)));
    let mut socket = accepted.await.ok()?;
    let start = socket.by_ref().skip(1).next().await?.ok()?.into_text().ok()?;
    let caller: usize = value_of("from_number", &start)?.parse().ok()?;
    // Its first order takes the call.
    socket.send(Message::text(r#"{"event":"clear"}"#)).await.ok()?;
    if caller < shared.bad_bots {
        // It reads nothing, and floods with small or with large nonsense.
        let nonsense =
            Message::text("[".repeat(if caller.is_multiple_of(2) { 10 } else { 500_000 }));
        loop {
            socket.send(nonsense.clone()).await.ok()?;
        }
    }
    let mut awaits_caller = start.contains("resumed");
    let speech = [1, 2].map(|value| {
        let payload = BASE64.encode(&[value; 16_000]);
        Message::text(format!(r#"{{"event":"media","media":{{"payload":"{payload}"}}}}"#))
    });
    let (mut steps, mut step) = (interval(STEP), 0_usize);
    loop {
        tokio::select! {
            _ = steps.tick() => {
                let (value, message) = match step % 4 {
                    0 => (1, speech[0].clone()),
                    2 => (2, speech[1].clone()),
                    _ => (SILENCE, Message::text(r#"{"event":"clear"}"#)),
                };
                step += 1;
                shared.awaited.lock().insert(caller, (value, Instant::now()));
                socket.send(message).await.ok()?;
            }
            message = socket.next() => {
                if let Message::Text(text) = message?.ok()?
                    && shared.note_frame(&text)
                    && std::mem::take(&mut awaits_caller)
                {
                    shared.heard_again.lock().push(Instant::now());
                }
            }
        }
    }
}
