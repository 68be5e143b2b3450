//! Fleets of real nodes on loopback, each a cluster of one: their changes, their console and their drain.

mod changes;
mod console;
mod drain;

use std::net::{SocketAddr, UdpSocket};
use std::ops::Deref;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use sbc_kit::command::{binary, outcome};
use sbc_kit::dialog::Dialog;
use sbc_kit::message::{header, headers, is_final, response, status};
use sbc_kit::phone::{Phone, Responder};
use sbc_kit::ports::{free, free_local};
use sbc_kit::{PATIENCE, eventually, node};
use serde_json::Value;
use tempfile::TempDir;

const SDP: &str = "v=0\r\no=- 1 1 IN IP4 127.0.0.1\r\ns=-\r\nc=IN IP4 127.0.0.1\r\nt=0 0\r\n\
    m=audio 9000 RTP/AVP 8\r\n";
const FRONT: &str = "front";
/// A command changes up to three clusters in turn, and each may take the usual patience.
const COMMAND_WITHIN: Duration = PATIENCE.saturating_mul(3);

/// A free port on a host of its own: each trunk needs another source.
fn peer(host: u8) -> SocketAddr {
    free([127, 0, 1, host].into())
}

/// The addresses of a node. The documents name them before it starts.
#[derive(Clone, Copy)]
struct Place {
    name: &'static str,
    sip: SocketAddr,
    link: SocketAddr,
}

impl Place {
    fn new(name: &'static str) -> Place {
        Place { name, sip: free_local(), link: free_local() }
    }
}

/// A folder with the fleet's file, a PBX that calls, and a carrier that answers all calls.
struct Site {
    dir: TempDir,
    pbx: Phone,
    carrier: Responder,
    /// The overload limits, the trunks and the route that all documents have.
    routing: String,
}

struct Cell {
    node: node::Node,
    place: Place,
}

impl Deref for Cell {
    type Target = node::Node;

    fn deref(&self) -> &node::Node {
        &self.node
    }
}

impl Site {
    fn new() -> Site {
        let pbx = Phone::without_repeats(UdpSocket::bind(peer(1)).unwrap());
        let carrier = UdpSocket::bind(peer(2)).unwrap();
        let address = carrier.local_addr().unwrap();
        let carrier = Responder::start(carrier, move |request| {
            let ok = || response(request, "200 OK", "b").contact(&format!("sip:{address}"));
            match request.split(' ').next() {
                Some("INVITE") => vec![ok().sdp(SDP)],
                Some("BYE") => vec![ok().end()],
                _ => Vec::new(),
            }
        });
        let routing = format!(
            "{}[[trunk]]\nname = \"pbx\"\ninterface = \"outside\"\npeers = \"{}\"\n\
             [[trunk]]\nname = \"carrier\"\ninterface = \"outside\"\npeers = \"{address}\"\n\
             [[route]]\nsource = \"pbx\"\ntarget = \"carrier\"\n",
            node::PATIENT,
            pbx.address
        );
        Site { dir: tempfile::tempdir().unwrap(), pbx, carrier, routing }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes `shared.toml`, with more sections after the routing.
    fn write_document(&self, more: &str) {
        std::fs::write(self.path("shared.toml"), format!("{}{more}", self.routing)).unwrap();
    }

    /// Starts a node whose first version is `shared.toml`, and lists it in the fleet's file. `more` has
    /// further keys of `[admin]`, and further sections of the machine.
    fn spawn(&self, place: Place, more: &str) -> Cell {
        let Place { name, sip, link } = place;
        let document = std::fs::read_to_string(self.path("shared.toml")).unwrap();
        let (mut cell, mut mode) = (String::new(), "mode = \"proxy\"");
        let mut interfaces =
            format!("[[interface]]\nname = \"outside\"\nlisten = [\"udp://{sip}\"]\n");
        if name == FRONT {
            interfaces += mode;
        } else {
            interfaces += "media = { ports = \"20000-29999\" }";
            mode = "";
        }
        if document.contains("[fleet]") {
            interfaces +=
                &format!("\n[[interface]]\nname = \"fleet\"\nlisten = [\"udp://{link}\"]\n{mode}");
            cell.extend((name != FRONT).then(|| format!("cell = \"{name}\"")));
        }
        // All nodes have the same name, as those of a chart's releases may.
        let config = format!(
            "[node]\nname = \"n1\"\nshards = 1\nconfiguration = \"cluster\"\n{cell}\n\
             [log]\nlevel = \"warn\"\n[media]\nallow-local = true\nkernel = \"off\"\n\
             [cdr]\nfile = \"@DIR@/cdr.jsonl\"\n[cluster]\ndata = \"raft\"\n{interfaces}\n[admin]\nsocket = \"@DIR@/sbc.sock\"\n{more}\n{document}"
        );
        let dir = self.path(name);
        std::fs::create_dir(&dir).unwrap();
        node::write_config(&dir, &config);
        let node = node::Node::spawn(&dir);
        let kind = if name == FRONT { "front" } else { "cell" };
        let listed = std::fs::read_to_string(self.path("fleet.toml")).unwrap_or_default();
        let entry = format!("[[{kind}]]\nname = \"{name}\"\nnodes = [{:?}]\n", node.socket());
        std::fs::write(self.path("fleet.toml"), listed + &entry).unwrap();
        Cell { node, place }
    }

    fn start<const N: usize>(&self, nodes: [(Place, &str); N]) -> [Cell; N] {
        nodes.map(|(place, more)| self.spawn(place, more)).map(|mut cell| {
            cell.node.wait_ready();
            eventually("the first version", || {
                (cell.ctl("status")["config_version"] == 1).then_some(())
            });
            cell
        })
    }

    fn edit_fleet(&self, edit: impl FnOnce(String) -> String) {
        let file = self.path("fleet.toml");
        std::fs::write(&file, edit(std::fs::read_to_string(&file).unwrap())).unwrap();
    }

    fn sbcctl(&self, file: &str, words: &str) -> Command {
        let mut command = Command::new(binary("sbcctl"));
        command.current_dir(self.dir.path()).args(["--fleet", file]).args(words.split_whitespace());
        command
    }

    /// Runs `sbcctl --fleet`, which must end with `code` and say `text` on one of its outputs.
    #[track_caller]
    fn expect(&self, words: &str, code: i32, text: &str) {
        let (ended, out, errors) = outcome(&mut self.sbcctl("fleet.toml", words));
        let all = out + &errors;
        assert!(
            ended == code && all.contains(text),
            "{words}: {ended}, and not {code} with {text:?}:\n{all}"
        );
    }

    fn json(&self, words: &str) -> Value {
        let (_, out, errors) = outcome(&mut self.sbcctl("fleet.toml", &format!("-o json {words}")));
        serde_json::from_str(&out).unwrap_or_else(|_| panic!("{words}: {out}{errors}"))
    }

    /// Each difference that `status` names, as `CELL KIND PART`.
    fn differences(&self) -> Vec<String> {
        let status = self.json("status");
        let words = |it: &Value| {
            ["cell", "kind", "part"].map(|key| it[key].as_str().unwrap_or("-").to_owned())
        };
        status["differences"].as_array().unwrap().iter().map(|it| words(it).join(" ")).collect()
    }

    /// Sets a call up, which must be answered.
    fn call(&self, sbc: SocketAddr, number: &str) -> Call<'_> {
        let (id, own) =
            (format!("{:x}", rand::random::<u64>()), format!("sip:pbx@{}", self.pbx.address));
        let dialog =
            Dialog { seq: 1, ..Dialog::new(&id, &own, "a", &format!("sip:{number}@{sbc}")) };
        let mut call = Call { pbx: &self.pbx, sbc, dialog };
        let answer =
            call.ask(&call.dialog.request("INVITE", &self.pbx.via(&id)).contact(&own).sdp(SDP));
        call.dialog.follow(&answer);
        let routes = headers(&answer, "Record-Route").flat_map(|routes| routes.split(','));
        call.dialog.routes = routes.map(|route| route.trim().to_owned()).collect();
        call.dialog.routes.reverse();
        self.pbx.send(sbc, &call.dialog.request("ACK", &self.pbx.via(&format!("a{id}"))).end());
        call
    }

    /// Whether the last call has passed this cell.
    fn has_passed(&self, cell: &Cell) -> bool {
        self.carrier.received("INVITE ").last().is_some_and(|(_, from)| *from == cell.place.sip)
    }
}

/// The section that puts these cells behind a front. Each may have further keys.
fn fleet_section(front: Place, cells: &[(Place, &str)]) -> String {
    let key = "k".repeat(32);
    let Place { sip, link, .. } = front;
    let mut text = format!("[fleet]\nkey = \"{key}\"\naddress = \"{sip}\"\nfront = [\"{link}\"]\n");
    for (Place { name, link, .. }, more) in cells {
        text += &format!("[[fleet.cell]]\nname = \"{name}\"\npeers = [\"{link}\"]\n{more}\n");
    }
    text
}

struct Call<'a> {
    pbx: &'a Phone,
    sbc: SocketAddr,
    dialog: Dialog,
}

impl Call<'_> {
    fn ask(&self, request: &str) -> String {
        self.pbx.send(self.sbc, request);
        let is_answer = |message: &str| {
            is_final(message)
                && ["Call-ID", "CSeq"].iter().all(|it| header(message, it) == header(request, it))
        };
        let (answer, _) = self.pbx.wait("a final response", PATIENCE, is_answer);
        assert_eq!(status(&answer), Some(200), "{answer}");
        answer
    }

    fn hang_up(mut self) {
        self.dialog.seq += 1;
        self.ask(
            &self.dialog.request("BYE", &self.pbx.via(&format!("b{}", self.dialog.call_id))).end(),
        );
    }
}
