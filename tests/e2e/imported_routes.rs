//! Kamailio and the SBC route the same numbers from the same tables: those of drouting, lcr and
//! dialplan in a MariaDB. Both answer each INVITE with their targets as Contacts.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use sbc_kit::command::run;
use sbc_kit::mariadb::MariaDb;
use sbc_kit::message::{header, is_final};
use sbc_kit::node::sbc_node;
use sbc_kit::phone::Phone;
use sbc_tests::can_make_namespaces;
use sbc_tests::net::{Net, inside, socket_in};
use sbc_tests::node::Node;

const NUMBERS: usize = 1_000;
/// As many as a 302 of the SBC has Contacts.
const GATEWAYS: u32 = 10;
const KAMAILIO: &str = "127.0.0.1:5070";
const SBC: &str = "127.0.0.1:5080";
const PATIENCE: Duration = Duration::from_secs(120);
/// The last one is in no group of drouting.
const CALLERS: [&str; 4] = ["ann@a.example", "bob@a.example", "ann@b.example", "eve@b.example"];

/// The group 9 leaves the result of the dialplan as it is.
const FIXED: &str = r"
create user reader@'127.0.0.1' identified by 'secret';
grant select on sbc.* to reader@'127.0.0.1';
insert into address (grp, ip_addr) values (1, '127.0.2.1'), (2, '127.0.2.2'), (3, '127.0.2.3');
insert into dr_groups (username, domain, groupid) values
  ('ann', 'a.example', 1), ('bob', 'a.example', 2), ('ann', 'b.example', 3);
insert into dr_gateways (gwid, address) values (99, '127.0.1.99:5090');
insert into dr_gw_lists (id, gwlist) values (1, '3,1;2'), (2, '7|8');
insert into dr_rules (groupid, prefix, timerec, routeid, gwlist) values
  ('9', '', '', '', '99'), ('1,2', '', '', '', '4,5');
insert into dialplan (dpid, pr, match_op, match_exp, match_len, subst_exp, repl_exp, attrs) values
  (1, 5, 1, '^00', 0, '^00(.+)$', '+\\1', ''),
  (1, 6, 1, '^0[1-3]', 0, '^0([12])(.*)', '+49\\2x\\1', ''),
  (1, 9, 1, '^0', 8, '[12]{2}', '8\\0', ''),
  (1, 1, 2, '1[!0]?2*', 0, '(3+)(0|1)', '\\2\\1\\2', ''),
  (1, 2, 1, '^\\+1', 0, '', '', ''),
  (1, 3, 1, '^\\+[[:digit:]]{7,8}$', 0, '^\\+(?P<all>.*)$', '00\\1', ''),
  (1, 4, 1, '^2|33$', 0, '', '555', ''),
  (1, 0, 0, '3333333', 0, '^(3)(9)?', '\\1\\1', ''),
  (1, 7, 1, '^\\*', 0, '^.(.*?)1(.*)$', '\\2*\\1', ''),
  (2, 0, 1, '.', 0, '', '777', '');
";

/// Few different digits make prefixes overlap.
fn digits(rng: &mut StdRng, count: usize) -> String {
    let mut text = String::from(*["", "", "", "+", "*"].choose(rng).expect("a beginning"));
    text.extend((0..count).map(|_| rng.random_range('0'..='3')));
    text
}

fn prefix(rng: &mut StdRng) -> String {
    let count = rng.random_range(1..=4);
    digits(rng, count)
}

fn some_gateways(rng: &mut StdRng, most: usize) -> Vec<u32> {
    let mut all: Vec<u32> = (1..=GATEWAYS).collect();
    all.shuffle(rng);
    all.truncate(rng.random_range(1..=most));
    all
}

fn drouting(rng: &mut StdRng, sql: &mut String) {
    for id in 1..=GATEWAYS {
        // Some gateways differ only in what they do to the number.
        let (host, strip) = (id % 8 + 1, id % 3);
        let prefix = if id % 4 == 0 { "null".to_owned() } else { format!("'{id}*'") };
        let _ = writeln!(
            sql,
            "insert into dr_gateways (gwid, address, strip, pri_prefix) \
             values ({id}, '127.0.1.{host}:5090', {strip}, {prefix});"
        );
    }
    let times =
        ["", "", "", "20040101T000000|PT24H|daily", "20040101T000000|PT1H", "20370101T000000"];
    for _ in 0..400 {
        let mut list = String::new();
        for id in some_gateways(rng, 5) {
            let _ = write!(list, "{id}{}", [',', ';', '|'].choose(rng).expect("a separator"));
        }
        list.pop();
        // Kamailio skips the rules with the gateway 77 and the list 3, which do not exist.
        let list =
            ["#1", "#2", "#3", "1,77"].get(rng.random_range(0..20_usize)).map_or(&*list, |l| *l);
        let groups = ["1", "2", "3", "1,2", "2|3", "1,2,3"].choose(rng).expect("groups");
        let time = times.choose(rng).expect("a time");
        let (prefix, priority) = (prefix(rng), rng.random_range(0..3));
        let _ = writeln!(
            sql,
            "insert into dr_rules (groupid, prefix, timerec, priority, routeid, gwlist) \
             values ('{groups}', '{prefix}', '{time}', {priority}, '', '{list}');"
        );
    }
}

fn lcr(rng: &mut StdRng, sql: &mut String) {
    for id in 1..=GATEWAYS {
        let (instance, strip) = (u32::from(id > 2), id % 3);
        let name = if id == 5 { "'gw.example'" } else { "null" };
        let defunct = if id == 7 { "4294967295" } else { "1000" };
        let _ = writeln!(
            sql,
            "insert into lcr_gw (id, lcr_id, ip_addr, hostname, port, strip, prefix, defunct) \
             values ({id}, {instance}, '127.0.3.{id}', {name}, 5090, {strip}, '{}', {defunct});",
            if id % 2 == 0 { "" } else { "00" }
        );
    }
    let mut prefixes: BTreeSet<String> = (0..200).map(|_| prefix(rng)).collect();
    prefixes.insert(String::new());
    let mut id = 0;
    for prefix in prefixes {
        // Gateways of equal priority would come in a random order.
        let mut priorities: Vec<u32> = (0..6).collect();
        priorities.shuffle(rng);
        let conditions = ["null, null", r"'^sip:ann@', null", r"'@a\\.example$', '^sip:.*[01]@'"];
        let second = conditions.get(rng.random_range(1..8_usize));
        for condition in [conditions.first(), second].into_iter().flatten() {
            id += 1;
            let instance = if rng.random_bool(0.1) { 2 } else { 1 };
            let (stopper, enabled) = (rng.random_bool(0.2), rng.random_bool(0.9));
            let _ = writeln!(
                sql,
                "insert into lcr_rule (id, lcr_id, prefix, from_uri, request_uri, stopper, enabled) \
                 values ({id}, {instance}, '{prefix}', {condition}, {stopper}, {enabled});"
            );
            for gateway in some_gateways(rng, 3) {
                let _ = writeln!(
                    sql,
                    "insert into lcr_rule_target (lcr_id, rule_id, gw_id, priority) \
                     values ({instance}, {id}, {gateway}, {});",
                    priorities.pop().expect("a priority")
                );
            }
        }
    }
}

fn imported_node(ns: &str, dir: &Path, database: &MariaDb) -> Node {
    let output = dir.join("sbc");
    let mut import = sbc_node(&["import", "--database", &database.url(), "--listen", SBC]);
    import.arg("--output").arg(&output);
    for grant in ["address-1=dr-groups", "address-2=lcr-1", "address-3=dr-9"] {
        import.args(["--route", grant]);
    }
    run(import.args(["--dialplan", "dr-9=1"]));
    let config = std::fs::read_to_string(output.join("sbc.toml")).expect("the configuration");
    let config = config.replace("[[route]]\n", "[[route]]\nredirect = true\n");
    Node::start(ns, dir, "sbc", &format!("{config}\n[admin]\nsocket = \"@DIR@/sbc.sock\"\n"))
}

/// The targets that a server names for a call, each as `user@host`.
fn targets(phone: &Phone, server: &str, id: &str, caller: &str, number: &str) -> Vec<String> {
    let own = phone.address;
    let call_id = format!("Call-ID: {id}\r\n");
    let request = |method: &str, to: &str| {
        format!(
            "{method} sip:{number}@sbc.example SIP/2.0\r\n\
             Via: SIP/2.0/UDP {own};branch=z9hG4bK{id}\r\nMax-Forwards: 70\r\n\
             From: <sip:{caller}>;tag=1\r\n{to}\r\n{call_id}CSeq: 1 {method}\r\n\
             Contact: <sip:{own}>\r\nContent-Length: 0\r\n\r\n"
        )
    };
    let invite = request("INVITE", &format!("To: <sip:{number}@sbc.example>"));
    let (response, _) =
        sbc_kit::wait_for(&format!("{server} to answer\n{invite}"), PATIENCE, || {
            phone.send(server, &invite);
            phone.find(Duration::from_millis(500), |text| text.contains(&call_id) && is_final(text))
        });
    phone.send(server, &request("ACK", &format!("To: {}", header(&response, "To"))));
    let uris = response.lines().filter_map(|line| line.strip_prefix("Contact: <sip:"));
    uris.filter_map(|uri| uri.split([':', ';', '>']).next()).map(str::to_owned).collect()
}

#[test]
fn kamailio_and_the_sbc_route_a_thousand_numbers_alike() {
    if !can_make_namespaces("imported routes") {
        return;
    }
    let net = Net::new(&["all"]);
    let (ns, dir) = (net.ns("all"), tempfile::tempdir().expect("temporary directory"));
    let database = inside(&ns, || MariaDb::start_with(&["--port=3307"]));
    database.load_kamailio(&["permissions", "drouting", "lcr", "dialplan"]);
    let mut rng = StdRng::seed_from_u64(48);
    let mut sql = format!("{FIXED}begin;\n");
    drouting(&mut rng, &mut sql);
    lcr(&mut rng, &mut sql);
    database.sql(&format!("{sql}commit;"));
    let script = include_str!("../peers/kamailio-routing.cfg");
    let _kamailio = crate::upstream::kamailio(&ns, dir.path(), script);
    let _node = imported_node(&ns, dir.path(), &database);

    let mut numbers = vec!["3333333".to_owned()];
    numbers.extend((1..NUMBERS).map(|at| digits(&mut rng, 6 + at % 4)));
    for (source, module) in (1..).zip(["drouting", "lcr", "dialplan"]) {
        let phone = Phone::new(socket_in(&ns, &format!("127.0.2.{source}:5060")));
        let mut orders = BTreeSet::new();
        let mut changed = 0;
        for (at, number) in numbers.iter().enumerate() {
            let caller = CALLERS.choose(&mut rng).expect("a caller");
            let theirs = targets(&phone, KAMAILIO, &format!("k-{module}-{at}"), caller, number);
            let mut ours = targets(&phone, SBC, &format!("s-{module}-{at}"), caller, number);
            // A Contact has the address of this gateway, and Kamailio's Request-URI its name.
            ours.iter_mut().for_each(|uri| *uri = uri.replace("@127.0.3.5", "@gw.example"));
            assert_eq!(ours, theirs, "{module}: {caller} calls {number}");
            let parts: Vec<_> = theirs.iter().filter_map(|uri| uri.split_once('@')).collect();
            changed += usize::from(parts.iter().any(|(user, _)| user != number));
            orders.insert(parts.iter().map(|(_, host)| (*host).to_owned()).collect::<Vec<_>>());
        }
        // Two servers that route nothing would agree too.
        assert!(changed > NUMBERS / 4, "{module} has changed {changed} numbers");
        assert!(module == "dialplan" || orders.len() > 50, "{module}: {orders:?}");
    }
}
