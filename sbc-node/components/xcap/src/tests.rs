//! Requests on documents, and the rules that documents compile to.

use bytes::Bytes;
use proptest::prelude::*;
use sbc_contract::presence::PersonalLists;
use sbc_contract::presence::rules::{Condition, Handling, Many, Names, Permissions, Rule};
use sbc_contract::registrar::{RegistrarPolicy, Users};
use sbc_kit::damaged;

use crate::address::Address;
use crate::compile::{Author, Compiled, compile, compile_services};
use crate::fault::Fault;
use crate::fuzz::fuzz_xcap;
use crate::request::{Effect, Request, Success, Verb};
use crate::usage::{CAPABILITIES, Usage, read};

const LISTS_URL: &str = "/resource-lists/users/sip:bob@example.com/index";
const RULES_URL: &str = "/pres-rules/users/sip:bob@example.com/index";
const A_AND_B: &str = "<list name='f'><entry uri='a'/> <entry uri='b'/><!--c--></list>";

fn lists(content: &str) -> String {
    format!(
        "<resource-lists xmlns='urn:ietf:params:xml:ns:resource-lists' xmlns:x='urn:x'>\
         {content}</resource-lists>"
    )
}

fn ruleset(content: &str) -> String {
    format!(
        "<ruleset xmlns='urn:ietf:params:xml:ns:common-policy' xmlns:o='urn:oma:xml:xdm:common-policy' \
         xmlns:p='urn:ietf:params:xml:ns:pres-rules'>{content}</ruleset>"
    )
}

fn rule(conditions: &str, handling: &str, transformations: &str) -> String {
    format!(
        "<rule id='r'><conditions>{conditions}</conditions><actions><p:sub-handling>{handling}\
         </p:sub-handling></actions><transformations>{transformations}</transformations></rule>"
    )
}

fn request(verb: Verb, url: &str, body: &str) -> Request {
    let mut request = Request {
        verb,
        address: Address::parse(url).expect(url),
        content_type: String::new(),
        if_match: String::new(),
        if_none_match: String::new(),
        body: Bytes::from(body.to_owned()),
    };
    request.content_type = format!("{};charset=utf-8", request.media_type());
    request
}

/// The status, and the body or the new document, of a request below the root of lists with this content.
fn on_lists(verb: Verb, path: &str, body: &str, content: &str) -> Result<(u16, String), Fault> {
    let url = format!("{LISTS_URL}/~~/resource-lists/{path}");
    let Success { status, effect, .. } = request(verb, &url, body).apply(Some(&lists(content)))?;
    let (Effect::Read(text) | Effect::Write(Some(text))) = effect else { panic!("deleted") };
    Ok((status, text))
}

#[test]
fn rfc4825_6_urls_name_one_document_of_each_usage_below_any_root() {
    for (url, usage) in [
        ("/xcap-root/pres-rules/users/sip%3Abob%40example.com/presrules", Usage::Rules),
        ("/org.openmobilealliance.pres-rules/users/sip:bob@example.com/pres-rules", Usage::Rules),
        ("https://h/a/b/resource-lists/users/sip:bob@example.com/index/%7E%7E/*", Usage::Lists),
        ("/resource-lists/users/sip:bob@example.com/contacts-resource-list.xml", Usage::Lists),
    ] {
        let address = Address::parse(url).unwrap();
        assert_eq!((address.usage, address.user.as_deref()), (usage, Some("sip:bob@example.com")));
    }
    for url in [
        "/",
        "/metrics",
        "/rls-services/global/index",
        "/resource-lists/users/sip:bob@example.com/other",
        "/resource-lists/global/index",
        "/xcap-caps/users/sip:bob@example.com/index",
    ] {
        assert_eq!(Address::parse(url), Err(Fault::NotFound), "{url}");
    }
    for path in ["", "a//b", "y:a", "a[", "a[x]", "a[@b=c]", "a[@b='c'", "@a", "a/@b/c", "a/@b c"] {
        assert_eq!(Address::parse(&format!("{LISTS_URL}/~~/{path}")), Err(Fault::BadSelector));
    }
}

#[test]
fn rfc4825_8_3_a_get_returns_the_one_selected_node_as_it_was_written() {
    let content = format!("{A_AND_B}<list name='a/]&amp;' x:y=\"z\"><x:e/></list>");
    for (path, expected) in [
        ("list%5b@name=%22f%22%5d/entry[2]", Some("<entry uri='b'/>")),
        ("*[1]/*[2][@uri='b']/@uri", Some("'b'")),
        ("list[@name='a/]&amp;']/@n:y?xmlns(n=urn:x)", Some("\"z\"")),
        ("list[2]/n:e?other(a)xmlns(n=urn:x)", Some("<x:e/>")),
        (
            "list[2]/*/namespace::*",
            Some("<x:e xmlns=\"urn:ietf:params:xml:ns:resource-lists\" xmlns:x=\"urn:x\"/>"),
        ),
        ("list[2]/e", None),
        ("list[2]/@y", None),
        ("list", None),
        ("list[0]", None),
        ("list[1]/entry[1][@uri='b']", None),
    ] {
        let expected = expected.map(|text| (200, text.to_owned())).ok_or(Fault::NotFound);
        assert_eq!(on_lists(Verb::Get, path, "", &content), expected, "{path}");
    }
    let url = "/xcap-caps/global/index/~~/xcap-caps/auids/auid[2]";
    let read = request(Verb::Get, url, "").apply(Some(CAPABILITIES)).unwrap();
    assert_eq!(read.effect, Effect::Read("<auid>pres-rules</auid>".into()));
    assert_eq!(request(Verb::Delete, url, "").apply(Some(CAPABILITIES)), Err(Fault::ReadOnly));
}

#[test]
fn rfc4825_8_2_3_a_new_element_takes_the_place_that_its_selector_gives_it() {
    let new = "<entry uri='n'/>";
    for (path, status, content) in [
        ("entry[@uri='n']", 201, "<entry uri='a'/> <entry uri='b'/>@<!--c-->"),
        ("entry[3]", 201, "<entry uri='a'/> <entry uri='b'/>@<!--c-->"),
        ("*[@uri='n']", 201, "<entry uri='a'/> <entry uri='b'/><!--c-->@"),
        ("entry[1][@uri='n']", 201, "@<entry uri='a'/> <entry uri='b'/><!--c-->"),
        ("entry[2][@uri='n']", 201, "<entry uri='a'/>@ <entry uri='b'/><!--c-->"),
        ("entry[2]", 200, "<entry uri='a'/> @<!--c-->"),
    ] {
        let expected = lists(&format!("<list name='f'>{}</list>", content.replace('@', new)));
        let done = on_lists(Verb::Put, &format!("list/{path}"), new, A_AND_B);
        assert_eq!(done, Ok((status, expected)), "{path}");
    }
    let declared = format!("<?xml version='1.0'?>\n{new}\n");
    let filled = lists(&format!("<list >{new}</list>"));
    assert_eq!(on_lists(Verb::Put, "list/entry", &declared, "<list />"), Ok((201, filled)));
}

#[test]
fn rfc4825_8_2_4_attributes_are_set_with_or_without_quotes_and_deleted() {
    for (verb, path, body, status, content) in [
        (Verb::Put, "list/@name", "\"g&amp;\"", 200, "<list name=\"g&amp;\"/>"),
        (Verb::Put, "list/@name", "g", 200, "<list name=\"g\"/>"),
        (Verb::Put, "list/@n:a?xmlns(n=urn:x)", "'1'", 201, "<list x:a='1' name='f'/>"),
        (Verb::Put, "list/@xml:lang", "de", 201, "<list xml:lang=\"de\" name='f'/>"),
        (Verb::Delete, "list/@name", "", 200, "<list />"),
        (Verb::Delete, "list[@name='f']", "", 200, ""),
    ] {
        let done = on_lists(verb, path, body, "<list name='f'/>");
        assert_eq!(done, Ok((status, lists(content))), "{path}");
    }
}

#[test]
fn rfc4825_11_each_conflict_has_its_error_document() {
    let large = format!("<entry uri='n' x:a='{}'/>", "a".repeat(65_500));
    for (verb, path, body, element) in [
        (Verb::Put, "list[2]/entry", "<entry uri='n'/>", "<no-parent/>"),
        (Verb::Put, "list/entry[@uri='n']", "<entry uri='other'/>", "<cannot-insert/>"),
        (Verb::Put, "list/entry[4]", "<entry uri='n'/>", "<cannot-insert/>"),
        (Verb::Put, "list/entry", "<entry uri='n'/>", "<cannot-insert/>"),
        (Verb::Put, "list/entry[@uri='a']/@uri", "'n'", "<cannot-insert/>"),
        (Verb::Put, "list/@xmlns", "'urn:y'", "<cannot-insert/>"),
        (Verb::Put, "list/entry[3]", "<entry uri='n'>", "<not-xml-frag/>"),
        (Verb::Put, "list/entry[3]", "<entry uri='n'/></list><list>", "<not-xml-frag/>"),
        (Verb::Put, "list/entry[3]", "<entry uri='n'/><entry uri='m'/>", "<not-xml-frag/>"),
        (Verb::Put, "list/@name", "'a' b='c'", "<not-xml-att-value/>"),
        (Verb::Put, "list/@name", "a\" b=\"c", "<not-xml-att-value/>"),
        (Verb::Put, "list/@name", "<", "<not-xml-att-value/>"),
        (Verb::Put, "list/entry[3]", "<entry/>", "<schema-validation-error phrase="),
        (Verb::Put, "list/group", "<group/>", "<schema-validation-error phrase="),
        (Verb::Put, "list/entry[3]", "<entry uri='a'/>", "field=\"resource-lists/*[1]/*[3]/@uri\""),
        (Verb::Put, "list/entry[3]", &large, "<constraint-failure phrase="),
        (Verb::Delete, "list/entry[1]", "", "<cannot-delete/>"),
        (Verb::Delete, "list/entry[1]/@uri", "", "<schema-validation-error phrase="),
    ] {
        let fault = on_lists(verb, path, body, A_AND_B).expect_err(path);
        let document = fault.document().unwrap();
        assert!(document.contains(element) && read(&document).is_some(), "{path}: {document}");
        assert_eq!(fault.status(), 409);
    }
}

#[test]
fn a_document_with_entities_or_beyond_the_limits_is_not_stored() {
    let put = |body: &str| request(Verb::Put, LISTS_URL, body).apply(None).map(|it| it.status);
    let nested = |depth| lists(&format!("{}{}", "<list>".repeat(depth), "</list>".repeat(depth)));
    assert_eq!(put(&nested(31)), Ok(201));
    assert_eq!(put(&nested(32)), Err(Fault::NotWellFormed));
    let entity = format!("<!DOCTYPE a [<!ENTITY e 'x'>]>{}", lists("<list name='&e;'/>"));
    assert_eq!(put(&entity), Err(Fault::NotWellFormed));
    assert_eq!(put(&lists(&" ".repeat(65_536))), Err(Fault::TooLarge));
    assert!(matches!(put(&ruleset("")), Err(Fault::Invalid(_))));
    let mut other = request(Verb::Put, LISTS_URL, &lists(""));
    other.body = Bytes::from_static(b"<a>\xe4</a>");
    assert_eq!(other.apply(None), Err(Fault::NotUtf8));
    other.content_type = "text/xml".into();
    assert_eq!(other.apply(None), Err(Fault::WrongMediaType));
    for wrong in [rule("", "deny", ""), rule("<validity><from>now</from></validity>", "allow", "")]
    {
        let refused = request(Verb::Put, RULES_URL, &ruleset(&wrong)).apply(None);
        assert!(matches!(refused, Err(Fault::Invalid(_))), "{wrong}");
    }
}

#[test]
fn rfc4825_8_5_conditions_compare_the_tag_of_the_whole_document() {
    let stored = lists(A_AND_B);
    let etag = request(Verb::Put, LISTS_URL, &stored).apply(None).unwrap().etag.unwrap();
    let url = format!("{LISTS_URL}/~~/resource-lists/list/entry[2]");
    let status = |verb, if_match: &str, if_none_match: &str, stored| {
        let (if_match, if_none_match) = (if_match.to_owned(), if_none_match.to_owned());
        let request =
            Request { if_match, if_none_match, ..request(verb, &url, "<entry uri='n'/>") };
        request.apply(stored).map_or_else(|fault| fault.status(), |done| done.status)
    };
    let stored = Some(stored.as_str());
    assert_eq!(status(Verb::Get, "", &format!("W/{etag}"), stored), 304);
    assert_eq!(status(Verb::Get, "", "\"old\"", stored), 200);
    assert_eq!(status(Verb::Put, &format!("\"old\", {etag}"), "", stored), 200);
    assert_eq!(status(Verb::Delete, etag.trim_matches('"'), "", stored), 200);
    assert_eq!(status(Verb::Delete, "\"old\"", "", stored), 412);
    assert_eq!(status(Verb::Put, "", "*", stored), 412);
    assert_eq!(status(Verb::Put, "*", "", None), 412);
    assert_eq!(status(Verb::Delete, "", "", None), 404);
}

fn compiled(rules: &str, content: &str, now_ms: u64) -> Compiled {
    let (policy, mut users) = (RegistrarPolicy::default(), Users::default());
    users.alias("+49301@example.com", "frank@example.com");
    let author = Author { aor: "bob@example.com", policy: &policy, users: &users };
    compile(author, &ruleset(rules), &lists(content), now_ms)
}

fn names(addresses: &[&str]) -> Names {
    Names { addresses: addresses.iter().map(|it| Box::from(*it)).collect(), domains: Vec::new() }
}

#[test]
fn rfc5025_identities_are_compiled_in_every_spelling() {
    let identity = "<identity><one id='sip:%63arol@EXAMPLE.com;x=y'/><one id='tel:+49-30-1'/>\
        <one id='sip:dave@192.0.2.1:5060'/><one id='xmpp:Erin@chat.example'/><one id='http://a'/>\
        <one id='sip:a%3Bb*Chat.example@example.com'/>\
        <many domain='B.example'><except id='sip:eve@b.example'/></many></identity>";
    let one = [
        "carol@example.com",
        "frank@example.com",
        "dave@example.com",
        "erin*chat.example@chat.example",
        "a;b*chat.example@chat.example",
    ];
    let many = vec![Many { domain: Some("b.example".into()), except: names(&["eve@b.example"]) }];
    let expected = Rule {
        conditions: vec![Condition::Identity { one: names(&one), many }],
        handling: Some(Handling::PoliteBlock),
        permissions: Permissions::ALL,
    };
    assert_eq!(compiled(&rule(identity, "polite-block", ""), "", 0).rules.0, [expected]);
    for never in ["<sphere value='work'/>", "<o:unknown/>"] {
        assert_eq!(compiled(&rule(never, "allow", ""), "", 0), Compiled::default());
    }
}

#[test]
fn rfc5025_3_3_one_transformation_makes_all_others_necessary() {
    let services = "<p:provide-services><p:all-services/></p:provide-services>\
        <p:provide-note>true</p:provide-note><p:provide-activities>false</p:provide-activities>";
    let rules = compiled(&(rule("", "allow", services) + &rule("", "allow", "")), "", 0).rules.0;
    let granted = Permissions { services: true, notes: true, ..Permissions::default() };
    assert_eq!([rules[0].permissions, rules[1].permissions], [granted, Permissions::default()]);
}

#[test]
fn only_the_default_rule_of_jitsi_shows_activities_without_granting_them() {
    let all = "<p:provide-services><p:all-services/></p:provide-services>\
        <p:provide-persons><p:all-persons/></p:provide-persons>\
        <p:provide-devices><p:all-devices/></p:provide-devices>";
    let granted = |id: &str, more: &str| {
        let rule = rule("", "allow", &format!("{all}{more}")).replace("'r'", &format!("'{id}'"));
        compiled(&rule, "", 0).rules.0[0].permissions
    };
    let components = Permissions { services: true, person: true, ..Permissions::default() };
    assert_eq!(granted("presence_allow", ""), Permissions { activities: true, ..components });
    assert_eq!(granted("colleagues", ""), components);
    let hidden = "<p:provide-activities>false</p:provide-activities>";
    assert_eq!(granted("presence_allow", hidden), components);
}

#[test]
fn rfc4745_7_4_a_rule_holds_only_in_its_periods() {
    let validity = "<validity><from>1970-01-01T02:00:00+01:00</from>\
        <until>1970-01-01T01:00:00.5-01:00</until></validity>";
    for (now_ms, count, until_ms) in
        [(0, 0, Some(3_600_000)), (3_600_000, 1, Some(7_200_000)), (7_200_000, 0, None)]
    {
        let compiled = compiled(&rule(validity, "allow", ""), "", now_ms);
        assert_eq!((compiled.rules.0.len(), compiled.until_ms), (count, until_ms));
    }
}

fn anchor(name: &str) -> String {
    format!("https://xcap.example{LISTS_URL}/~~/resource-lists/list%5B@name=%22{name}%22%5D")
}

fn listing(url: &str) -> String {
    rule(&format!("<o:external-list><o:entry anc='{url}'/></o:external-list>"), "allow", "")
}

#[test]
fn an_external_list_has_the_entries_of_the_users_own_lists_even_in_a_circle() {
    let content = format!(
        "<list name='a'><entry uri='sip:1@h'/><external anchor='{}'/></list>\
         <list name='b'><list><entry uri='sip:2@h'/></list><external anchor='{}'/>\
         <entry-ref ref='{}/entry[1]'/></list>\
         <list name='c'><entry uri='sip:3@h'/><entry uri='sip:4@h'/></list>",
        anchor("b"),
        anchor("a"),
        anchor("c").trim_start_matches("https://xcap.example/"),
    );
    let listed = |url: &str| compiled(&listing(url), &content, 0).rules.0.remove(0).conditions;
    assert_eq!(listed(&anchor("a")), [Condition::Listed(names(&["3@h", "2@h", "1@h"]))]);
    assert_eq!(listed(&anchor("a").replace("bob", "carol")), [Condition::Listed(names(&[]))]);
}

#[test]
fn rules_that_multiply_a_list_leave_everybody_pending() {
    let entries: String = (0..1_000).map(|n| format!("<entry uri='sip:{n}@h'/>")).collect();
    let content = format!("<list name='a'>{entries}</list>");
    let count = |times| compiled(&listing(&anchor("a")).repeat(times), &content, 0).rules.0.len();
    assert_eq!([count(4), count(5)], [4, 0]);
}

fn seeds() -> Vec<String> {
    let on_lists = |path: &str, body: &str| {
        format!("{LISTS_URL}/~~/resource-lists/{path}\0{body}\0{}", lists(A_AND_B))
    };
    let validity = "<validity><from>2030-01-01T02:00:00+01:00</from></validity>";
    let rules =
        ruleset(&(listing(&anchor("f")) + &rule(validity, "block", "").replace("'r'", "'s'")));
    vec![
        on_lists("list[@name='f']/entry[2][@uri='n']", "<entry uri='n'/>"),
        on_lists("*[1]/entry[2]", "<entry uri='é'><display-name>é</display-name></entry>"),
        on_lists("list/@n:a?xmlns(n=urn:x)", "'&amp;'"),
        format!("{RULES_URL}/~~/ruleset/rule[2]\0{}\0{rules}", lists(A_AND_B)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]
    #[test]
    fn no_change_of_a_request_panics(
        seed in prop::sample::select(seeds()),
        changes in prop::collection::vec(
            (any::<u16>(), prop_oneof![any::<u8>(), prop::sample::select(&b"<>/'\"[]@*&: 12"[..])]),
            0..4,
        ),
    ) {
        fuzz_xcap(&damaged(seed.as_bytes(), &changes, None));
    }
}

#[test]
fn rfc4826_4_blinks_services_become_personal_lists_within_the_own_domain() {
    let service = |uri: &str, content: &str| {
        format!(
            "<service uri='{uri}'>{content}<packages><package>presence</package></packages></service>"
        )
    };
    let reference = "<resource-list>https%3A//sbc.example.com/resource-lists/users/sip%3Abob%40example.com/index/~~/\
                     resource-lists/list%5B%40name%3D%22rls%22%5D</resource-list>";
    let services = format!(
        "<rls-services xmlns='urn:ietf:params:xml:ns:rls-services' \
         xmlns:l='urn:ietf:params:xml:ns:resource-lists'>{}{}{}</rls-services>",
        service("sip%3Abob%2Bpresence%40example.com", reference),
        service("sip:bob+dialog@example.com", "<list><l:entry uri='sip:dave@example.com'/></list>"),
        service("sip:carol+presence@example.com", reference),
    );
    let url = "/rls-services/users/sip:bob@example.com/index";
    assert_eq!(request(Verb::Put, url, &services).apply(None).unwrap().status, 201);
    let content = "<list name='rls'><entry uri='sip%3Acarol%40example.com'/><entry uri='sip:eve@other.example'/></list>";
    let (policy, users) = (RegistrarPolicy::default(), Users::default());
    let author = Author { aor: "bob@example.com", policy: &policy, users: &users };
    let wanted = PersonalLists::of(author.aor, |name| {
        let member = if name == "bob+presence@example.com" { "carol" } else { "dave" };
        Some(vec![format!("{member}@example.com").into()])
    });
    assert_eq!(compile_services(author, &services, &lists(content)), wanted);
}
