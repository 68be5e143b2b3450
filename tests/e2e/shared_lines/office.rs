//! Scripted phones with the messages of desk phones: two share the line of user 10, and user 20 is the other party.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use sbc_kit::dialog::Dialog;
use sbc_kit::message::{Head, cseq, header, headers, is_final, response, status};
use sbc_kit::phone::{Phone, Received};
use sbc_tests::net::socket_in;

const PATIENCE: Duration = Duration::from_secs(30);
const ENTRY: &str = "<sip:example.com>;appearance-index=";

pub(super) const FRONT: usize = 0;
pub(super) const BACK: usize = 1;
pub(super) const OTHER: usize = 2;

/// The tables that a node needs beside its interface `access`.
pub(super) const PHONES: &str = r#"
[[trunk]]
name = "phones"
interface = "access"

[registrar]
trunk = "phones"
domains = "example.com"
auth = false

[presence]

[[user]]
name = "10"
appearances = 20

[[user]]
name = "20"

[[route]]
source = "phones"
target = "phones"
"#;

pub(super) fn key(index: usize, more: &str) -> String {
    format!("Call-Info: {ENTRY}{index}{more}\r\n")
}

/// The address at which a phone has its audio.
pub(super) fn media(phone: usize) -> String {
    format!("10.1.0.20:{}", 41_000 + 2 * phone)
}

struct Desk {
    sip: Phone,
    user: &'static str,
    server: SocketAddr,
    /// All that it has received, except the NOTIFYs of its lights.
    inbox: Vec<Received>,
    /// The CSeq and the Call-Info of the newest of those.
    lights: Option<(u32, String)>,
    /// Makes its branches, Call-IDs and SDP versions.
    count: u32,
}

impl Desk {
    fn next_number(&mut self) -> u32 {
        self.count += 1;
        self.count
    }

    fn finish(&mut self, head: Head, direction: Option<&str>) -> String {
        let head = head.contact(&format!("sip:{}@{}", self.user, self.sip.address));
        let Some(direction) = direction else { return head.end() };
        let media = media(usize::from(self.sip.address.port() - 5_081));
        let (ip, port) = media.split_once(':').expect("an address");
        head.sdp(&format!(
            "v=0\r\no=- 1 {} IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\nm=audio {port} RTP/AVP 8\r\na={direction}\r\n",
            self.next_number()
        ))
    }

    fn respond(&mut self, (request, from): &Received, status: &str, lines: &str) {
        let has_sdp = request.starts_with("INVITE ") && status.starts_with("200");
        let direction = if request.contains("a=sendonly") { "recvonly" } else { "sendrecv" };
        let head = response(request, status, "callee").copy(request, &["Record-Route"]);
        let message = self.finish(head.lines(lines), has_sdp.then_some(direction));
        self.sip.send(from, &message);
    }

    /// Accepts every request but the INVITE of a new call.
    fn take(&mut self, received: Received) {
        let message = &received.0;
        let (number, method) = cseq(message);
        let is_known = header(message, "To").contains(";tag=") || message.contains("\nReplaces:");
        if status(message).is_none() && method != "ACK" && (method != "INVITE" || is_known) {
            self.respond(&received, "200 OK", "");
        }
        if method == "NOTIFY" && header(message, "Event") == "call-info" {
            let newer = Some((number, header(message, "Call-Info").to_owned()));
            self.lights = self.lights.take().max(newer);
        } else {
            self.inbox.push(received);
        }
    }

    /// The keys that are not idle, as `1 active`.
    fn lit(&self) -> Option<Vec<String>> {
        let entries = self.lights.as_ref()?.1.split(ENTRY).skip(1);
        let lights = entries.filter_map(|entry| {
            let (index, rest) = entry.split_once(";appearance-state=")?;
            let state = rest.split([';', ',']).next().filter(|state| *state != "idle")?;
            Some(format!("{index} {state}"))
        });
        Some(lights.collect())
    }
}

pub(super) struct Office {
    desks: [Desk; 3],
}

impl Office {
    /// The phones register at their servers, and those of the line subscribe to its lights.
    pub(super) fn open(ns: &str, servers: [&str; 3]) -> Office {
        let desks = [FRONT, BACK, OTHER].map(|phone| Desk {
            sip: Phone::new(socket_in(ns, &format!("10.1.0.20:{}", 5_081 + phone))),
            user: if phone == OTHER { "20" } else { "10" },
            server: format!("{}:5060", servers[phone]).parse().expect("an address"),
            inbox: Vec::new(),
            lights: None,
            count: 0,
        });
        let mut office = Office { desks };
        for phone in [FRONT, BACK, OTHER] {
            let mut dialog = office.dialog(phone, office.desks[phone].user);
            dialog.target = "sip:example.com".to_owned();
            office.succeeds(phone, &mut dialog, "REGISTER", "");
        }
        for phone in [FRONT, BACK] {
            let mut dialog = office.dialog(phone, "10");
            office.succeeds(
                phone,
                &mut dialog,
                "SUBSCRIBE",
                "Event: call-info\r\nExpires: 600\r\n",
            );
        }
        office.shows::<&str>(&[]);
        office
    }

    #[track_caller]
    fn wait<T>(&mut self, what: &str, mut find: impl FnMut(&[Desk; 3]) -> Option<T>) -> T {
        let end = Instant::now() + PATIENCE;
        loop {
            for desk in &mut self.desks {
                let mut limit = Duration::from_millis(1);
                while let Some(received) = desk.sip.next(std::mem::take(&mut limit)) {
                    desk.take(received);
                }
            }
            if let Some(found) = find(&self.desks) {
                return found;
            }
            let state = self.desks.each_ref().map(|desk| (&desk.lights, &desk.inbox));
            assert!(Instant::now() < end, "waited in vain for {what}: {state:#?}");
        }
    }

    /// Waits for a message that `fits`, and takes it and its repetitions out of the inbox.
    #[track_caller]
    pub(super) fn gets(
        &mut self,
        phone: usize,
        what: &str,
        fits: impl Fn(&str) -> bool,
    ) -> Received {
        let find = |desks: &[Desk; 3]| desks[phone].inbox.iter().find(|it| fits(&it.0)).cloned();
        let found = find(&self.desks).unwrap_or_else(|| self.wait(what, find));
        self.desks[phone].inbox.retain(|it| *it != found);
        found
    }

    /// Waits for the ACK that ends an offer. Until then no phone can take the call.
    #[track_caller]
    pub(super) fn is_acknowledged(&mut self, phone: usize) {
        self.gets(phone, "the ACK", |it| it.starts_with("ACK "));
    }

    pub(super) fn forget_messages(&mut self) {
        self.desks.iter_mut().for_each(|desk| desk.inbox.clear());
    }

    /// Waits until both phones of the line show these lights. Returns the Call-Info that says so.
    #[track_caller]
    pub(super) fn shows<T: AsRef<str>>(&mut self, lights: &[T]) -> String {
        let lights: Vec<_> = lights.iter().map(|light| light.as_ref().to_owned()).collect();
        self.wait(&format!("the lights {lights:?}"), |desks| {
            let is_shown = desks[..OTHER].iter().all(|desk| desk.lit().as_ref() == Some(&lights));
            desks[FRONT].lights.clone().filter(|_| is_shown).map(|(_, call_info)| call_info)
        })
    }

    pub(super) fn dialog(&mut self, phone: usize, to: &str) -> Dialog {
        let desk = &mut self.desks[phone];
        let id = format!("{phone}-{}", desk.next_number());
        let [from, to] = [desk.user, to].map(|user| format!("sip:{user}@example.com"));
        Dialog::new(&id, &from, &id, &to)
    }

    /// An INVITE offers audio in this direction.
    pub(super) fn sends(
        &mut self,
        phone: usize,
        dialog: &mut Dialog,
        method: &str,
        lines: &str,
        direction: Option<&str>,
    ) {
        let desk = &mut self.desks[phone];
        dialog.seq += u32::from(method != "ACK");
        let branch = format!("{phone}-{}", desk.next_number());
        let head = dialog.request(method, &desk.sip.via(&branch));
        let message = desk.finish(head.lines(lines), direction);
        // A call that is taken stays on its node, which its Contact names.
        let host = dialog.target.trim_start_matches("sip:").rsplit('@').next().unwrap_or_default();
        let node = host.split([':', ';']).next().and_then(|ip| ip.parse().ok());
        let node = node.filter(|_| dialog.routes.is_empty());
        desk.sip.send(node.map_or(desk.server, |ip| SocketAddr::new(ip, 5_060)), &message);
    }

    /// Waits for the final response to the last request of a dialog, and follows it if it is a success.
    #[track_caller]
    pub(super) fn result(&mut self, phone: usize, dialog: &mut Dialog) -> String {
        let (reply, _) = self.gets(phone, &format!("a response in {}", dialog.call_id), |it| {
            is_final(it) && header(it, "Call-ID") == dialog.call_id && cseq(it).0 == dialog.seq
        });
        let method = cseq(&reply).1;
        if status(&reply) < Some(300) && matches!(method, "INVITE" | "SUBSCRIBE") {
            dialog.follow(&reply);
            dialog.routes.extend(headers(&reply, "Record-Route").map(str::to_owned));
            if method == "INVITE" {
                self.sends(phone, dialog, "ACK", "", None);
            }
        }
        reply
    }

    /// Sends a request without a body, and waits for its 2xx.
    #[track_caller]
    pub(super) fn succeeds(
        &mut self,
        phone: usize,
        dialog: &mut Dialog,
        method: &str,
        lines: &str,
    ) {
        self.sends(phone, dialog, method, lines, None);
        let reply = self.result(phone, dialog);
        assert!(status(&reply) < Some(300), "{reply}");
    }

    /// Sends an INVITE that nobody needs to answer by hand. Returns its 200.
    #[track_caller]
    pub(super) fn offers(
        &mut self,
        phone: usize,
        dialog: &mut Dialog,
        lines: &str,
        direction: &str,
    ) -> String {
        self.sends(phone, dialog, "INVITE", lines, Some(direction));
        let reply = self.result(phone, dialog);
        assert_eq!(status(&reply), Some(200), "{reply}");
        reply
    }

    /// Asks for a key, without waiting for the response.
    pub(super) fn seizes(&mut self, phone: usize, call_info: &str) -> Dialog {
        let mut dialog = self.dialog(phone, "10");
        let lines = format!("Event: line-seize\r\nExpires: 60\r\n{call_info}");
        self.sends(phone, &mut dialog, "SUBSCRIBE", &lines, None);
        dialog
    }

    pub(super) fn releases(&mut self, phone: usize, seizure: &mut Dialog, index: usize) {
        let lines = format!("Event: line-seize\r\nExpires: 0\r\n{}", key(index, ""));
        self.sends(phone, seizure, "SUBSCRIBE", &lines, None);
    }

    /// Waits for the INVITE of a new call, and rings.
    #[track_caller]
    pub(super) fn rings(&mut self, phone: usize, lines: &str) -> Received {
        let invite = self.gets(phone, "a call", |it| {
            it.starts_with("INVITE ") && !header(it, "To").contains(";tag=")
        });
        self.desks[phone].respond(&invite, "180 Ringing", lines);
        invite
    }

    pub(super) fn responds(
        &mut self,
        phone: usize,
        invite: &Received,
        status: &str,
        lines: &str,
    ) -> Dialog {
        self.desks[phone].respond(invite, status, lines);
        let routes = headers(&invite.0, "Record-Route").map(str::to_owned).collect();
        Dialog { routes, ..Dialog::of_callee(&invite.0, "callee") }
    }
}
