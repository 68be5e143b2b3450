//! Sends every request that the product has, with each name of the other tenant in it.

use std::collections::BTreeSet;
use std::net::TcpStream;

use sbc_kit::http;
use serde_json::{Map, Value, json};
use tonic::Code;

use super::clients::{Browser, Descriptors, Grpc, escaped};
use super::hoster::{Calls, Hoster, MARKERS, OTHER, OTHERS_NUMBER, TOKEN};

/// The methods that a tenant's login may use.
const OPEN_METHODS: &str = "\
    Calls/Change Calls/Explain Calls/Hangup Calls/List Calls/Show Calls/Start Cdrs/Export \
    Cpl/Get Cpl/List Cpl/Put Cpl/Remove Events/Watch \
    Export/Call Export/Queues Export/Search History/Call History/Registrations History/Search \
    Provisioning/ListNumbers Provisioning/Provision Queues/List Queues/Report Queues/SetAgent Registrations/List \
    Registrations/Remove Registrations/SetWaiting Registrations/Show Users/Change Users/Export \
    Users/Import Users/IssueCredentials Users/List Users/PlanImport Users/Put Users/Remove Users/Set";
/// The refusals of a whole method or route, and not of one value.
const CLOSED: [&str; 3] = ["this is for the operator", "this needs the", "only nodes may"];

/// The fields and parameters that name the object of a request.
const NAMING: [&str; 8] = ["id", "name", "user", "aor", "from", "number", "filter", "q"];
/// Values with which a request would change or reveal its object.
const FILLING: [(&str, &str); 12] = [
    ("action", "hold"),
    ("side", "caller"),
    ("to", "100"),
    ("target", "100"),
    ("kind", "number"),
    ("format", "text"),
    ("table", "abandoned"),
    ("part", "1"),
    ("new", "1"),
    ("forward", "+4969999"),
    ("paused", "true"),
    ("node", "t"),
];

/// A name of something that the other tenant has, and a like one that nobody has.
pub(super) struct Probe([String; 2]);

pub(super) fn probes(calls: &Calls) -> Vec<Probe> {
    // An id with many digits counts as a number, and so must its twin.
    let unknown = |id: &str| id.chars().rev().collect::<String>();
    let pairs = [
        ("", ""),
        (&calls.others_live, &*unknown(&calls.others_live)),
        (&calls.others_ended, &*unknown(&calls.others_ended)),
        (&format!("200@{OTHER}"), "200@zq8.example"),
        (&format!("zq7-desk@{OTHER}"), "zq8-desk@zq8.example"),
        ("200", "201"),
        (OTHERS_NUMBER, "+4940888123100"),
    ];
    pairs.map(|(real, twin)| Probe([real.to_owned(), twin.to_owned()])).into()
}

impl Probe {
    /// Asks with both names. `ask` returns the outcome, and the text of the answer. `is_error` says whether
    /// even that text must be the same. Returns the first answer.
    fn compare<T: PartialEq + std::fmt::Debug>(
        &self,
        request: &str,
        is_error: impl Fn(&T) -> bool,
        ask: impl Fn(&str) -> (T, String),
    ) -> (T, String) {
        let [real, twin] = self.0.each_ref().map(|name| {
            let (outcome, mut text) = ask(name);
            // An answer may repeat what was asked.
            let spellings = [escaped(name), name.replace('+', "&#43;"), name.clone()];
            for spelling in spellings.iter().filter(|_| name.len() > 3) {
                text = text.replace(spelling, "NAME");
            }
            assert_unmarked(&format!("{request} with {name:?}"), &text);
            (outcome, text.replace(name.as_str(), "NAME"))
        });
        assert_eq!(real.0, twin.0, "{request} with {:?}: {} and {}", self.0, real.1, twin.1);
        if is_error(&real.0) {
            assert_eq!(real.1, twin.1, "{request} with {:?}", self.0);
        }
        real
    }
}

#[track_caller]
pub(super) fn assert_unmarked(request: &str, answer: &str) {
    for marker in MARKERS {
        assert!(!answer.contains(marker), "the answer to {request} has {marker}: {answer}");
    }
}

fn value(field: &str, name: &str) -> Option<String> {
    let filling = FILLING.iter().find(|(own, _)| *own == field).map(|(_, value)| *value);
    NAMING.contains(&field).then_some(name).or(filling).map(str::to_owned)
}

fn is_closed(answer: &str) -> bool {
    CLOSED.iter().any(|words| answer.to_lowercase().contains(words))
}

/// A path with a value for each of its `{parameters}`.
fn filled(path: &str, name: &str) -> String {
    let segment = |segment: &str| match segment.strip_prefix('{') {
        Some(field) => match value(field.trim_end_matches('}'), name).filter(|it| !it.is_empty()) {
            Some(value) => escaped(&value),
            None => "1".to_owned(),
        },
        None => segment.to_owned(),
    };
    path.split('/').map(segment).collect::<Vec<_>>().join("/")
}

pub(super) fn all_methods(hoster: &Hoster, probes: &[Probe]) {
    let (client, descriptors) = (Grpc::connect(hoster.grpc), Descriptors::of_admin());
    let mut open = Vec::new();
    for (method, request) in descriptors.methods() {
        let (_, answer) = client.call(TOKEN, &method, &[]);
        if !is_closed(&answer) {
            open.push(method.clone());
        }
        // A closed method reads no field, and a tenant has few streams of events.
        let is_brief = is_closed(&answer) || method == "Events/Watch";
        for probe in if is_brief { &probes[3..4] } else { probes } {
            // The second round has the name in every text, such as an alias or a caller ID.
            for is_everywhere in [false, true].into_iter().take(if is_brief { 1 } else { 2 }) {
                probe.compare(
                    &method,
                    |code| *code != Code::Ok,
                    |name| {
                        let value = |field: &str| match is_everywhere {
                            true if field != "action" && field != "kind" => Some(name.to_owned()),
                            _ => value(field, name),
                        };
                        client.call(TOKEN, &method, &descriptors.message(request, &value))
                    },
                );
            }
        }
    }
    assert_eq!(open.join(" "), OPEN_METHODS);
}

pub(super) fn all_requests(hoster: &Hoster, probes: &[Probe]) {
    let description = http::get(hoster.control, "/v1/openapi.json");
    let description: Value = serde_json::from_str(http::body(&description)).unwrap();
    let paths = description["paths"].as_object().unwrap();
    // The stream of events has no end, and is followed beside the whole walk.
    for (path, operations) in paths.iter().filter(|(path, _)| *path != "/v1/events") {
        for (method, operation) in operations.as_object().unwrap() {
            let request = format!("{} {path}", method.to_uppercase());
            let is_offered = operation["security"].to_string().contains("tenant-token");
            for probe in if is_offered { probes } else { &probes[3..4] } {
                let (_, answer) = probe.compare(
                    &request,
                    |status| *status >= 400,
                    |name| {
                        let line = format!("{}{}", filled(&request, name), query(operation, name));
                        let body = body(&description, operation, name).to_string();
                        let stream = TcpStream::connect(hoster.control).unwrap();
                        let answer =
                            http::ask(stream, &line, &[&http::bearer(TOKEN)], &body).unwrap();
                        (http::status(&answer), http::body(&answer).to_owned())
                    },
                );
                assert_eq!(!is_closed(&answer), is_offered, "{request}: {answer}");
            }
        }
    }
}

/// The first parameter of a request that names something.
fn query(operation: &Value, name: &str) -> String {
    let parameters = operation["parameters"].as_array().unwrap().iter();
    let mut names =
        parameters.filter(|it| it["in"] == "query").filter_map(|it| it["name"].as_str());
    let naming = names.find(|field| *field != "from" && NAMING.contains(field));
    naming.map(|field| format!("?{field}={}", escaped(name))).unwrap_or_default()
}

fn body(description: &Value, operation: &Value, name: &str) -> Value {
    let mut schema = &operation["requestBody"]["content"]["application/json"]["schema"];
    if let Some(place) = schema["$ref"].as_str() {
        schema = description.pointer(&place[1..]).unwrap();
    }
    let fields = schema["properties"].as_object().into_iter().flat_map(Map::keys);
    let member = |field: &String| {
        let value = match field.as_str() {
            "changes" => json!([{ "kind": "number", "name": name, "value": { "to": "100" } }]),
            "name" | "number" => return None,
            "paused" => json!(true),
            "new" => json!(1),
            _ => json!(value(field, name)?),
        };
        Some((field.clone(), value))
    };
    fields.filter_map(member).collect::<Map<_, _>>().into()
}

pub(super) fn all_pages(browser: &Browser, probes: &[Probe]) {
    let addresses = sbc_console::addresses();
    assert!(addresses.len() > 40);
    for address in addresses.into_iter().filter(|address| *address != "/logout") {
        for method in ["GET", "POST"] {
            let request = format!("{method} {address}");
            for probe in probes {
                let (status, page) = probe.compare(
                    &request,
                    |_| false,
                    |name| {
                        let fields = NAMING.iter().chain(FILLING.iter().map(|(field, _)| field));
                        // In a search, these two are times.
                        let fields = fields
                            .filter(|field| method == "POST" || !["from", "to"].contains(field));
                        let pair = |field: &&str| {
                            Some(format!("{field}={}", escaped(&value(field, name)?)))
                        };
                        let form = fields.filter_map(pair).collect::<Vec<_>>().join("&");
                        let line = format!("{}?{form}", filled(&request, name));
                        let answer = browser.ask(&line, &format!("{form}&token={}", browser.token));
                        (http::status(&answer), format!("{answer}{}", outcome(&answer)))
                    },
                );
                if status == 405 || is_closed(&page) {
                    break;
                }
            }
        }
    }
}

/// The sentence about a change that the next page shows.
fn outcome(answer: &str) -> String {
    let cookie = answer.lines().find_map(|line| line.strip_prefix("set-cookie: "));
    let value = cookie.and_then(|cookie| cookie.split(['=', ';']).nth(1)).unwrap_or_default();
    let json = data_encoding::BASE64URL_NOPAD.decode(value.as_bytes()).unwrap_or_default();
    String::from_utf8_lossy(&json).into_owned()
}

/// Follows every link from the first page, and returns the paths of all pages.
pub(super) fn all_links(browser: &Browser) -> BTreeSet<String> {
    let mut open = vec!["/calls".to_owned()];
    let mut seen = BTreeSet::new();
    while let Some(address) = open.pop() {
        if address.starts_with("/assets/") || !seen.insert(address.clone()) {
            continue;
        }
        let page = browser.ask(&format!("GET {address}"), "");
        assert!(http::status(&page) != 403, "a link leads to {address}");
        assert!(
            !page.contains("class=\"gaps\""),
            "{address} has asked the operator's questions: {page}"
        );
        assert_unmarked(&address, &page);
        let links = page.split("href=\"/").skip(1).filter_map(|rest| rest.split('"').next());
        open.extend(
            links.map(|link| format!("/{}", link.replace("&#38;", "&").replace("&amp;", "&"))),
        );
    }
    seen
}
