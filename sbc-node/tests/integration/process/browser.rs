//! Reads the pages of a node's console.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};

use sbc_kit::http;

/// The most pages of the console that are read.
const PAGES_MAX: usize = 150;

/// A person in the console.
pub(crate) struct Browser {
    console: SocketAddr,
    cookie: String,
}

impl Browser {
    fn request(&self, line: &str, form: &str) -> String {
        let Browser { console, cookie } = self;
        let headers = [
            &format!("Host: {console}"),
            &format!("Origin: http://{console}"),
            &format!("Cookie: {cookie}"),
            "Content-Type: application/x-www-form-urlencoded",
        ];
        http::ask(TcpStream::connect(console).unwrap(), line, &headers, form).unwrap()
    }

    /// Signs in as `ada`.
    pub(crate) fn signed_in(console: SocketAddr, password: &str) -> Browser {
        let stranger = Browser { console, cookie: String::new() };
        let answer = stranger.request("POST /login", &format!("name=ada&password={password}"));
        let cookies = answer.lines().filter_map(|line| line.strip_prefix("set-cookie: "));
        let cookies: Vec<&str> = cookies.filter_map(|cookie| cookie.split(';').next()).collect();
        Browser { console, cookie: cookies.join("; ") }
    }

    /// The pages that links lead to, from those at `starts`: one for each path and set of parameters.
    pub(crate) fn all_pages(&self, starts: &[&str]) -> Vec<(String, String)> {
        let mut open: Vec<String> = starts.iter().map(ToString::to_string).collect();
        let mut seen = BTreeSet::new();
        let mut pages = Vec::new();
        while let Some(address) = open.pop() {
            let names = address.split('&').filter_map(|part| part.split('=').next());
            if pages.len() >= PAGES_MAX || !seen.insert(names.collect::<String>()) {
                continue;
            }
            let page = self.request(&format!("GET {address}"), "");
            let links = page.split("href=\"/").skip(1).filter_map(|rest| rest.split('"').next());
            let links = links.map(|link| link.replace("&#38;", "&").replace("&amp;", "&"));
            open.splice(0..0, links.map(|link| format!("/{}", link.split('#').next().unwrap())));
            pages.push((address, page));
        }
        pages
    }
}
