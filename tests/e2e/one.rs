//! A cluster of one node with versions and the HTTP API. It has only loopback, so nothing reaches the
//! peers that a test invents.

use sbc_kit::http;
use sbc_tests::net::{Net, stream_in};
use sbc_tests::node::Node;
use sbc_tests::three::LONG;
use sbc_tests::wait_for;
use serde_json::Value;
use tempfile::TempDir;

use crate::versions::{answer, runs};

pub(crate) const CALLS: &str = "calls-0123456789";
pub(crate) const PORTAL: &str = "portal-0123456789";
pub(crate) const PIPELINE: &str = "pipeline-0123456789";

const MACHINE: &str = r#"
[node]
name = "one"
configuration = "cluster"

[admin]
socket = "@DIR@/sbc.sock"

[cdr]
file = "@DIR@/cdr.jsonl"

[history]

[cluster]
data = "@DIR@/raft"

[control]
listen = "127.0.0.1:8088"
token = "calls-0123456789"
provision-token = "portal-0123456789"
provision-users = true
config-token = "pipeline-0123456789"

[[interface]]
name = "outside"
listen = ["udp://127.0.0.1:5060"]
media = { ports = "20000-20999" }
"#;

/// Shared sections for users with passwords.
pub(crate) const PHONES: &str = r#"
[[trunk]]
name = "phones"
interface = "outside"

[registrar]
trunk = "phones"
domains = "example.com"
"#;

pub(crate) struct Server {
    pub(crate) node: Node,
    pub(crate) net: Net,
    pub(crate) dir: TempDir,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) etag: String,
    pub(crate) body: Value,
}

impl Server {
    pub(crate) fn start(shared: &str) -> Server {
        let (net, dir) = (Net::new(&["one"]), tempfile::tempdir().expect("temporary directory"));
        let node = Node::start(&net.ns("one"), dir.path(), "one", &format!("{MACHINE}{shared}"));
        wait_for("the first version", LONG, || (runs(&node)? == 1).then_some(()));
        Server { node, net, dir }
    }

    /// `request` is a method and a path, and may go on with lines of headers.
    pub(crate) fn ask_once(&self, token: &str, request: &str, body: &Value) -> Reply {
        let (line, headers) = request.split_once('\n').unwrap_or((request, "Accept: */*"));
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let stream = stream_in(&self.net.ns("one"), "127.0.0.1:8088");
        stream.set_read_timeout(Some(LONG)).expect("timeout");
        let text = http::ask(stream, line, &[headers, &http::bearer(token)], &body);
        let text = text.expect("a response");
        assert!(!text.contains("hunter2"), "{line} shows a password: {text}");
        let (head, body) = text.split_once("\r\n\r\n").expect("a head");
        let etag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap_or_default();
        let body = serde_json::from_str(body).expect("JSON");
        Reply { status: http::status(head), etag: etag.to_owned(), body }
    }

    /// Repeats the request while a stalled machine costs the node its lease.
    pub(crate) fn ask(&self, token: &str, request: &str, body: &Value) -> Reply {
        wait_for(request, LONG, || {
            Some(self.ask_once(token, request, body)).filter(|reply| reply.status != 503)
        })
    }

    /// Runs a command that must succeed and may be repeated, and returns its reply.
    #[track_caller]
    pub(crate) fn done(&self, words: &str) -> Value {
        let (is_done, reply, said) = answer(&self.node, words);
        assert!(is_done, "sbcctl {words}: {said}");
        reply
    }

    /// Writes a file of the operator, and returns its path.
    pub(crate) fn file(&self, name: &str, text: &str) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).expect("a file");
        path.display().to_string()
    }

    #[track_caller]
    pub(crate) fn expect(&self, status: u16, request: &str, body: &Value) -> Reply {
        let token = if request.contains(" /v1/config") { PIPELINE } else { PORTAL };
        let reply = self.ask(token, request, body);
        assert_eq!(reply.status, status, "{request}: {}", reply.body);
        reply
    }
}

pub(crate) const NONE: &Value = &Value::Null;
