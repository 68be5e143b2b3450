//! Random changes of every kind are taken back in reverse order, and each former state returns. A plan
//! that names no change leaves all routing as it is.
//!
//! `SEED` plays another sequence, and `SBC_TEST_EXAMPLES` makes it longer.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use sbc_tests::load::number;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::{Value, json};

use crate::one::{PHONES, PORTAL, Server};
use crate::versions::{answer, runs};

const FIRST: &str = r#"
[[class]]
name = "customers"
interface = "outside"

[[trunk]]
name = "alpha"
interface = "outside"
peers = "127.0.0.2"
# alpha

[[trunk]]
name = "beta"
interface = "outside"
peers = "127.0.0.3"
# beta

[[trunk]]
name = "pbx"
interface = "outside"
peers = "127.0.0.4"

[[route]]
source = "alpha"
numbers = true
"#;

const WITH_FILES: &str = r#"
[[group]]
name = "cheapest"
trunks = ["alpha", "beta"]
order = "price"

[[route]]
source = "pbx"
prefixes = "prefixes.txt"

[[route]]
source = "pbx"
target = "cheapest"

[script]
file = "route.lua"
"#;

const NUMBERS: [&str; 3] = ["+4930100", "+4930200", "+4930*"];
const CUSTOMERS: [&str; 2] = ["acme", "zeta"];
const USERS: [&str; 3] = ["alice", "bob", "carol"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Document,
    Trunk,
    Group,
    Number,
    Numbers,
    Caller,
    User,
    Users,
    Settings,
    Removal,
}

const KINDS: [Kind; 10] = {
    use Kind::*;
    [Document, Trunk, Group, Number, Numbers, Caller, User, Users, Settings, Removal]
};

struct Operator {
    server: Server,
    rng: StdRng,
    /// The variant of each part of the document: comment, deck, prefix file and script.
    parts: [bool; 4],
}

impl Operator {
    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices.choose(&mut self.rng).expect("a choice")
    }

    /// Changes one part of the document, or none; returns its path.
    fn document(&mut self) -> String {
        if let Some(part) = self.parts.get_mut(self.rng.random_range(0..5)) {
            *part = !*part;
        }
        let [comment, deck, prefix, script] = self.parts.map(u8::from);
        self.server.file("alpha.csv", &format!("code,rate\n49,0.0{}\n", 1 + 2 * deck));
        self.server.file("beta.csv", "code,rate\n49,0.02\n");
        self.server.file("prefixes.txt", &format!("+494{prefix},beta\n"));
        let refusal = format!("if req.ruri.user == '+495{script}' then return req:reject(603) end");
        self.server.file("route.lua", &format!("function on_request(req)\n  {refusal}\nend\n"));
        let text = FIRST.replace("# alpha", "rates = { file = \"alpha.csv\" }");
        let text = text.replace("# beta", "rates = { file = \"beta.csv\" }");
        self.server.file("document.toml", &format!("# {comment}\n{text}{WITH_FILES}{PHONES}"))
    }

    /// The words of a random command, which the cluster may refuse.
    fn command(&mut self, kind: Kind) -> String {
        let (customer, number) = (self.pick(&CUSTOMERS), self.pick(&NUMBERS));
        let (user, target) = (self.pick(&USERS), self.pick(&["acme", "zeta", "both", "pbx"]));
        let (digit, replace) = (self.rng.random_range(1..4), self.pick(&["", " --replace"]));
        match kind {
            Kind::Document => format!("config apply {}", self.document()),
            Kind::Trunk => {
                let key = self.pick(&["max-calls", "max-cps"]);
                let peer = format!("127.0.{}.{digit}", customer.as_bytes()[0]);
                format!("trunks set {customer} class=customers peers={peer} {key}=5{replace}")
            }
            Kind::Group => format!("groups set both trunks=pbx,{}", self.pick(&["acme", "beta"])),
            Kind::Number => {
                let fallback = self.pick(&["", " --fallback +49170"]);
                format!("numbers set {number} --to {target}{fallback}")
            }
            Kind::Numbers => {
                let rows = format!("number,to\n{number},pbx\n+493030{digit},beta\n");
                format!("numbers import {}{replace}", self.server.file("numbers.csv", &rows))
            }
            Kind::Caller => format!("callers block +499{digit} --note {user}"),
            Kind::User => format!("users set {user} --alias 10{digit}"),
            Kind::Users => {
                let rows = format!("name,password\nalice,word-{digit}\nbob,word\ncarol,word\n");
                format!("users import {}{replace}", self.server.file("users.csv", &rows))
            }
            Kind::Settings => format!("users set {user} --forward +49170{digit}"),
            Kind::Removal => {
                let removals = [
                    format!("trunks remove {customer}"),
                    "groups remove both".to_owned(),
                    format!("numbers remove {number}"),
                    format!("callers unblock +499{digit}"),
                    format!("users remove {user}"),
                ];
                removals.choose(&mut self.rng).expect("a removal").clone()
            }
        }
    }

    fn routing(&self) -> Vec<Value> {
        let out = ["+4940", "+4941", "+4950"].map(|to| format!("{to} --from pbx"));
        let calls = out.into_iter().chain(["+4930100 --from alpha --caller +4991".to_owned()]);
        let way = |reply: Value| json!([reply["targets"], reply["status"]]);
        calls.map(|call| way(self.server.done(&format!("route explain {call}")))).collect()
    }

    /// All that a command can change, without the numbers of versions.
    fn state(&self) -> String {
        let folder = self.server.dir.path().join("export");
        let version = self.server.done(&format!("config export {} --force", folder.display()));
        let mut state = json!([version["document"], version["provisioned"]]).to_string();
        for file in version["files"].as_array().expect("the files") {
            let path = folder.join(file["path"].as_str().expect("a path"));
            write!(state, "\n{}", std::fs::read_to_string(path).expect("a file")).expect("a text");
        }
        for table in ["numbers", "callers", "users"] {
            let (code, rows) = self.server.node.ctl_text(&format!("{table} export"));
            assert_eq!(code, 0, "{table} export");
            write!(state, "\n{rows}").expect("a text");
        }
        format!("{state}\n{}", json!(self.routing()))
    }

    /// Returns the command and the new state, if the state has changed.
    fn change(&mut self, kind: Kind, before: &str) -> Option<(String, String)> {
        let words = self.command(kind);
        let is_without_effect = kind == Kind::Document
            && self.server.done(&words.replace("apply", "plan"))["changes"] == json!([]);
        let routing = is_without_effect.then(|| self.routing());
        let (is_done, _, said) = answer(&self.server.node, &words);
        assert!(is_done || kind != Kind::Document, "{said}");
        if let Some(routing) = routing {
            assert_eq!(self.routing(), routing, "the plan has named no change");
        }
        Some((words, self.state())).filter(|(_, after)| after != before)
    }

    /// A rollback without an answer may have taken effect, and must not be repeated then.
    fn undo(&self, words: &str, before: &str) {
        let said = wait_for("a rollback", LONG, || {
            let out = self.server.node.run_ctl("config rollback");
            let said = String::from_utf8_lossy(&out.stderr).into_owned();
            (out.status.code() != Some(3) || self.state() == before).then_some(said)
        });
        assert_eq!(self.state(), before, "after the undo of {words}: {said}");
    }
}

#[test]
fn random_changes_of_every_kind_are_taken_back_in_reverse() {
    if !can_make_namespaces("undo") {
        return;
    }
    let server = Server::start(&format!("{FIRST}{PHONES}"));
    let rng = StdRng::seed_from_u64(number("SEED", "1"));
    let mut operator = Operator { server, rng, parts: [false; 4] };
    let (mut state, mut made, mut kinds) = (operator.state(), Vec::new(), BTreeSet::new());
    let length = usize::try_from(number("SBC_TEST_EXAMPLES", "30")).expect("a length");
    for _ in 0..length {
        let mut round = [KINDS.as_slice(), &[Kind::Document]].concat();
        round.shuffle(&mut operator.rng);
        for kind in round {
            if let Some((words, after)) = operator.change(kind, &state) {
                made.push((words, std::mem::replace(&mut state, after)));
                kinds.insert(kind);
            }
        }
        if made.len() >= length && kinds.len() == KINDS.len() {
            break;
        }
    }
    assert_eq!(kinds, KINDS.into());
    for (words, before) in made.iter().rev() {
        operator.undo(words, before);
    }
    let (is_done, _, said) = answer(&operator.server.node, "config rollback");
    assert!(!is_done && said.contains("no recorded change is in effect"), "{said}");
}

#[test]
fn an_earlier_change_is_taken_back_only_where_it_still_holds() {
    if !can_make_namespaces("undo by id") {
        return;
    }
    let server = Server::start(FIRST);
    let rows = server.file("numbers.csv", "number,to\n+4930100,pbx\n+4930200,pbx\n");
    server.done(&format!("numbers import {rows}"));
    let moved = server.done("numbers set +4930200 --to beta");
    assert_eq!(moved["replaced"], json!(["pbx loses the number +4930200"]));
    let changes = server.done("config changes");
    let import = changes["changes"][1]["id"].as_str().expect("the import");
    let rollback = format!("config rollback --change {import}");
    let plan = server.done(&format!("{rollback} --dry-run"));
    assert_eq!(plan["restored"], json!(["number +4930100: removed"]));
    assert_eq!(server.done("numbers list")["total"], 2);
    let undone = server.done(&rollback);
    assert_eq!(undone["notes"], json!(["changed since, and not rolled back: number +4930200"]));
    let left = server.done("numbers list");
    assert_eq!((&left["total"], &left["numbers"][0]["to"]), (&json!(1), &json!("beta")));
}

#[test]
fn a_portal_pushes_no_document_out_of_reach() {
    if !can_make_namespaces("former documents") {
        return;
    }
    let server = Server::start(FIRST);
    let second = FIRST.replace("127.0.0.4", "127.0.0.5");
    server.done(&format!("config apply {}", server.file("document.toml", &second)));
    let mut limit = 0;
    while runs(&server.node) < Some(104) {
        limit += 1;
        let acme = json!({ "class": "customers", "peers": "127.0.1.1", "max-calls": limit });
        let reply = server.ask(PORTAL, "PUT /v1/trunks/acme", &acme);
        assert!(reply.status < 300, "{reply:?}");
    }
    assert_eq!(server.done("config versions")["documents"].as_array().map(Vec::len), Some(2));
    server.done("config rollback 1");
    let shown = server.node.ctl_text("config show").1;
    assert!(shown.contains("127.0.0.4") && shown.contains("127.0.1.1"), "{shown}");
}
