//! Bob edits his presence rules with curl at any node of a cluster. baresip watches him, and Kamailio
//! reads the same document.

use std::net::SocketAddr;
use std::path::Path;

use sbc_kit::certificates::{Certified, for_names};
use sbc_kit::command::{in_namespace, run};
use sbc_kit::message::{credentials, header, status};
use sbc_tests::agent::Agent;
use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::net::{ip, wait_listening};
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};

const RULES: &str = "pres-rules/users/sip:bob@example.com/index";
const HANDLINGS: [&str; 4] = ["allow", "block", "confirm", "polite-block"];

/// All users have the password `secret`.
fn with_xcap(dir: &Path, config: String) -> String {
    if !dir.join("xcap.pem").exists() {
        Certified::self_signed(&for_names(&["xcap.example.com"])).write(dir, "xcap");
    }
    let user = |name: &str| {
        let ha1 = sbc_sip::digest::Algorithm::Md5.ha1(name, "example.com", "secret");
        format!("[[user]]\nname = \"{name}\"\nha1-md5 = \"{ha1}\"\n")
    };
    let users: String =
        HANDLINGS.into_iter().chain(["bob", "carol", "stranger"]).map(user).collect();
    let more = format!(
        "[[trunk]]\nname = \"phones\"\ninterface = \"access\"\n\
         [registrar]\ntrunk = \"phones\"\ndomains = \"example.com\"\n\
         {users}[presence.rules]\ndefault = \"confirm\"\n\
         [xcap]\nlisten = \"0.0.0.0:8443\"\ncertificate = \"{dir}/xcap.pem\"\nkey = \"{dir}/xcap.key\"\n\
         [[route]]",
        dir = dir.display()
    );
    config.replacen("[[route]]", &more, 1)
}

fn rule(watcher: &str, handling: &str) -> String {
    format!(
        "<rule id='{watcher}'><conditions><identity><one id='sip:{watcher}@example.com'/></identity>\
         </conditions><actions><p:sub-handling>{handling}</p:sub-handling></actions></rule>"
    )
}

/// Bob's request at a node, repeated while that is not ready. Returns the status, the ETag and the body.
fn curl(three: &Three, node: usize, path: &str, words: &[&str]) -> (u16, String, String) {
    wait_for("the node to serve XCAP", LONG, || {
        let mut curl = in_namespace(&three.net.ns("out"), "curl");
        curl.args(["-sSg", "--noproxy", "*", "--digest", "-u", "bob:secret", "--cacert"])
            .arg(three.dir.path().join("xcap.pem"))
            .args(["--resolve", &format!("xcap.example.com:8443:10.1.0.{}", three.host(node))])
            .args(["-w", "\n%{http_code} %header{etag}"])
            .arg(format!("https://xcap.example.com:8443/xcap-root/{path}"));
        let out = run(curl.args(words));
        let (body, last) = out.rsplit_once('\n').expect("a status");
        let (status, etag) = last.split_once(' ').expect("a tag");
        let status = status.parse().expect("a number");
        (status != 503).then(|| (status, etag.to_owned(), body.to_owned()))
    })
}

fn put_rule(three: &Three, node: usize, (watcher, handling): (&str, &str), if_match: &str) -> u16 {
    let path = format!("{RULES}/~~/ruleset/rule%5B@id=%22{watcher}%22%5D");
    let (body, condition) = (rule(watcher, handling), format!("If-Match: {if_match}"));
    let kind = "Content-Type: application/xcap-el+xml";
    curl(three, node, &path, &["-XPUT", "-H", kind, "-H", &condition, "-d", &body]).0
}

/// Waits until a node has the document with this tag.
fn wait_for_tag(three: &Three, node: usize, etag: &str) {
    wait_for("the document", LONG, || (curl(three, node, RULES, &[]).1 == etag).then_some(()));
}

/// The status of a user's request for bob, after its answer to a challenge.
fn ask(phone: &mut Agent, user: &str, method: &str, headers: &str) -> Option<u16> {
    let answer = phone.ask(method, "bob", "example.com", headers);
    let Some(challenged @ (401 | 407)) = status(&answer) else { return status(&answer) };
    let login =
        credentials(&answer, challenged, (user, "secret"), (method, "sip:bob@example.com", ""));
    status(&phone.ask(method, "bob", "example.com", &(login + headers)))
}

/// The state of a subscription to bob for each name of [`HANDLINGS`], and for a stranger.
fn verdicts(out: &str, server: &str, first_port: u16) -> Vec<String> {
    let verdict = |(name, port): (&'static str, u16)| {
        let server = server.parse().expect("address");
        let mut watcher = Agent::new(out, name, &format!("10.1.0.20:{port}"), server);
        // Kamailio accepts a blocked subscription, and ends it at once.
        if ask(&mut watcher, name, "SUBSCRIBE", "Event: presence\r\nExpires: 600") == Some(403) {
            return "terminated".to_owned();
        }
        let notify = watcher.notified(&[], LONG);
        header(&notify, "Subscription-State").split(';').next().expect("a state").to_owned()
    };
    HANDLINGS.into_iter().chain(["stranger"]).zip(first_port..).map(verdict).collect()
}

fn verdicts_of_kamailio(out: &str, dir: &Path, document: &str) -> Vec<String> {
    let tables = dir.join("tables");
    run(std::process::Command::new("cp")
        .args(["-r", "/usr/share/kamailio/dbtext/kamailio"])
        .arg(&tables));
    let columns = std::fs::read_to_string(tables.join("xcap")).expect("the table");
    let row = format!("1:bob:example.com:{}:2:tag:0:index:0\n", document.replace(':', "\\:"));
    std::fs::write(tables.join("xcap"), columns + &row).expect("the table");
    let script =
        include_str!("../peers/kamailio-rules.cfg").replace("@DB@", &tables.to_string_lossy());
    let _kamailio = crate::upstream::kamailio(out, dir, &script);
    wait_listening(out, 5070);
    verdicts(out, "10.1.0.20:5070", 5100)
}

#[test]
fn a_user_decides_who_sees_its_presence_at_any_node_and_after_a_kill() {
    if !can_make_namespaces("XCAP") {
        return;
    }
    let mut three = Three::with(Plan { edit: with_xcap, ..Plan::default() });
    let out = three.net.ns("out");
    ip(&format!("-n {out} addr add 10.1.0.20/24 dev to-swo"));
    let first = three.holder();
    let others: Vec<usize> = (1..=3).filter(|node| *node != first).collect();
    let document = format!(
        "<ruleset xmlns='urn:ietf:params:xml:ns:common-policy' \
         xmlns:p='urn:ietf:params:xml:ns:pres-rules'>{}</ruleset>",
        HANDLINGS.map(|handling| rule(handling, handling)).concat()
    );
    let put = ["-XPUT", "-H", "Content-Type: application/auth-policy+xml", "-d", &document];
    let (status, etag, _) = curl(&three, first, RULES, &put);
    assert_eq!(status, 201);

    // Of changes that name the same tag at all nodes at once, one wins.
    others.iter().for_each(|node| wait_for_tag(&three, *node, &etag));
    let mut statuses = std::thread::scope(|scope| {
        let (three, etag) = (&three, &etag);
        let put =
            |node| scope.spawn(move || put_rule(three, node, (&format!("n{node}"), "block"), etag));
        [1, 2, 3].map(put).map(|thread| thread.join().expect("a status"))
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [201, 412, 412]);

    let sbc: SocketAddr = "10.1.0.100:5060".parse().expect("address");
    let mut bob = Agent::new(&out, "bob", "10.1.0.20:5081", sbc);
    assert_eq!(ask(&mut bob, "bob", "REGISTER", ""), Some(200));
    assert_eq!(
        ask(&mut bob, "bob", "SUBSCRIBE", "Event: presence.winfo\r\nExpires: 600"),
        Some(200)
    );
    bob.notified(&["<watcher-list"], LONG);
    let phone = Phone {
        user: "carol",
        listen: "10.1.0.20:5090",
        transport: "udp",
        tone_hz: 440,
        params: "",
        dial: None,
        quit_after_s: 300,
    };
    let account = "<sip:carol@example.com>;outbound=\"sip:10.1.0.100\";regint=0;auth_pass=secret";
    let carol = Baresip::watch(&out, three.dir.path(), &phone, account, "sip:bob@example.com");
    bob.notified(&["status=\"pending\"", "sip:carol@example.com"], LONG);
    assert_eq!(put_rule(&three, others[0], ("carol", "polite-block"), "*"), 201);
    bob.notified(&["status=\"active\"", "sip:carol@example.com"], LONG);
    wait_for("three NOTIFYs to bob and two to carol", LONG, || {
        (three.node(first).sum("sbc_presence_notifies") >= 5.0).then_some(())
    });
    assert_eq!(put_rule(&three, others[0], ("carol", "allow"), "*"), 200);
    carol.proc.wait_output("Online", LONG);

    three.kill(first);
    bob.notified(&["status=\"active\"", "sip:carol@example.com"], LONG);
    assert_eq!(put_rule(&three, others[1], ("carol", "block"), "*"), 200);
    carol.proc.wait_output("rejected", LONG);
    let seen = carol.proc.output();
    // From offline to online, and from there to unknown: the takeover has shown nothing else.
    let counts = ["changed status", "Offline", "Online"].map(|text| seen.matches(text).count());
    assert_eq!(counts, [2, 1, 2], "{seen}");
    let ours = verdicts(&out, "10.1.0.100:5060", 5110);
    assert_eq!(ours, ["active", "terminated", "pending", "active", "pending"]);
    let (_, _, stored) = curl(&three, others[1], RULES, &[]);
    assert_eq!(verdicts_of_kamailio(&out, three.dir.path(), &stored), ours);
}
