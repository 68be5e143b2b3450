//! The console of one cell shows another, which it reaches over mutual TLS, within the rights of each login.

use nix::sys::signal::Signal;
use sbc_kit::certificates::Authority;
use sbc_kit::command::with_input;
use sbc_kit::ports::free_local;
use sbc_kit::{PATIENCE, http, until};

use super::{Cell, FRONT, Place, Site, fleet_section};
use crate::applications;
use crate::remote::issue;
use crate::tenant_login::clients::Browser;
use crate::tenant_login::hoster::PASSWORD;

const TENANTS: &str = "[[trunk]]\nname = \"phones\"\ninterface = \"outside\"\n\
    [registrar]\ntrunk = \"phones\"\ndomains = [\"east.example\", \"west.example\"]\ntenants = true\n";

#[track_caller]
fn page(browser: &Browser, path: &str, texts: &[&str]) -> String {
    let page = browser.ask(&format!("GET {path}"), "");
    for text in texts {
        assert!(page.contains(text), "{path} lacks {text:?}:\n{page}");
    }
    page
}

fn live_id(cell: &Cell) -> String {
    cell.ctl("calls list")["calls"][0]["id"].as_str().unwrap().to_owned()
}

#[test]
fn one_console_merges_the_cells_within_the_rights_of_each_login_and_names_a_silent_one() {
    let site = Site::new();
    let [front, east, west] = [FRONT, "east", "west"].map(Place::new);
    let homes = [(east, "tenants = [\"east.example\"]"), (west, "tenants = [\"west.example\"]")];
    site.write_document(&format!("{TENANTS}{}", fleet_section(front, &homes)));
    let authority = Authority::default();
    authority.write(&site.path("ca.pem"));
    issue(&authority, site.dir.path(), "own");
    let (console, admin, control) = (free_local(), free_local(), free_local());
    let of_east = format!(
        "[console]\nlisten = \"{console}\"\nfleet = \"../fleet.toml\"\n\
         [control]\nlisten = \"{control}\"\ntoken = \"token-of-the-operator\"\n\
         tenant-tokens = {{ \"east.example\" = \"token-of-east.example\", \"west.example\" = \"token-of-west.example\" }}"
    );
    let of_west = format!(
        "listen = \"{admin}\"\n\
         tls = {{ ca = \"../ca.pem\", certificate = \"../own.pem\", key = \"../own.key\" }}\n[history]"
    );
    let [east, west] = site.start([(east, of_east.as_str()), (west, of_west.as_str())]);
    site.edit_fleet(|text| {
        let text = text.replace(&west.socket().display().to_string(), &format!("https://{admin}"));
        format!("\u{feff}ca = \"ca.pem\"\ncert = \"own.pem\"\nkey = \"own.key\"\n{text}")
            .replace('\n', "\r\n")
    });
    site.expect("config plan shared.toml", 0, "the fleet's file lacks the front");
    site.expect("cell drain west", 1, "because that cell hosts: tenant west.example");
    let status = |token| applications::ask(control, token, "GET /v1/calls", "").0;
    assert_eq!(["token-of-east.example", "token-of-west.example"].map(status), [200, 403]);
    let [viewer, operator, tenant] =
        ["vic --role view", "olga --role operate", "tina --role administer --tenant west.example"]
            .map(|account| {
                let added =
                    with_input(&mut east.sbcctl(&format!("accounts add {account}")), PASSWORD);
                assert_eq!(added.0, 0, "{}", added.1);
                Browser::signed_in(console, account.split(' ').next().unwrap()).unwrap()
            });
    let in_east = site.call(east.place.sip, "4930111");
    let _in_west = site.call(west.place.sip, "4940222");
    let id = live_id(&west);
    let call_page = format!("/cells/west/calls/{id}");

    page(&viewer, "/", &["id=\"cells\"", "href=\"/cells/west/\"", "in 2 of 2 clusters"]);
    page(&viewer, "/calls", &["2 calls in progress", "4930111", "4940222", &call_page]);
    page(&viewer, &call_page, &["4940222", "href=\"/cells/west/trunks/pbx\""]);
    assert_eq!(http::status(&page(&viewer, "/cells/north/calls", &[])), 404);

    // A tenant's login reaches only its own cell, and there only its own users and calls.
    let users = "users add ann@west.example";
    let (code, said) = with_input(&mut west.sbcctl(users), PASSWORD);
    assert!(code == 0 && said.contains("Repeat it at the front"), "{said}");
    for path in ["/users", "/cells/east/users"] {
        assert!(!page(&tenant, path, &["ann"]).contains("name=east"), "{path}");
    }
    for path in ["/calls", "/search", "/cells/west/calls", "/cells/east/calls", &call_page] {
        let page = page(&tenant, path, &[]);
        assert!(!page.contains("4930111") && !page.contains("4940222"), "{path}: {page}");
    }
    assert_eq!(http::status(&page(&tenant, "/cells/west/trunks", &[])), 403);

    let hang_up = |browser: &Browser| {
        let form = format!("node=n1&id={id}&action=hangup&token={}", browser.token);
        http::status(&browser.ask("POST /cells/west/change/call", &form))
    };
    assert_eq!([hang_up(&viewer), hang_up(&tenant)], [403, 303]);
    assert_eq!(live_id(&west), id);
    assert_eq!(http::status(&page(&operator, "/cells/west/accounts", &[])), 403);
    assert_eq!(hang_up(&operator), 303);
    in_east.hang_up();
    until("both calls in the history", PATIENCE, || {
        let search = page(&viewer, "/search?outcome=answered", &[]);
        search.contains("4930111") && search.contains(&call_page)
    });
    page(&viewer, &format!("/search?q={id}"), &[&format!("location: {call_page}")]);
    until("the audit entry of west", PATIENCE, || page(&viewer, "/alarms", &[]).contains("olga"));

    west.proc.signal(Signal::SIGSTOP);
    until("west to be named", PATIENCE, || {
        page(&viewer, "/calls", &[]).contains("lacks data from cell west")
    });
    page(&viewer, "/", &["Cell west gives no answer.", "in 1 of 2 clusters"]);
    page(&viewer, "/search", &["lacks data from cell west", "4930111"]);
    page(&viewer, "/alarms", &["lacks data from cell west"]);
    assert!(!page(&tenant, "/users", &["give no answer"]).contains(&admin.to_string()));
    west.proc.signal(Signal::SIGCONT);
    until("west to return", PATIENCE, || page(&viewer, "/", &[]).contains("in 2 of 2 clusters"));

    site.edit_fleet(|text| text + "nodes =");
    page(&viewer, "/", &["file has an error", "in 2 of 2 clusters"]);
}
