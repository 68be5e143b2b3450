//! A node with two tenants and their calls. All data of the other tenant, and the operator's names, have a
//! marker.

use std::net::SocketAddr;

use sbc_contract::digest::Algorithm;
use sbc_kit::eventually;
use sbc_kit::message::{credentials, header};
use sbc_kit::ports::free_local;
use serde_json::Value;

use crate::process::register::ctl_with_input;
use crate::process::{Node, Phone};

pub(super) const OWN: &str = "a.example";
pub(super) const OTHER: &str = "zq7.example";
pub(super) const OTHERS_NUMBER: &str = "+4940777123100";
/// A number of the other tenant that the first one knows, as it would know any number.
pub(super) const PUBLISHED: &str = "+4940222100";
/// Parts of names, numbers and addresses that the first tenant must never see.
pub(super) const MARKERS: [&str; 3] = ["zq7", "4940777123", "127.0.0.77"];

/// The carrier withholds its number from calls to this one.
pub(super) const WITHHELD_AT: &str = "+4930555111";

pub(super) const TOKEN: &str = "token-of-the-tenant";
pub(super) const OPERATORS_TOKEN: &str = "token-of-the-operator";
pub(crate) const PASSWORD: &str = "a long password";

const SECTIONS: &str = r#"
[[trunk]]
name = "zq7-phones"
interface = "outside"
record = "always"

[registrar]
trunk = "zq7-phones"
domains = ["zq7.example", "a.example"]
tenants = true
users-file = "users"
ephemeral-secrets = ["zq7-0123456789abcdef"]

[[queue]]
name = "600"
domain = "a.example"
aliases = "+4930555*"
agents = ["101"]
music = "zq7-music"

[[queue]]
name = "zq7-desk"
domain = "zq7.example"
agents = ["200"]
music = "zq7-music"

[[sound]]
name = "zq7-music"
tones = "425/1000,0/4000"

[[route]]
name = "zq7-barring"
tenant = "a.example"
ruri = "+49900"
reject = 403

[[route]]
name = "zq7-users"
for-users = true
target = "zq7-phones"

[[route]]
name = "zq7-out"
target = "zq7-carrier"

[presence]

[recording]
directory = "zq7-recordings"

[history]
ladders = 1.0

[cluster]
data = "raft"

[control]
listen = "CONTROL"
tenant-grpc = "GRPC"
token = "token-of-the-operator"
tenant-tokens = { "a.example" = "token-of-the-tenant" }

[console]
listen = "CONSOLE"
"#;

/// The phone of a user, or the carrier.
pub(super) struct Party {
    pub(super) phone: Phone,
    /// Its From.
    name: String,
    user: &'static str,
}

pub(super) struct Hoster {
    pub(super) node: Node,
    pub(super) control: SocketAddr,
    pub(super) grpc: SocketAddr,
    pub(super) console: SocketAddr,
    pub(super) carrier: Party,
    /// Users 100 and 101 of the first tenant.
    own: [Party; 2],
    /// Users 100 and 200 of the other one.
    others: [Party; 2],
}

/// The ids of the calls, all of which were answered.
pub(super) struct Calls {
    pub(super) own_outgoing: String,
    pub(super) own_incoming: String,
    pub(super) own_live: String,
    /// To the other tenant, from it, and forwarded to it.
    pub(super) shared: [String; 3],
    pub(super) others_ended: String,
    pub(super) others_live: String,
}

impl Hoster {
    pub(super) fn start() -> Hoster {
        let (control, grpc, console) = (free_local(), free_local(), free_local());
        let node = Node::start();
        let line = |name: &str, realm: &str, more: &str| {
            format!("{name} {realm} md5={} {more}\n", Algorithm::Md5.ha1(name, realm, PASSWORD))
        };
        let users = [
            line("100", OWN, "aliases=+4930555100 caller-id=+4930555100"),
            line("101", OWN, &format!("aliases=+4930555101,{WITHHELD_AT}")),
            line("100", OTHER, &format!("aliases={OTHERS_NUMBER} caller-id={OTHERS_NUMBER}")),
            line("200", OTHER, &format!("aliases={PUBLISHED}")),
        ];
        std::fs::write(node.path("users"), users.concat()).unwrap();
        let sections = SECTIONS
            .replace("CONTROL", &control.to_string())
            .replace("GRPC", &grpc.to_string())
            .replace("CONSOLE", &console.to_string());
        node.edit(|text| {
            let (head, _routes) = text.split_once("[[route]]").unwrap();
            head.replace("\"carrier\"", "\"zq7-carrier\"") + &sections
        });
        let node = node.restarted();
        for account in
            ["ann --tenant a.example --recordings", "zq7-boss --tenant zq7.example", "root"]
        {
            let add = format!("accounts add {account} --role administer");
            eventually(&add, || (ctl_with_input(&node, &add, PASSWORD).0 == 0).then_some(()));
        }
        node.order("callers block +4940777123999");
        let user = |user, domain: &str, name: &str, host| {
            let name = format!("\"{name}\" <sip:{user}@{domain}>");
            let party = Party { phone: Phone::on([127, 0, 0, host]), name, user };
            party.register(node.outside, domain);
            party
        };
        let own = ["100", "101"].map(|name| user(name, OWN, "Ann", 2));
        let others = ["100", "200"].map(|name| user(name, OTHER, "zq7 staff", 77));
        let name = "<sip:+4989123456@zq7-carrier.example>".to_owned();
        let carrier = Party { phone: Phone::at(node.carrier), name, user: "" };
        Hoster { node, control, grpc, console, carrier, own, others }
    }

    pub(super) fn make_calls(&self) -> Calls {
        let Hoster { node, carrier, own, others, .. } = self;
        let ended = |caller: &Party, number, callee: &Party| {
            let id = self.call(caller, number, callee);
            node.order(&format!("calls hangup {id}"));
            for party in [caller, callee] {
                party.phone.answer(&party.phone.receive("BYE "), 200, "OK", false);
            }
            id
        };
        let own_outgoing = ended(&own[0], "+4969111", carrier);
        let own_incoming = ended(carrier, WITHHELD_AT, &own[1]);
        let to_other = ended(&own[0], PUBLISHED, &others[1]);
        let from_other = ended(&others[1], "+4930555100", &own[0]);
        node.order(&format!("users set 101@{OWN} --forward {PUBLISHED}"));
        let forwarded = ended(carrier, "+4930555101", &others[1]);
        let others_ended = ended(&others[0], "+4940777123555", carrier);
        eventually("the history", || {
            (node.ctl("calls search")["calls"].as_array()?.len() == 6).then_some(())
        });
        Calls {
            own_outgoing,
            own_incoming,
            shared: [to_other, from_other, forwarded],
            others_ended,
            others_live: self.call(carrier, OTHERS_NUMBER, &others[0]),
            own_live: self.call(carrier, "+4930555100", &own[0]),
        }
    }

    /// Sets a call up, and returns its id.
    fn call(&self, caller: &Party, number: &str, callee: &Party) -> String {
        let (sbc, phone) = (self.node.outside, &caller.phone);
        let live = || self.node.ctl("calls list")["calls"].as_array().unwrap().clone();
        let before: Vec<Value> = live().iter().map(|call| call["id"].clone()).collect();
        let mut invite = phone
            .invite(sbc, &format!("{:x}", rand::random::<u64>()))
            .replace("4912345", number)
            .replace(
                &format!("From: <sip:alice@{}>", phone.address),
                &format!("From: {}", caller.name),
            );
        if number == WITHHELD_AT {
            invite = invite.replacen("CSeq:", "Privacy: id\r\nCSeq:", 1);
        }
        phone.send(sbc, &invite);
        let mut seq = 1;
        if !caller.user.is_empty() {
            let challenge = phone.receive("SIP/2.0 407");
            phone.send(sbc, &phone.ack(&invite));
            let request = ("INVITE", invite.split(' ').nth(1).unwrap(), "");
            let line = credentials(&challenge, 407, (caller.user, PASSWORD), request);
            seq = 2;
            invite = invite
                .replace("CSeq: 1 INVITE\r\n", &format!("CSeq: 2 INVITE\r\n{line}"))
                .replace("z9hG4bK", "z9hG4bK2");
            phone.send(sbc, &invite);
        }
        callee.phone.answer(&callee.phone.receive("INVITE "), 200, "OK", true);
        let answered = phone.receive("SIP/2.0 200");
        assert_eq!(header(&answered, "Call-ID"), header(&invite, "Call-ID"));
        phone.send(sbc, &phone.in_dialog("ACK", &invite, &answered, seq));
        callee.phone.receive("ACK ");
        let new = live().into_iter().find(|call| !before.contains(&call["id"]));
        new.unwrap()["id"].as_str().unwrap().to_owned()
    }

    /// All that the operator and the other tenant have, without times.
    pub(super) fn state_of_others(&self, calls: &Calls) -> Vec<Value> {
        let commands = [
            "users list zq7",
            "registrations list zq7",
            "queues show zq7-desk",
            &format!("calls show {}", calls.others_live),
            "calls search --user 100@zq7.example",
            "accounts list",
            "callers list",
            "numbers list",
            "bans list",
            "config show",
        ];
        let mut state = commands.map(|command| self.node.ctl(command)).to_vec();
        let trunks = self.node.ctl("trunks list");
        state.extend(
            trunks["trunks"].as_array().unwrap().iter().map(|trunk| trunk["enabled"].clone()),
        );
        state.push(self.node.ctl("status")["state"].clone());
        state.iter_mut().for_each(remove_times);
        state
    }
}

fn remove_times(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_times),
        Value::Object(fields) => {
            let is_time = |key: &str| key.ends_with("_ms") || ["expires_s", "age_s"].contains(&key);
            fields.retain(|key, _| !is_time(key) && !["streams", "missed"].contains(&key.as_str()));
            fields.values_mut().for_each(remove_times);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

impl Party {
    fn register(&self, sbc: SocketAddr, domain: &str) {
        let (own, user) = (self.phone.address, self.user);
        let send = |seq: u32, more: &str| {
            let request = format!(
                "REGISTER sip:{domain} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bKr{seq}\r\n\
                 Max-Forwards: 70\r\nFrom: <sip:{user}@{domain}>;tag=r\r\nTo: <sip:{user}@{domain}>\r\n\
                 Call-ID: r@{own}\r\nCSeq: {seq} REGISTER\r\nContact: <sip:{user}@{own}>\r\n\
                 Expires: 3600\r\n{more}Content-Length: 0\r\n\r\n"
            );
            self.phone.send(sbc, &request);
            self.phone.receive("SIP/2.0 ")
        };
        let request = ("REGISTER", &*format!("sip:{domain}"), "");
        let answer = send(2, &credentials(&send(1, ""), 401, (user, PASSWORD), request));
        assert!(answer.starts_with("SIP/2.0 200"), "{answer}");
    }
}
