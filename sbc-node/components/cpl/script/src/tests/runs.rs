//! Switches, the location set, and the outputs of proxy nodes.

use std::time::Duration;

use super::{incoming, run_of, takes};
use crate::fuzz::request;
use crate::{Action, Direction, Location, Note, ProxyResult, Request, Run};

fn text_of(action: &Action) -> String {
    let uris = |all: &[Location]| Vec::from_iter(all.iter().map(|it| &*it.uri)).join(" ");
    match action {
        Action::Default => "default".to_owned(),
        Action::BestResponse => "best".to_owned(),
        Action::Proxy { locations, .. } => format!("proxy {}", uris(locations)),
        Action::Redirect { locations, .. } => format!("redirect {}", uris(locations)),
        Action::Reject { status, .. } => status.to_string(),
    }
}

/// The actions of a run whose proxy operations end with these results.
fn actions(mut run: Run, results: &[ProxyResult]) -> String {
    let mut all = vec![text_of(&run.start(0))];
    all.extend(results.iter().map(|result| text_of(&run.resume(0, result.clone()))));
    all.join(", ")
}

/// A run for a user with the phones `sip:desk@x` and, with a lower `q`, `sip:app@x`.
fn called(nodes: &str) -> Run {
    let app = Location { uri: "sip:app@x".into(), priority: 200 };
    let registrations = vec![Location::new("sip:desk@x"), app];
    run_of(&incoming(nodes), Direction::Incoming, Request { registrations, ..request("") })
}

#[test]
fn rfc3880_4_1_each_subfield_of_an_address_has_its_own_comparison() {
    let named = "\"Dr. Jürgen STRAUSS\" <sips:J%6fe:pw@Sales.Example.COM:5061;x=y>;tag=1";
    for (origin, subfield, output, holds) in [
        (named, "", "address is='sips:Joe:pw@sales.example.com:5061'", true),
        (named, "", "address is='sips:joe:pw@sales.example.com:5061'", false),
        (named, "address-type", "address is='SIPS'", true),
        (named, "user", "address is='Joe'", true),
        (named, "user", "address is='joe'", false),
        (named, "password", "address is='pw'", true),
        (named, "host", "address is='sales.example.com'", true),
        (named, "host", "address subdomain-of='.example.com'", true),
        (named, "host", "address subdomain-of='ample.com'", false),
        (named, "port", "address is='05061'", true),
        (named, "display", "address contains='ju\u{308}rgen strauß'", true),
        (named, "tel", "not-present", true),
        ("<sip:a@b>", "port", "not-present", true),
        ("<sip:a@b>", "display", "not-present", true),
        ("<sip:abc@b>", "tel", "not-present", true),
        ("<sip:b>", "user", "not-present", true),
        ("<sip:a@[2001:db8:0::1]>", "host", "address is='2001:DB8::1'", true),
        ("<sip:a@10.0.0.1>", "host", "address subdomain-of='0.0.1'", false),
        ("<tel:+1-900-555;ext=1>", "tel", "address subdomain-of='1 (900)'", true),
        ("<tel:+1900555>", "host", "not-present", true),
        ("<sip:1900555@b;user=phone>", "tel", "address is='+1900555'", true),
        ("<sip:+1800555@b>", "tel", "address subdomain-of='1800'", true),
        ("<sip:+1800555@b>", "tel", "address subdomain-of='800'", false),
    ] {
        let subfield =
            if subfield.is_empty() { String::new() } else { format!("subfield='{subfield}'") };
        let switch = format!("address-switch field='origin' {subfield}");
        let request = Request { origin: origin.into(), ..request("") };
        assert_eq!(takes(&switch, output, request, 0), holds, "{origin} {subfield} {output}");
    }
    let forwarded = Request { original_destination: "<sip:desk@b>".into(), ..request("") };
    for (field, user) in [("destination", "bob"), ("original-destination", "desk")] {
        let switch = format!("address-switch field='{field}' subfield='user'");
        assert!(takes(&switch, &format!("address is='{user}'"), forwarded.clone(), 0));
    }
}

#[test]
fn rfc3880_4_strings_languages_and_priorities_come_from_their_headers() {
    let subject = "string-switch field='subject'";
    let languages = "Accept-Language: da, ES;q=0.8, fr;q=0, *, en-GB\r\n";
    for (headers, switch, output, holds) in [
        ("s: Ｌunch today\r\n", subject, "string contains='LUNCH'", true),
        ("Subject: Lunch today\r\n", subject, "string is='lunch'", false),
        ("", subject, "string contains=''", false),
        ("", subject, "not-present", true),
        ("", subject, "otherwise", true),
        (
            "User-Agent: Old/0.9\r\n",
            "string-switch field='user-agent'",
            "string is='old/0.9'",
            true,
        ),
        ("Organization: X\r\n", "string-switch field='organization'", "string is='x'", true),
        ("Subject: x\r\n", "string-switch field='display'", "not-present", true),
        (languages, "language-switch", "language matches='es'", true),
        (languages, "language-switch", "language matches='es-MX'", true),
        (languages, "language-switch", "language matches='est'", false),
        (languages, "language-switch", "language matches='fr'", false),
        (languages, "language-switch", "language matches='en'", false),
        (languages, "language-switch", "not-present", false),
        ("", "language-switch", "not-present", true),
        ("Priority: Emergency\r\n", "priority-switch", "priority greater='urgent'", true),
        ("Priority: urgent\r\n", "priority-switch", "priority greater='urgent'", false),
        ("", "priority-switch", "priority equal='Normal'", true),
        ("", "priority-switch", "not-present", false),
        ("Priority: odd\r\n", "priority-switch", "priority less='urgent'", true),
        ("Priority: odd\r\n", "priority-switch", "priority equal='normal'", false),
        ("Priority: odd\r\n", "priority-switch", "priority equal='odd'", true),
    ] {
        assert_eq!(takes(switch, output, request(headers), 0), holds, "{headers} {output}");
    }
}

#[test]
fn rfc3880_10_the_default_depends_on_what_the_script_has_done() {
    let lookup =
        |nodes| format!("<lookup source='registration'><success>{nodes}</success></lookup>");
    for (nodes, expected) in [
        ("", "default"),
        ("<location url='sip:a@x'/>", "proxy sip:a@x"),
        ("<remove-location/>", "404"),
        ("<redirect/>", "404"),
        ("<proxy/>", "best"),
        ("<proxy><failure><reject status='error'/></failure></proxy>", "500"),
        (&lookup(""), "proxy sip:desk@x sip:app@x"),
        (&lookup("<remove-location location='sip:desk@X'/>"), "proxy sip:app@x"),
        (&lookup("<location url='tel:1' priority='.5'/>"), "proxy sip:desk@x tel:1 sip:app@x"),
        (&lookup("<location url='tel:1' clear='yes'/>"), "proxy tel:1"),
    ] {
        assert_eq!(actions(called(nodes), &[]), expected, "{nodes}");
    }
    let offline =
        |nodes: &str| actions(run_of(&incoming(nodes), Direction::Incoming, request("")), &[]);
    assert_eq!(offline(&lookup("<proxy/>")), "default");
    assert_eq!(
        offline(
            "<lookup source='registration'><notfound><reject status='480'/></notfound></lookup>"
        ),
        "480"
    );
}

#[test]
fn rfc3880_2_3_an_outgoing_call_begins_with_its_destination() {
    for (nodes, expected) in [
        ("<log/>", "default"),
        ("<proxy/>", "default"),
        ("<proxy timeout='5'/>", "proxy sip:bob@b.example"),
        ("<location url='tel:1'/>", "proxy sip:bob@b.example tel:1"),
        ("<location url='tel:1' clear='yes'/>", "proxy tel:1"),
    ] {
        let script = format!("<cpl><outgoing>{nodes}</outgoing></cpl>");
        assert_eq!(actions(run_of(&script, Direction::Outgoing, request("")), &[]), expected);
    }
}

#[test]
fn rfc3880_6_1_the_best_result_of_a_proxy_chooses_its_output() {
    use ProxyResult::{NoAnswer, Redirected, Status};
    let moved = || Redirected(vec![Location::new("tel:9")]);
    let busy = "<busy><reject status='486'/></busy>";
    let all = &*format!(
        "{busy}<noanswer><reject status='408'/></noanswer><redirection><redirect/></redirection>\
         <failure><reject status='500'/></failure>"
    );
    let both = "proxy tel:1 tel:2";
    let in_turn = "proxy tel:1, proxy tel:2";
    for (attributes, outputs, results, tried, end) in [
        ("", all, &[Status(600)][..], both, "486"),
        ("", all, &[NoAnswer], both, "408"),
        ("", all, &[Status(603)], both, "500"),
        ("", all, &[moved()], both, "redirect tel:9"),
        ("recurse='yes'", all, &[moved()], both, "500"),
        ("", busy, &[Status(404)], both, "best"),
        ("", "<default><reject status='410'/></default>", &[Status(486)], both, "410"),
        ("", "<busy/><default><reject status='410'/></default>", &[Status(486)], both, "best"),
        ("ordering='sequential'", all, &[Status(486), Status(404)], in_turn, "486"),
        ("ordering='sequential'", all, &[NoAnswer, Status(486)], in_turn, "408"),
        ("ordering='sequential'", all, &[Status(603)], "proxy tel:1", "500"),
        (
            "ordering='first-only'",
            "<busy><proxy/></busy>",
            &[Status(486), NoAnswer],
            in_turn,
            "best",
        ),
    ] {
        let nodes = format!(
            "<location url='tel:2' priority='0.1'><location url='tel:1'>\
             <proxy {attributes}>{outputs}</proxy></location></location>"
        );
        assert_eq!(
            actions(called(&nodes), results),
            format!("{tried}, {end}"),
            "{attributes} {results:?}"
        );
    }
}

#[test]
fn rfc3880_6_1_only_a_proxy_with_an_output_for_it_times_out_by_default() {
    for (proxy, seconds) in [
        ("<proxy/>", None),
        ("<proxy><busy/></proxy>", None),
        ("<proxy><noanswer/></proxy>", Some(20)),
        ("<proxy><default/></proxy>", Some(20)),
        ("<proxy timeout='8'/>", Some(8)),
    ] {
        let action = called(&format!("<location url='tel:1'>{proxy}</location>")).start(0);
        let Action::Proxy { timeout, .. } = action else { panic!("{action:?}") };
        assert_eq!(timeout, seconds.map(Duration::from_secs), "{proxy}");
    }
}

#[test]
fn texts_of_a_script_stay_on_one_line_and_its_notes_are_bounded() {
    let reject = "<reject status='reject' reason='No&#13;&#10;Contact: x'/>";
    let mut run = called(
        &("<log name='a&#10;b' comment='c&#x202e;'>".repeat(20) + reject + &"</log>".repeat(20)),
    );
    assert_eq!(run.start(0), Action::Reject { status: 603, reason: "No  Contact: x".into() });
    assert_eq!(run.take_notes(), vec![Note::Log { name: "a b".into(), comment: "c.".into() }; 8]);
}
