//! The XCAP server of one node: who may log in, and how long the documents of a user last.

use std::net::{SocketAddr, TcpStream};

use sbc_contract::digest::Algorithm;
use sbc_contract::registrar::Ephemeral;
use sbc_kit::eventually;
use sbc_kit::http::{self, body, status};
use sbc_kit::message::credentials;
use sbc_kit::ports::free_local;

use crate::process::Node;
use crate::process::register::{add_registrar, ctl_with_input, registering};

const LISTS: &str = "<resource-lists xmlns='urn:ietf:params:xml:ns:resource-lists'/>";
const BOB: &str = "bob@example.com";

/// The sections of a node that serves XCAP at this address.
pub(crate) fn sections(address: SocketAddr) -> String {
    format!("[presence.rules]\n[xcap]\nlisten = \"{address}\"\n")
}

fn send(server: SocketAddr, request: &str, authorization: &str, body: &str) -> String {
    let headers = ["Content-Type: application/resource-lists+xml", authorization.trim_end()];
    let headers: Vec<&str> = headers.into_iter().filter(|line| !line.is_empty()).collect();
    http::ask(TcpStream::connect(server).unwrap(), request, &headers, body).unwrap()
}

fn path(user: &str) -> String {
    format!("/resource-lists/users/sip:{user}/index")
}

/// The response to a request for the lists of a user, with an answer to its challenge.
pub(crate) fn ask(server: SocketAddr, method: &str, user: &str, login: (&str, &str)) -> String {
    let request = format!("{method} {}", path(user));
    eventually("the documents", || {
        let mut response = send(server, &request, "", "");
        if status(&response) == 401 {
            let challenge = response.replace("www-authenticate", "WWW-Authenticate");
            let line = credentials(&challenge, 401, login, (method, &path(user), ""));
            response = send(server, &request, &line, if method == "PUT" { LISTS } else { "" });
        }
        (status(&response) != 503).then_some(response)
    })
}

/// Each user is `name@realm`, with its password.
fn write_users(node: &Node, users: &[(&str, &str)]) {
    let line = |(user, password): &(&str, &str)| {
        let (name, realm) = user.split_once('@').unwrap();
        format!("{name} {realm} md5={}\n", Algorithm::Md5.ha1(name, realm, password))
    };
    std::fs::write(node.path("users"), users.iter().map(line).collect::<String>()).unwrap();
}

/// A node with bob, and with more lines in and after `[registrar]`.
fn office(more: &str) -> (Node, SocketAddr) {
    let (node, server) = (Node::start(), free_local());
    add_registrar(&node, &format!("{more}{}", sections(server)));
    write_users(&node, &[(BOB, "b")]);
    (node.restarted(), server)
}

#[test]
fn a_password_opens_only_the_documents_of_its_user_in_its_tenant_and_guessing_is_banned() {
    let (node, server) =
        office("tenants = true\n[guard]\nfailed-auth = 3\nexempt-trunks = false\nkernel = false\n");
    node.edit(|text| text.replace("[\"example.com\"]", "[\"example.com\", \"b.example\"]"));
    write_users(&node, &[(BOB, "b"), ("alice@example.com", "a"), ("bob@b.example", "other")]);
    node.order("config reload");
    assert_eq!(status(&ask(server, "PUT", BOB, ("bob", "b"))), 201);
    assert_eq!(body(&ask(server, "GET", BOB, ("bob", "b"))), LISTS);
    assert_eq!(status(&ask(server, "GET", "bob@b.example", ("bob", "other"))), 404);
    for (method, user) in [("GET", BOB), ("DELETE", BOB), ("PUT", "nobody@example.com")] {
        assert_eq!(status(&ask(server, method, user, ("alice", "a"))), 403, "{method} {user}");
    }
    assert_eq!(status(&http::get(server, "/xcap-caps/global/index")), 200);
    for other in ["/", "/metrics", "/v1/calls"] {
        assert_eq!(status(&http::get(server, other)), 404);
    }

    // Credentials are good for one request, with its method and its path.
    let get = format!("GET {}", path(BOB));
    let challenge = send(server, &get, "", "").replace("www-authenticate", "WWW-Authenticate");
    let line = credentials(&challenge, 401, ("bob", "b"), ("GET", &path(BOB), ""));
    assert_eq!(status(&send(server, &format!("{get}/~~/*"), &line, "")), 400);
    assert_eq!([(); 2].map(|()| status(&send(server, &get, &line, ""))), [200, 401]);

    for password in ["other", "guess", "guess"] {
        assert_eq!(status(&ask(server, "GET", BOB, ("bob", password))), 401);
    }
    assert_eq!(status(&ask(server, "GET", BOB, ("bob", "b"))), 403);
    assert!(node.ctl_text("bans list").1.contains("127.0.0.1"));
    node.stop();
}

/// The documents of bob outlast a kill and a truncated users file, and never reach the next bob.
fn documents_go_with_their_user(mut node: Node, server: SocketAddr, settle: impl Fn(&Node)) {
    let put = |password| assert_eq!(status(&ask(server, "PUT", BOB, ("bob", password))), 201);
    let get = |password| status(&ask(server, "GET", BOB, ("bob", password)));
    let reload_with = |node: &Node, users: &[(&str, &str)]| {
        write_users(node, users);
        node.order("config reload");
    };
    put("b");
    node = node.crashed_and_restarted();
    assert_eq!(get("b"), 200);
    for (password, expected) in [("b", 200), ("c", 404)] {
        reload_with(&node, &[]);
        reload_with(&node, &[(BOB, password)]);
        assert_eq!(get(password), expected);
    }
    put("c");
    for (password, expected) in [("c", 200), ("d", 404)] {
        settle(&node);
        write_users(&node, &[("alice@example.com", "a")]);
        node = node.restarted();
        settle(&node);
        assert_eq!(status(&ask(server, "PUT", "alice@example.com", ("alice", "a"))) / 100, 2);
        reload_with(&node, &[(BOB, password)]);
        assert_eq!(get(password), expected);
    }
    put("d");
    node.order("users remove bob");
    assert_eq!(ctl_with_input(&node, "users add bob", "d\n").0, 0);
    assert_eq!(get("d"), 404);
    assert_eq!(registering(&node).register("bob", "d", 600), "200");
    node.stop();
}

#[test]
fn documents_go_with_their_user_on_a_node_alone() {
    let (node, server) = office("");
    documents_go_with_their_user(node, server, |_| ());
}

#[test]
fn documents_go_with_their_user_in_a_cluster() {
    let (node, server) = office("[cluster]\ndata = \"raft\"\n");
    documents_go_with_their_user(node, server, crate::owners::sync);
}

#[test]
fn a_user_with_time_limited_credentials_needs_no_entry() {
    let secret = "only-for-the-sbc";
    let (node, server) = office(&format!("ephemeral-secrets = \"{secret}\"\n"));
    let issuer = Ephemeral { secrets: vec![secret.into()], domains: Vec::new() };
    let (name, password) = issuer.issue("web", u64::from(u32::MAX)).unwrap();
    let answer = |method| status(&ask(server, method, "web@example.com", (&name, &password)));
    assert_eq!([answer("PUT"), answer("GET")], [201, 200]);
    let node = node.restarted();
    assert_eq!([answer("GET"), answer("DELETE"), answer("GET")], [200, 200, 404]);
    node.stop();
}

/// Shards without rules keep a watcher pending, so only those that have got them refuse it.
#[test]
fn the_shards_get_the_rules_each_time_that_a_reload_turns_presence_on() {
    const RULES: &str = "[presence.rules]\ndefault = \"block\"\n";
    let node = Node::start();
    add_registrar(&node, "auth = false\n");
    node.edit(|text| text.replace("users-file = \"users\"\n", ""));
    let mut number = 0;
    for _ in 0..2 {
        node.edit(|text| text + RULES);
        node.order("config reload");
        eventually("the refusal", || {
            number += 1;
            let phone = registering(&node).phone;
            let subscribe = format!(
                "SUBSCRIBE sip:{BOB} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bKs{number}\r\n\
                 From: <sip:carol@example.com>;tag=c\r\nTo: <sip:{BOB}>\r\nCall-ID: s{number}\r\n\
                 CSeq: 1 SUBSCRIBE\r\nContact: <sip:carol@{own}>\r\nEvent: presence\r\n\
                 Max-Forwards: 70\r\nExpires: 0\r\nContent-Length: 0\r\n\r\n",
                own = phone.address
            );
            phone.send(node.outside, &subscribe);
            let response = phone.receive("SIP/2.0 ");
            assert!(matches!(status(&response), 200 | 403), "{response}");
            (status(&response) == 403).then_some(())
        });
        node.edit(|text| text.replace(RULES, ""));
        node.order("config reload");
    }
    node.stop();
}

#[test]
fn a_restored_cluster_has_the_documents_with_their_tags() {
    let [(old, old_server), (new, new_server)] =
        [(); 2].map(|()| office("[cluster]\ndata = \"raft\"\n"));
    assert_eq!(status(&ask(old_server, "PUT", BOB, ("bob", "b"))), 201);
    assert_eq!(status(&ask(new_server, "GET", BOB, ("bob", "b"))), 404);
    let file = old.path("backup");
    old.order(&format!("cluster backup {}", file.display()));
    eventually("the restore", || new.try_ctl(&format!("cluster restore {}", file.display())));
    let read = |server| {
        let response = ask(server, "GET", BOB, ("bob", "b"));
        let etag = response.lines().find(|line| line.starts_with("etag:"))?;
        Some((etag.to_owned(), body(&response).to_owned()))
    };
    assert_eq!(Some(eventually("the document", || read(new_server))), read(old_server));
    old.stop();
    new.stop();
}
