//! Runs Debian's rtpengine in userspace mode, controlled by its ng protocol (bencode over UDP).

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use media_types::{AudioCodec, AudioFormat};

/// The time that rtpengine may take to start, and to answer a request.
const PATIENCE: Duration = Duration::from_secs(10);

/// A running rtpengine.
pub(crate) struct Rtpengine {
    child: Child,
    control: UdpSocket,
    ng: SocketAddr,
    /// Its addresses on side A and side B.
    sides: [IpAddr; 2],
    cookie: u32,
    /// The suite and the key in Base64 with which side A encrypts. Without it, both sides are plain.
    pub(crate) key: Option<(&'static str, String)>,
    /// The format of side A, which is transcoded to A-law for side B. Without it, both speak A-law.
    pub(crate) converted: Option<AudioFormat>,
}

impl Rtpengine {
    /// Starts rtpengine with its addresses on the two sides, optionally in the network namespace
    /// with this path. `None` if it is not installed.
    pub(crate) fn spawn(sides: [IpAddr; 2], namespace: Option<&str>) -> Option<Child> {
        let ng = SocketAddr::new(sides[0], 22_222);
        Command::new("rtpengine").arg("--version").output().ok()?;
        let mut command = match namespace {
            Some(path) => {
                let mut command = Command::new("nsenter");
                command.arg(format!("--net={path}")).arg("rtpengine");
                command
            }
            None => Command::new("rtpengine"),
        };
        command
            .args(["--config-file=none", "--table=-1", "--foreground", "--log-stderr"])
            .arg(format!("--interface=a/{}", sides[0]))
            .arg(format!("--interface=b/{}", sides[1]))
            .arg(format!("--listen-ng={ng}"))
            .args(["--port-min=20000", "--port-max=59999", "--log-level=1"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .ok()
    }

    /// Waits until rtpengine answers. Must be called in its network namespace.
    pub(crate) fn new(child: Child, sides: [IpAddr; 2]) -> Rtpengine {
        let ng = SocketAddr::new(sides[0], 22_222);
        let control = UdpSocket::bind((sides[0], 0)).expect("binds");
        control.set_read_timeout(Some(Duration::from_millis(200))).expect("takes it");
        let mut relay =
            Rtpengine { child, control, ng, sides, cookie: 0, key: None, converted: None };
        let deadline = Instant::now() + PATIENCE;
        while relay.ask("7:command4:ping").is_none() {
            assert!(Instant::now() < deadline, "rtpengine does not answer");
        }
        relay.control.set_read_timeout(Some(PATIENCE)).expect("takes it");
        relay
    }

    /// The process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sets up a call between two endpoints. Returns rtpengine's addresses for them; `None` if it
    /// has no more ports or descriptors.
    pub(crate) fn call(
        &mut self,
        n: usize,
        a: SocketAddr,
        b: SocketAddr,
    ) -> Option<[SocketAddr; 2]> {
        let to_b = self.exchange("offer", n, a)?;
        let to_a = self.exchange("answer", n, b)?;
        Some([SocketAddr::new(self.sides[0], to_a), SocketAddr::new(self.sides[1], to_b)])
    }

    /// Sends one request with bencoded fields. Returns the raw answer.
    fn ask(&mut self, fields: &str) -> Option<String> {
        self.cookie += 1;
        let cookie = format!("{} ", self.cookie);
        let request = format!("{cookie}d{fields}e");
        let mut buffer = [0u8; 8192];
        self.control.send_to(request.as_bytes(), self.ng).ok()?;
        // Late answers to earlier requests are skipped.
        loop {
            let len = self.control.recv(&mut buffer).ok()?;
            let answer = String::from_utf8_lossy(&buffer[..len]);
            if answer.starts_with(&cookie) {
                return Some(answer.into_owned());
            }
        }
    }

    /// Sends an offer or answer. Returns the port in the reply.
    fn exchange(&mut self, command: &str, call: usize, rtp: SocketAddr) -> Option<u16> {
        let (protocol, crypto) = match self.key.as_ref().filter(|_| command == "offer") {
            Some((suite, key)) => ("RTP/SAVP", format!("a=crypto:1 {suite} inline:{key}\r\n")),
            None => ("RTP/AVP", String::new()),
        };
        let converted = self.converted.filter(|_| command == "offer");
        let AudioFormat { payload_type, codec } =
            converted.unwrap_or(AudioFormat { payload_type: 8, codec: AudioCodec::Pcma });
        let channels = if codec == AudioCodec::Opus { "/2" } else { "" };
        let rtpmap = format!("{payload_type} {}/{}{channels}", codec.name(), codec.clock_hz());
        let sdp = format!(
            "v=0\r\no=- 1 1 IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n\
             m=audio {port} {protocol} {payload_type}\r\na=rtpmap:{rtpmap}\r\na=sendrecv\r\n{crypto}",
            ip = rtp.ip(),
            port = rtp.port()
        );
        let call_id = format!("bench-{call}");
        let mut fields = vec![
            ("command", command),
            ("call-id", &call_id),
            ("from-tag", "a"),
            ("sdp", &sdp),
            ("ICE", "remove"),
        ];
        if command == "answer" {
            fields.push(("to-tag", "b"));
        } else {
            fields.push(("transport-protocol", "RTP/AVP"));
        }
        let bencode = |text: &str| format!("{}:{text}", text.len());
        let mut request: String =
            fields.iter().map(|(key, value)| bencode(key) + &bencode(value)).collect();
        if command == "offer" {
            request += "9:directionl1:a1:be";
        }
        if converted.is_some() {
            request += "5:codecd9:transcodel4:PCMAee";
        }
        let answer = self.ask(&request)?;
        answer.split("m=audio ").nth(1)?.split(' ').next()?.parse().ok().filter(|port| *port != 0)
    }
}

impl Drop for Rtpengine {
    fn drop(&mut self) {
        // This is the child process started above.
        let _gone = self.child.kill();
        let _reaped = self.child.wait();
    }
}
