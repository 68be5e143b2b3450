//! `sbcctl call`: places one call through an SBC over UDP and reports the result. It tests an
//! installation: one call, silence as audio, a BYE.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use sbc_sip::sip::{Builder, CSeq, HeaderName, Limits, Message, Method, parse};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

use super::Failure;
use super::run::Done;

/// RFC 3261 T1 and T2.
const T1: Duration = Duration::from_millis(500);
const T2: Duration = Duration::from_secs(4);
/// The timeout for the response to a CANCEL, and then for that to its INVITE.
const LAST_ANSWERS: Duration = Duration::from_secs(4);
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// 20 ms of G.711.
const FRAME: Duration = Duration::from_millis(20);
const FRAME_SAMPLES: u32 = 160;

#[derive(clap::Args)]
pub(super) struct Call {
    /// The URI to call.
    uri: String,
    /// HOST:PORT of the SBC that the INVITE goes to.
    #[arg(long)]
    via: String,
    /// The caller's URI.
    #[arg(long, default_value = "sip:test@test.invalid")]
    from: String,
    /// Seconds to talk.
    #[arg(long, default_value_t = 2)]
    talk: u64,
    /// Seconds to wait for an answer.
    #[arg(long, default_value_t = 20)]
    timeout: u64,
    /// Accept any final answer, which shows that the SBC is running.
    #[arg(long)]
    any_answer: bool,
}

pub(super) async fn run(call: Call) -> Done {
    let failed = |e: std::io::Error| Failure::Unreachable(format!("{}: {e}", call.via));
    let via = tokio::net::lookup_host(&call.via).await.map_err(failed)?.next();
    let via = via.ok_or_else(|| Failure::Unreachable(format!("{}: no address", call.via)))?;
    let socket = bind_towards(via).await.map_err(failed)?;
    let media = UdpSocket::bind((socket.local_addr().map_err(failed)?.ip(), 0)).await;
    let media = media.map_err(failed)?;
    let mut leg = Leg::new(&call, socket, media).map_err(failed)?;
    let answer = leg.invite(Duration::from_secs(call.timeout)).await?;
    let status = answer.status().unwrap_or(0);
    println!("INVITE {}: {status}", call.uri);
    if !(200..300).contains(&status) {
        leg.ack_refusal(&answer).await?;
        return match call.any_answer {
            true => Ok(()),
            false => Err(Failure::Refused(format!("the call was answered {status}"))),
        };
    }
    leg.confirm(&answer).await?;
    let received = leg.talk(&answer, Duration::from_secs(call.talk)).await;
    let bye = leg.bye().await?;
    println!("talked {} s, {received} RTP packets heard, BYE: {bye}", call.talk);
    match bye {
        200..300 => Ok(()),
        _ => Err(Failure::Refused(format!("BYE was answered {bye}"))),
    }
}

/// A socket whose local address is the one that `peer` sees, unless there is NAT.
async fn bind_towards(peer: SocketAddr) -> std::io::Result<UdpSocket> {
    let any = if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(peer).await?;
    Ok(socket)
}

/// The outcome of a request.
enum RequestEnd {
    Final(Box<Message>),
    /// There were only provisional responses.
    Ringing,
    Silence,
}

impl RequestEnd {
    fn message(self) -> Result<Message, Failure> {
        match self {
            RequestEnd::Final(message) => Ok(*message),
            RequestEnd::Ringing => Err(Failure::Unreachable("no final answer".to_owned())),
            RequestEnd::Silence => Err(Failure::Unreachable("no answer".to_owned())),
        }
    }
}

/// Our side of the call.
struct Leg {
    socket: UdpSocket,
    media: UdpSocket,
    local: SocketAddr,
    uri: String,
    from: String,
    to: String,
    call_id: String,
    cseq: u32,
    /// The destination of in-dialog requests: the remote target and the route set.
    target: String,
    route: Vec<String>,
}

impl Leg {
    fn new(call: &Call, socket: UdpSocket, media: UdpSocket) -> std::io::Result<Leg> {
        let local = socket.local_addr()?;
        Ok(Leg {
            socket,
            media,
            local,
            uri: call.uri.clone(),
            from: format!("<{}>;tag={:08x}", call.from, rand::random::<u32>()),
            to: format!("<{}>", call.uri),
            call_id: format!("{:016x}@{}", rand::random::<u64>(), local.ip()),
            cseq: 1,
            target: call.uri.clone(),
            route: Vec::new(),
        })
    }

    fn branch() -> String {
        format!("z9hG4bK{:016x}", rand::random::<u64>())
    }

    fn request(&self, method: &Method, uri: &str, branch: &str, to: &str) -> Builder {
        let mut out = Builder::request(method, uri);
        out.header(
            HeaderName::Via,
            format!("SIP/2.0/UDP {};branch={branch};rport", self.local).as_str(),
        );
        out.header(HeaderName::MaxForwards, "70");
        for route in &self.route {
            out.header(HeaderName::Route, route.as_str());
        }
        out.header(HeaderName::From, self.from.as_str());
        out.header(HeaderName::To, to);
        out.header(HeaderName::CallId, self.call_id.as_str());
        out.header(HeaderName::CSeq, format!("{} {method}", self.cseq).as_str());
        out.header(HeaderName::Contact, format!("<sip:test@{}>", self.local).as_str());
        out
    }

    /// Sends a request, with retransmissions, until there is a final answer.
    async fn exchange(
        &self,
        request: &Bytes,
        method: &Method,
        within: Duration,
    ) -> Result<RequestEnd, Failure> {
        let end = Instant::now() + within;
        let invite = *method == Method::Invite;
        let (mut pause, mut ringing) = (T1, false);
        loop {
            if !(invite && ringing) {
                self.send(request).await?;
            }
            let again = (Instant::now() + pause).min(end);
            pause = if invite { pause * 2 } else { (pause * 2).min(T2) };
            while let Some(answer) = self.answer(method, again).await? {
                if answer.status().is_some_and(|status| status >= 200) {
                    return Ok(RequestEnd::Final(Box::new(answer)));
                }
                ringing = true;
            }
            if Instant::now() >= end {
                return Ok(if ringing { RequestEnd::Ringing } else { RequestEnd::Silence });
            }
        }
    }

    /// The next response to a request of this method; `None` if none comes in time.
    async fn answer(&self, method: &Method, until: Instant) -> Result<Option<Message>, Failure> {
        let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok(received) = timeout_at(until, self.socket.recv(&mut bytes)).await {
            let length = received.map_err(|e| Failure::Unreachable(e.to_string()))?;
            let data = Bytes::copy_from_slice(bytes.get(..length).unwrap_or_default());
            let Ok(message) = parse(data, &Limits::default()) else { continue };
            let ours = |c: CSeq<'_>| c.number == self.cseq && c.method == method.as_str();
            if message.status().is_some() && message.cseq().is_ok_and(ours) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    async fn invite(&mut self, within: Duration) -> Result<Message, Failure> {
        let port = self.media.local_addr().map_or(0, |a| a.port());
        let family = if self.local.is_ipv4() { "IP4" } else { "IP6" };
        let ip = self.local.ip();
        let sdp = format!(
            "v=0\r\no=- 1 1 IN {family} {ip}\r\ns=-\r\nc=IN {family} {ip}\r\nt=0 0\r\n\
             m=audio {port} RTP/AVP 0 8\r\na=rtpmap:0 PCMU/8000\r\na=rtpmap:8 PCMA/8000\r\n\
             a=sendrecv\r\n"
        );
        let branch = Leg::branch();
        let request = self.request(&Method::Invite, &self.uri, &branch, &self.to);
        let request = request.finish_with("application/sdp", sdp.as_bytes());
        let outcome = self.exchange(&request, &Method::Invite, within).await?;
        if matches!(outcome, RequestEnd::Ringing) {
            self.cancel(&branch).await?;
        }
        outcome.message()
    }

    /// Cancels the INVITE (RFC 3261 §9.1), so that the phone stops ringing. If somebody answers at
    /// that moment, the call is ended.
    async fn cancel(&mut self, branch: &str) -> Done {
        let cancel = self.request(&Method::Cancel, &self.uri, branch, &self.to).finish();
        self.exchange(&cancel, &Method::Cancel, LAST_ANSWERS).await?;
        let until = Instant::now() + LAST_ANSWERS;
        while let Some(answer) = self.answer(&Method::Invite, until).await? {
            match answer.status() {
                Some(200..300) => {
                    self.confirm(&answer).await?;
                    return self.bye().await.map(|_| ());
                }
                Some(300..) => return self.ack_refusal(&answer).await,
                Some(_) | None => {}
            }
        }
        Ok(())
    }

    /// Sends the ACK of a refusal, which has the INVITE's branch (RFC 3261 §17.1.1.3).
    async fn ack_refusal(&self, answer: &Message) -> Done {
        let branch = answer.via().map(|via| via.branch().to_owned());
        let to = answer.header(HeaderName::To).unwrap_or(&self.to).to_owned();
        let ack = self.request(&Method::Ack, &self.uri, &branch.unwrap_or_default(), &to).finish();
        self.send(&ack).await
    }

    /// Sets up the dialog (RFC 3261 §12.1.2) and sends the ACK (§13.2.2.4).
    async fn confirm(&mut self, answer: &Message) -> Done {
        answer.header(HeaderName::To).unwrap_or_default().clone_into(&mut self.to);
        if let Ok(Some(contact)) = answer.contact()
            && let Ok(uri) = contact.uri()
        {
            uri.as_str().clone_into(&mut self.target);
        }
        self.route = answer.values(HeaderName::RecordRoute).map(str::to_owned).collect();
        self.route.reverse();
        let ack = self.request(&Method::Ack, &self.target, &Leg::branch(), &self.to).finish();
        self.send(&ack).await
    }

    async fn send(&self, message: &Bytes) -> Done {
        let sent = self.socket.send(message).await;
        sent.map(|_| ()).map_err(|e| Failure::Unreachable(e.to_string()))
    }

    /// Sends silence and counts what comes back.
    async fn talk(&self, answer: &Message, time: Duration) -> u64 {
        let Some(remote) = media_address(answer.body()) else { return 0 };
        let (payload_type, silence) = silence_of(answer.body());
        let end = Instant::now() + time;
        let (mut sequence, mut stamp, mut received) = (0_u16, 0_u32, 0);
        let ssrc: u32 = rand::random();
        let mut frames = tokio::time::interval(FRAME);
        let mut bytes = [0; 2_048];
        loop {
            tokio::select! {
                _ = frames.tick() => {
                    if Instant::now() >= end {
                        return received;
                    }
                    let mut packet = vec![0x80, payload_type];
                    packet.extend(sequence.to_be_bytes());
                    packet.extend(stamp.to_be_bytes());
                    packet.extend(ssrc.to_be_bytes());
                    packet.resize(packet.len() + 160, silence);
                    sequence = sequence.wrapping_add(1);
                    stamp = stamp.wrapping_add(FRAME_SAMPLES);
                    // Errors are ignored: the number of packets received shows whether audio works.
                    let _ = self.media.send_to(&packet, remote).await;
                }
                result = self.media.recv_from(&mut bytes) => received += u64::from(result.is_ok()),
            }
        }
    }

    async fn bye(&mut self) -> Result<u16, Failure> {
        self.cseq += 1;
        let bye = self.request(&Method::Bye, &self.target, &Leg::branch(), &self.to).finish();
        let outcome = self.exchange(&bye, &Method::Bye, Duration::from_secs(10)).await?;
        Ok(outcome.message()?.status().unwrap_or(0))
    }
}

/// The address at which the other side receives audio.
fn media_address(sdp: &[u8]) -> Option<SocketAddr> {
    let text = std::str::from_utf8(sdp).ok()?;
    let line = |prefix: &str| text.lines().find_map(|line| line.strip_prefix(prefix));
    let ip = line("c=IN IP4 ").or_else(|| line("c=IN IP6 "))?.trim().parse().ok()?;
    let port = line("m=audio ")?.split(' ').next()?.parse().ok()?;
    Some(SocketAddr::new(ip, port))
}

/// The payload type of the first law of G.711 in an answer, and its silent sample.
fn silence_of(sdp: &[u8]) -> (u8, u8) {
    let text = String::from_utf8_lossy(sdp);
    let line = text.lines().find_map(|line| line.strip_prefix("m=audio ")).unwrap_or_default();
    match line.split(' ').skip(2).find(|format| matches!(*format, "0" | "8")) {
        Some("8") => (8, 0xd5),
        Some(_) | None => (0, 0xff),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers a request, with the headers that it has.
    fn respond(phone: &std::net::UdpSocket, to: SocketAddr, request: &str, status: &str) {
        let names = ["Via:", "From:", "To:", "Call-ID:", "CSeq:"];
        let kept = request.lines().filter(|line| names.iter().any(|name| line.starts_with(name)));
        let headers: String = kept.map(|line| format!("{line}\r\n")).collect();
        let answer = format!("SIP/2.0 {status}\r\n{headers}Content-Length: 0\r\n\r\n");
        phone.send_to(answer.as_bytes(), to).unwrap();
    }

    fn receive(phone: &std::net::UdpSocket, method: &str) -> String {
        let mut bytes = [0; 2_048];
        loop {
            let length = phone.recv(&mut bytes).unwrap();
            let text = String::from_utf8_lossy(&bytes[..length]).into_owned();
            if text.starts_with(method) {
                return text;
            }
        }
    }

    #[tokio::test]
    async fn rfc3261_9_1_an_unanswered_call_is_cancelled() {
        let phone = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        phone.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let call = Call {
            uri: "sip:bob@example.com".to_owned(),
            via: String::new(),
            from: "sip:test@test.invalid".to_owned(),
            talk: 0,
            timeout: 0,
            any_answer: false,
        };
        let socket = bind_towards(phone.local_addr().unwrap()).await.unwrap();
        let media = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut leg = Leg::new(&call, socket, media).unwrap();
        // The 180 is sent before the INVITE, so that it arrives whatever the time limit is.
        let invite = leg.request(&Method::Invite, &leg.uri, "z9hG4bK1", &leg.to).finish();
        let invite = String::from_utf8_lossy(&invite).into_owned();
        respond(&phone, leg.local, &invite, "180 Ringing");
        let caller = leg.local;
        let phone = std::thread::spawn(move || {
            let invite = receive(&phone, "INVITE ");
            let cancel = receive(&phone, "CANCEL ");
            let via = |text: &str| text.lines().find(|l| l.starts_with("Via:")).map(str::to_owned);
            assert_eq!(via(&cancel), via(&invite));
            respond(&phone, caller, &cancel, "200 OK");
            respond(&phone, caller, &invite, "487 Request Terminated");
            assert_eq!(via(&receive(&phone, "ACK ")), via(&invite));
        });
        let outcome = leg.invite(Duration::from_millis(200)).await;
        assert_eq!(outcome.err().unwrap().to_string(), "cannot reach the node: no final answer");
        phone.join().unwrap();
    }

    #[test]
    fn silence_has_the_law_of_the_answer() {
        assert_eq!(silence_of(b"m=audio 8 RTP/AVP 0 8\r\n"), (0, 0xff));
        assert_eq!(silence_of(b"m=audio 20000 RTP/AVP 101 8 0\r\n"), (8, 0xd5));
    }

    #[test]
    fn media_goes_where_the_answer_says() {
        let sdp = b"v=0\r\nc=IN IP4 192.0.2.1\r\nt=0 0\r\nm=audio 20000 RTP/AVP 0\r\n";
        assert_eq!(media_address(sdp), "192.0.2.1:20000".parse().ok());
        assert_eq!(media_address(b"v=0\r\n"), None);
    }
}
