//! Phones that register, and a node with a registrar for them.

use std::net::SocketAddr;

use sbc_kit::command::with_input;
use sbc_kit::message::credentials;

use super::{Node, Phone};

/// A node with a registrar on its outside interface and an empty users file.
pub(crate) fn node() -> Node {
    let node = Node::start();
    add_registrar(&node, "");
    let (code, out) = node.ctl_text("config reload");
    assert_eq!(code, 0, "{out}");
    node
}

/// Adds a registrar to a node's configuration, with more lines in and after `[registrar]`.
pub(crate) fn add_registrar(node: &Node, more: &str) {
    std::fs::write(node.path("users"), "# ours\n").unwrap();
    node.edit(|text| {
        format!(
            "{text}[[trunk]]\nname = \"phones\"\ninterface = \"outside\"\n\
             [registrar]\ntrunk = \"phones\"\ndomains = [\"example.com\"]\nusers-file = \"users\"\n{more}"
        )
    });
}

/// Runs sbcctl with `input` on standard input; returns its exit code and output.
pub(crate) fn ctl_with_input(node: &Node, words: &str, input: &str) -> (i32, String) {
    with_input(&mut node.sbcctl(words), input)
}

pub(crate) struct Registering {
    pub(crate) phone: Phone,
    sbc: SocketAddr,
    cseq: u32,
}

impl Registering {
    pub(crate) fn send(&mut self, user: &str, expires: u32, more: &str) -> String {
        self.cseq += 1;
        let (own, n) = (self.phone.address, self.cseq);
        let message = format!(
            "REGISTER sip:example.com SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bKr{n}\r\n\
             Max-Forwards: 70\r\nFrom: <sip:{user}@example.com>;tag=r\r\n\
             To: <sip:{user}@example.com>\r\nCall-ID: r{user}@{own}\r\nCSeq: {n} REGISTER\r\n\
             Contact: <sip:{user}@{own}>\r\nExpires: {expires}\r\n{more}Content-Length: 0\r\n\r\n"
        );
        self.phone.send(self.sbc, &message);
        self.phone.receive("SIP/2.0 ")
    }

    /// Registers with an answer to the challenge; returns the final status.
    pub(crate) fn register(&mut self, user: &str, password: &str, expires: u32) -> String {
        self.register_as(user, user, password, expires)
    }

    /// Like [`Registering::register`], with another name in the credentials.
    pub(crate) fn register_as(
        &mut self,
        user: &str,
        login: &str,
        password: &str,
        expires: u32,
    ) -> String {
        let challenge = self.send(user, expires, "");
        let line =
            credentials(&challenge, 401, (login, password), ("REGISTER", "sip:example.com", ""));
        let answer = self.send(user, expires, &line);
        answer.split(' ').nth(1).unwrap().to_owned()
    }

    /// Sends a MESSAGE with an answer to the challenge; returns the final status.
    pub(crate) fn message(&mut self, user: &str, password: &str, to: &str) -> String {
        let uri = format!("sip:{to}@example.com");
        let mut send = |more: &str| {
            self.cseq += 1;
            let (own, n) = (self.phone.address, self.cseq);
            let message = format!(
                "MESSAGE {uri} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bKm{n}\r\n\
                 Max-Forwards: 70\r\nFrom: <sip:{user}@example.com>;tag=m\r\nTo: <{uri}>\r\n\
                 Call-ID: m{n}@{own}\r\nCSeq: {n} MESSAGE\r\n{more}\
                 Content-Type: text/plain\r\nContent-Length: 2\r\n\r\nhi"
            );
            self.phone.send(self.sbc, &message);
            self.phone.receive("SIP/2.0 ")
        };
        let challenge = send("");
        let answer = send(&credentials(&challenge, 407, (user, password), ("MESSAGE", &uri, "")));
        answer.split(' ').nth(1).unwrap().to_owned()
    }
}

/// A phone at an address that belongs to no trunk.
pub(crate) fn registering(node: &Node) -> Registering {
    Registering { phone: Phone::on([127, 0, 0, 2]), sbc: node.outside, cseq: 0 }
}
