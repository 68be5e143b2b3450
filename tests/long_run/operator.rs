//! The daily work of an operator: changes of the configuration, bans, and visits to the console.

use sbc_kit::command::with_input;
use sbc_kit::http;
use sbc_tests::authority::Authority;
use sbc_tests::node::Node;
use sbc_tests::three::LONG;
use sbc_tests::wait_for;

use crate::config::{self, DOMAIN, PASSWORD, ROW_LIFETIME};

/// The cluster keeps 100 versions, so it begins to delete them on day 34.
pub(crate) const CHANGES_PER_DAY: u64 = 3;
/// Unlike a reload, `config apply` replays past calls, which takes seconds.
const APPLY_EVERY_DAYS: u64 = 8;

pub(crate) fn add_account(node: &Node) {
    // A new cluster takes accounts once its nodes have announced their format.
    wait_for("the account", LONG, || {
        let (code, _) =
            with_input(&mut node.sbcctl("accounts add ada --role administer"), PASSWORD);
        (code == 0).then_some(())
    });
}

/// Replaces the users and the carrier's trunk of the day before, by edits of the first node's file.
pub(crate) fn change_configuration(first: &Node, day: u64, phones: u64) {
    let file = first.dir.join("sbc.toml");
    let before = std::fs::read_to_string(&file).expect("the node's file");
    for revision in 0..CHANGES_PER_DAY {
        let text = config::with_shared_part(&before, &config::shared_part(day, phones, revision));
        std::fs::write(&file, text).expect("the node's file");
        if revision == 0 && day.is_multiple_of(APPLY_EVERY_DAYS) {
            // On a busy machine the replay may not finish, which counts as a loss.
            first.order(&format!("config apply {} --accept-losses", file.display()));
        } else {
            first.order("config reload");
        }
    }
}

/// The address that is banned on a day. No traffic comes from it.
pub(crate) fn banned_address(day: u64) -> String {
    format!("10.9.{}.{}", day / 100, 100 + day % 100)
}

pub(crate) fn ban(node: &Node, day: u64) {
    node.order(&format!("bans add {} --for {ROW_LIFETIME}", banned_address(day)));
}

/// A session in the console of one node.
pub(crate) struct Session {
    address: String,
    cookies: String,
}

impl Session {
    pub(crate) fn log_in(authority: &Authority, node: usize) -> Session {
        let mut session =
            Session { address: format!("10.1.0.1{node}:8443"), cookies: String::new() };
        let reply = session.ask(authority, "POST /login", &format!("name=ada&password={PASSWORD}"));
        let values = reply.lines().filter_map(|line| line.strip_prefix("set-cookie: "));
        let cookies = Vec::from_iter(values.filter_map(|value| value.split(';').next()));
        assert!(!cookies.is_empty(), "{reply}");
        session.cookies = cookies.join("; ");
        session
    }

    /// The HTTP status of a page.
    pub(crate) fn visit(&self, authority: &Authority, path: &str) -> u16 {
        http::status(&self.ask(authority, &format!("GET {path}"), ""))
    }

    fn ask(&self, authority: &Authority, request: &str, form: &str) -> String {
        let stream =
            wait_for("the console", LONG, || authority.connect(&self.address, DOMAIN).ok());
        stream.sock.set_read_timeout(Some(LONG)).expect("a timeout");
        let headers = [
            &format!("Host: {DOMAIN}"),
            &format!("Origin: https://{DOMAIN}"),
            &format!("Cookie: {}", self.cookies),
            "Content-Type: application/x-www-form-urlencoded",
        ];
        http::ask(stream, request, &headers, form).expect("a response")
    }
}
