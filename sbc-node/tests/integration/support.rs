//! `sbcctl support`: secrets, numbers and names are planted, and searched in the unpacked archive.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use sbc_console::{Role, accounts};
use sbc_contract::digest::Algorithm;
use sbc_kit::command::{run, try_run};
use sbc_kit::ports::free_local;
use sbc_kit::{eventually, node};
use serde_json::Value;

use crate::operate::cluster;
use crate::process::register::registering;
use crate::process::{Node, Phone};
use crate::secrets::{MARK, PASSWORD, SECRETS, TRUNK_SECRETS};

/// A secret that no configuration has, so that only its form or its place gives it away.
const PEERS_MARK: &str = "0ddba11c0ffee";
/// The parts of all planted numbers and names.
const PERSONAL: [&str; 10] = [
    "555100", "777123", "888456", "alice", "quirin", "zwiebel", "xaver", "yvonne", "wanda", "4711@",
];

/// The files of an archive, by their paths below its folder.
struct Archive(BTreeMap<String, String>);

impl Archive {
    /// Runs the command as in the container: without a `PATH`, and with the archive on standard output.
    fn of(dir: &Path, options: &str) -> Archive {
        let mut sbcctl = node::sbcctl(dir, &format!("support --to - {options}"));
        let out = try_run(sbcctl.arg("--config").arg(dir.join("sbc.toml")).env_clear());
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, out.stdout).unwrap();
        Archive::unpacked(file.path())
    }

    fn unpacked(file: &Path) -> Archive {
        let folder = tempfile::tempdir().unwrap();
        let paths = run(Command::new("tar").arg("-xvzf").arg(file).arg("-C").arg(folder.path()));
        let read = |path: &str| {
            let text = std::fs::read_to_string(folder.path().join(path)).unwrap();
            (path.split_once('/').unwrap().1.to_owned(), text)
        };
        Archive(paths.lines().map(read).collect())
    }

    #[track_caller]
    fn file(&self, path: &str) -> &str {
        self.0.get(path).unwrap_or_else(|| panic!("no {path}: {}", self.0["README.txt"]))
    }

    #[track_caller]
    fn has(&self, path: &str, text: &str) {
        assert!(self.file(path).contains(text), "{path} lacks {text}:\n{}", self.file(path));
    }

    #[track_caller]
    fn lacks(&self, planted: &[&str]) {
        // The kernel's counters may have any digits.
        let is_counters =
            |path: &str| path.ends_with("system.txt") || path.ends_with("network.txt");
        for (path, text) in &self.0 {
            let has_fractions = path.ends_with(".json") || path.ends_with("metrics.txt");
            for line in text.lines().map(str::to_lowercase) {
                let is_planted = |word: &&&str| match word.bytes().all(|byte| byte.is_ascii_digit())
                {
                    true => !is_counters(path) && has_number(&line, word, has_fractions),
                    false => line.contains(**word),
                };
                assert_eq!(planted.iter().find(is_planted), None, "{path}: {line}");
            }
        }
    }
}

/// Whether a line has these digits, other than by chance in a time's fraction or in a measured value.
fn has_number(line: &str, digits: &str, may_end_in_value: bool) -> bool {
    let is_value = |(_, last): &(&str, &str)| last.trim_end_matches(',').parse::<f64>().is_ok();
    let line =
        line.rsplit_once(' ').filter(|it| may_end_in_value && is_value(it)).map_or(line, |it| it.0);
    line.replace(&format!(".{digits}z"), "").contains(digits)
}

const SCRIPT: &str = r#"
function on_request(req)
  sbc.log("a call of", req.from.name, "password=¶", "and §")
  req.record.customer = "Wanda"
end
function on_event(name)
  if name == "answered" then error("§ for +49 40 777123 at https://u:¶@crm.example/?key=¶") end
end
"#;

/// Quirin calls from the PBX, and Yvonne answers. Returns the id of the call, once the history has it.
fn planted_call(node: &Node, pbx: &Phone, carrier: &Phone) -> String {
    let sdp = format!(
        "v=0\r\no=quirin 1 1 IN IP4 127.0.0.1\r\ns=Xaver\r\nc=IN IP4 127.0.0.1\r\nt=0 0\r\n\
         m=audio 4000 RTP/AVP 8\r\na=ice-pwd:{PEERS_MARK}0123456789\r\n\
         a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{PEERS_MARK}AAAAAAAAAAAAAAAAAAAAAAAAAAA\r\n"
    );
    let (own, sbc) = (pbx.address, node.inside);
    let invite = format!(
        "INVITE sip:030555100@{sbc} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bK888456\r\n\
         Max-Forwards: 70\r\nFrom: \"Quirin Zwiebel\" <sip:quirin:{PEERS_MARK}@{own}>;tag=quirin\r\n\
         To: <sip:+4930555100@{sbc}>\r\nCall-ID: 089888456@{own}\r\nCSeq: 1 INVITE\r\n\
         Contact: <sip:4711@{own};pn-prid={PEERS_MARK}>\r\n\
         P-Asserted-Identity: Xaver <tel:+49-89-888456>\r\nSubject: about Wanda\r\n\
         Authorization: Digest username=\"xaver\", realm=\"r\", response=\"{PEERS_MARK}\"\r\n\
         X-Session-Token: {PEERS_MARK}\r\nUser-Agent: Phone 1.2.3\r\n\
         Content-Type: application/sdp\r\nContent-Length: {}\r\n\r\n{sdp}",
        sdp.len()
    );
    pbx.send(sbc, &invite);
    let status = "OK\r\nP-Asserted-Identity: \"Yvonne\" <sip:004930555100@example.net>";
    carrier.answer(&carrier.receive("INVITE "), 200, status, true);
    let answered = pbx.receive("SIP/2.0 200");
    pbx.send(sbc, &pbx.in_dialog("ACK", &invite, &answered, 1));
    carrier.receive("ACK ");
    let id = node.ctl("calls list")["calls"][0]["id"].as_str().unwrap().to_owned();

    let live = Archive::of(&node.dir, &format!("--call {id}"));
    live.lacks(&PERSONAL);
    live.lacks(&[MARK, PEERS_MARK]);
    live.has("nodes/t/call.json", &carrier.address.to_string());

    pbx.send(sbc, &pbx.in_dialog("BYE", &invite, &answered, 2));
    carrier.answer(&carrier.receive("BYE "), 200, "OK", false);
    let explain = format!("calls explain {id} --ladder");
    eventually("the history", || {
        let is_found = node.ctl_text("calls search").1.contains(&id);
        (is_found && node.ctl_text(&explain).1.contains("BYE")).then_some(())
    });
    id
}

#[test]
fn the_archive_of_a_running_node_has_no_secret_number_or_name_and_stays_useful() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let ha1 =
        [Algorithm::Md5, Algorithm::Sha256].map(|own| own.ha1("alice", "example.com", PASSWORD));
    let sections = SECRETS
        .replace('§', MARK)
        .replace("SERVER", &server.local_addr().unwrap().to_string())
        .replace("CONTROL", &free_local().to_string())
        .replace("CONSOLE", &free_local().to_string())
        .replace("MD5", &ha1[0])
        .replace(
            "SHA256\"",
            &format!("{}\"\ncaller-id = \"+4940777123\" # Wanda, {PEERS_MARK}", ha1[1]),
        );
    std::thread::spawn(move || server.incoming().for_each(drop));
    let node = Node::start();
    std::fs::write(node.path("users"), "").unwrap();
    std::fs::write(node.path("s.lua"), SCRIPT.replace('§', MARK).replace('¶', PEERS_MARK)).unwrap();
    accounts::add(&node.path("accounts"), "ada", Role::Administer, PASSWORD).unwrap();
    node.edit(|text| text.replace("max-calls = 100", &TRUNK_SECRETS.replace('§', MARK)));
    node.edit(|text| text.replace("level = \"warn\"", "level = \"debug\"") + &sections);
    node.edit(|text| text + "[script]\nfile = \"s.lua\"\ntime-limit = \"100ms\"\n");
    let (pbx, carrier) = (Phone::at(node.pbx), Phone::at(node.carrier));
    let node = node.restarted();
    let mut phone = registering(&node);
    assert_eq!(phone.register("alice", PASSWORD, 600), "200");
    assert_ne!(phone.register("yvonne", PEERS_MARK, 600), "200");
    node.order("users set alice --forward 089888456");
    let id = planted_call(&node, &pbx, &carrier);

    let archive = Archive::of(&node.dir, &format!("--call {id}"));
    let secrets = [MARK, PEERS_MARK, &ha1[0], &ha1[1]];
    archive.lacks(&secrets);
    archive.lacks(&PERSONAL);
    let (cdr, original): (Value, _) =
        (archive.file("cdr.json").parse().unwrap(), &node.wait_cdrs(1)[0]);
    for key in ["call", "started", "ended", "duration_ms", "status", "source", "trunk", "media"] {
        assert_eq!(cdr[key], original[key], "{key}");
    }
    let pseudonym = cdr["dialled_number"].as_str().unwrap().strip_prefix("0-").unwrap();
    for text in [
        &format!("INVITE sip:0-{pseudonym}@{} SIP/2.0", node.inside),
        &format!("To: <sip:+49-{pseudonym}@"),
        &format!("<sip:0049-{pseudonym}@example.net>"),
        &format!("called 0-{pseudonym}"),
        "m=audio 4000 RTP/AVP 8",
        "User-Agent: Phone 1.2.3",
    ] {
        archive.has("call.txt", text);
    }
    archive.has("nodes/t/status.json", env!("CARGO_PKG_VERSION"));
    archive.has("nodes/t/config.toml", &format!("udp://{}", node.outside));
    archive.has("nodes/t/config.toml", "20000-24999");
    archive.has("nodes/t/metrics.txt", "trunk=\"carrier\"");
    archive.has("nodes/t/refusals.json", &phone.phone.address.to_string());
    archive.has("nodes/t/log.txt", "the script has failed");
    archive.has("nodes/t/log.txt", "action=support.archive");
    archive.has("nodes/t/system.txt", "Linux version");
    archive.has("nodes/t/network.txt", "127.0.0.1");

    let personal = Archive::of(&node.dir, &format!("--call {id} --personal"));
    personal.lacks(&secrets);
    personal.has("README.txt", "PERSONAL DATA");
    personal.has("call.txt", "\"Quirin Zwiebel\"");
    personal.has("nodes/t/log.txt", "a call of Quirin Zwiebel");
    personal.has("nodes/t/config.toml", "+4940777123");

    // The pseudonyms outlast a restart.
    let node = node.restarted();
    Archive::of(&node.dir, &format!("--call {id}")).has("cdr.json", pseudonym);
}

/// A setting for each secret of the schema, and the configuration with which `sbc-config` tests its secrets.
/// That one also has every URL and header that may contain one.
fn all_secret_settings() -> String {
    let source = include_str!("../../configuration/config/src/tests/secrets.rs");
    let mut text = source.split("r#\"").nth(1).unwrap().split("\"#;").next().unwrap().to_owned();
    assert!(text.matches('§').count() > 50);
    for (table, schema) in sbc_config::schema::schema()["$defs"].as_object().unwrap() {
        for (key, schema) in schema["properties"].as_object().unwrap() {
            if schema["writeOnly"] == true {
                text.push_str(&format!("[{table}]\n{key} = \"§\"\n"));
            }
        }
    }
    text
}

#[test]
fn a_configuration_that_is_not_valid_is_shown_without_secrets_comments_and_people() {
    let dir = tempfile::tempdir().unwrap();
    let head = "# Quirin's password was §\n[metrics]\nlisten = \"192.0.2.1:9090\"\n";
    let people = "[[user]]\nname = \"xaver\" # Zwiebel\naliases = [4930555100, \"wanda y\"]\npasword = \"§\"\n";
    let damage =
        "[[trunk]]\nmax-calls = \"1\npassword = §\n§\n[fleet\nkey = \"§\"\nname = \"yvonne\"\n";
    let wrong =
        "[[trunk]]\nname = \"a\"\n§ = 1\ncredentials = \"u:§\"\npeers = \"tls://u:§@192.0.2.7\"\n";
    let settings = all_secret_settings();
    for (text, problem) in [
        (format!("{head}{damage}{people}{settings}"), "sbc.toml:5: not TOML"),
        (format!("{head}{people}{wrong}"), "sbc.toml:7: unknown setting"),
    ] {
        // Short secrets are not searched by their value, so each must be hidden by its place.
        std::fs::write(dir.path().join("sbc.toml"), text.replace('§', "q7z")).unwrap();
        let archive = Archive::of(dir.path(), "--call 1");
        archive.lacks(&["q7z"]);
        archive.lacks(&PERSONAL);
        archive.has("nodes/local/problems.txt", problem);
        let third = archive.file("nodes/local/sbc.toml").lines().nth(2);
        assert_eq!(third, Some("listen = \"192.0.2.1:9090\""));
        archive.has("README.txt", "cannot reach the node");
        archive.has("README.txt", "the call: only a running node");
        Archive::of(dir.path(), "--personal").lacks(&["q7z"]);
    }
}

#[test]
fn a_member_that_is_down_is_listed_and_its_own_archive_says_why_it_does_not_start() {
    let [first, mut second] = cluster();
    let archives = [&first, &second].map(|node| Archive::of(&node.dir, ""));
    for name in ["t0", "t1"] {
        archives[0].has(&format!("nodes/{name}/cluster.json"), "\"quorum\"");
        archives[0].has(&format!("nodes/{name}/data.txt"), "raft");
        archives[0].file(&format!("nodes/{name}/log.txt"));
    }
    let key_id = |archive: &Archive| {
        let (_, rest) = archive.file("README.txt").split_once("Key ID: ").unwrap();
        rest.lines().next().unwrap().to_owned()
    };
    assert_eq!(key_id(&archives[0]), key_id(&archives[1]));

    second.proc.kill();
    let reply = first.ctl_json(&format!("support --to {}", first.dir.display()));
    assert!(reply["missing"].to_string().contains("node t1 "), "{reply}");
    let archive = Archive::unpacked(Path::new(reply["path"].as_str().unwrap()));
    archive.has("README.txt", "run `sbcctl support` on its machine");
    archive.has("nodes/t0/status.json", "\"t0\"");

    for file in std::fs::read_dir(second.path("raft/pki")).unwrap() {
        std::fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    let failed = try_run(node::sbc_node(&["run", "--config"]).arg(second.path("sbc.toml")));
    assert_eq!(failed.status.code(), Some(1));
    let archive = Archive::of(&second.dir, "");
    archive.has("nodes/local/last-failure.txt", "cannot start");
    archive.has("nodes/local/data.txt", "raft/pki/");
    archive.has("nodes/local/config-at-start.toml", "name = \"t1\"");
}

#[test]
fn a_file_in_a_code_page_is_shown_with_the_reason_for_its_rejection() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("sbc.toml"), b"# M\xfcller\n[node]\nname = \"a\"\n").unwrap();
    let archive = Archive::of(dir.path(), "");
    assert_eq!(archive.file("nodes/local/sbc.toml"), "\n[node]\nname = \"a\"\n");
    archive.has("nodes/local/problems.txt", "line 1 is not UTF-8");
}

#[test]
fn the_problems_of_a_users_file_do_not_quote_its_lines() {
    let dir = tempfile::tempdir().unwrap();
    let text = "[[interface]]\nname = \"a\"\nlisten = \"udp://127.0.0.1:5060\"\n\
        [[trunk]]\nname = \"a\"\ninterface = \"a\"\n\
        [registrar]\ntrunk = \"a\"\ndomains = \"example.com\"\nusers-file = \"users\"\n";
    std::fs::write(dir.path().join("sbc.toml"), text).unwrap();
    std::fs::write(dir.path().join("users"), format!("xaver example.com {PEERS_MARK}\n")).unwrap();
    let archive = Archive::of(dir.path(), "--personal");
    archive.has("nodes/local/problems.txt", "is not KEY=VALUE");
    archive.lacks(&[PEERS_MARK]);
}

#[test]
fn a_node_deletes_an_old_saved_log() {
    let node = Node::start();
    let path = node.path("last-panic.log");
    std::fs::File::create(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    let _node = node.restarted();
    eventually("the deletion", || (!path.exists()).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lacks_the_method_is_reported_from_its_files() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("sbc.toml"), "[node]\nname = \"old\"\n").unwrap();
    let listener = tokio::net::UnixListener::bind(dir.path().join("sbc.sock")).unwrap();
    let incoming = tokio_stream::wrappers::UnixListenerStream::new(listener);
    let (_, health) = tonic_health::server::health_reporter();
    tokio::spawn(
        tonic::transport::Server::builder().add_service(health).serve_with_incoming(incoming),
    );
    let archive = tokio::task::block_in_place(|| Archive::of(dir.path(), ""));
    archive.has("README.txt", "runs an earlier release");
    archive.has("nodes/local/sbc.toml", "name = \"old\"");
}

#[test]
fn the_errors_in_the_file_are_listed_although_a_member_has_a_stored_version() {
    let node = Node::start();
    node.edit(|text| {
        text.replace("name = \"t\"", "name = \"t\"\nconfiguration = \"cluster\"")
            + "[cluster]\ndata = \"raft\"\n"
    });
    let mut node = node.restarted();
    let copy = node.path("raft").join(sbc_cluster::CONFIGURATION_COPY).join("1");
    eventually("the stored version", || copy.exists().then_some(()));
    node.proc.kill();
    node.edit(|text| text.replace("max-calls = 100", "max-calls = true"));
    let archive = Archive::of(&node.dir, "");
    archive.has("nodes/local/config-at-start.toml", "max-calls = 100");
    archive.has("nodes/local/problems.txt", "max-calls is a whole number");
}
