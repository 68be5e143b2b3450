//! Tests users, look-ups, rates and CDRs through a node, with PostgreSQL and with MariaDB.

use crate::postgres::Postgres;
use crate::process::register::{add_registrar, ctl_with_input, registering};
use crate::process::{Node, Phone};
use crate::sql_server::SqlServer;
use sbc_contract::digest::Algorithm;
use sbc_kit::eventually;
use sbc_kit::mariadb::MariaDb;
use sbc_kit::ports::free_local;
use sbc_sql::{DatabaseConfig, Snapshot};

/// Runs each function as a test with either server.
macro_rules! with_both {
    ($($name:ident),+ $(,)?) => {
        mod postgres {
            $(#[test] fn $name() { super::$name::<super::Postgres>(); })+
        }
        mod mariadb {
            $(#[test] fn $name() { super::$name::<super::MariaDb>(); })+
        }
    };
}

with_both!(
    users_of_a_database_that_stops_slows_down_and_recovers,
    users_of_a_database_over_tls,
    the_table_subscriber_works_as_it_is,
    call_records_go_into_a_table_by_the_names_of_its_columns,
    a_look_up_takes_the_columns_of_a_table_as_they_are,
    a_snapshot_sees_no_later_change,
);

fn ha1(name: &str) -> String {
    Algorithm::Md5.ha1(name, "example.com", "secret")
}

fn status_has(node: &Node, text: &str) -> bool {
    node.ctl("status").to_string().contains(text)
}

fn users_of_a_database_that_stops_slows_down_and_recovers<S: SqlServer>() {
    let mut server = S::start();
    let table = "create table phones (name varchar(9) primary key, md5 text not null, aor text)";
    assert!(server.succeeds(table));
    for n in 0..8 {
        let name = format!("sql{n}");
        let row = format!("insert into phones values ('{name}', '{}', null)", ha1(&name));
        assert!(server.succeeds(&row));
    }
    let node = Node::start();
    add_registrar(
        &node,
        &format!(
            "[registrar.sql]\ndatabase = \"{}\"\n\
             query = \"select md5 as ha1_md5, aor as addresses from phones where name = $1\"\n\
             wait = \"3s\"\nconnections = 2\n",
            server.address()
        ),
    );
    let (code, out) = ctl_with_input(&node, "config reload", "");
    assert!(code == 1 && out.contains("registrar sql") && out.contains("restart"), "{out}");
    let node = node.restarted();
    assert!(!node.ctl_text("config show").1.contains(&server.address()), "it may hold a password");
    assert_eq!(ctl_with_input(&node, "users add fixed --algorithms md5", "secret\n").0, 0);
    let mut phone = registering(&node);
    eventually("the first user", || (phone.register("sql0", "secret", 600) == "200").then_some(()));
    assert_eq!(phone.register("sql0", "wrong", 600), "401");
    assert_eq!(phone.register("nobody", "secret", 600), "401");
    assert_eq!(phone.register("fixed", "secret", 600), "200");

    // Whoever knows the HA1 of `sql0` can answer a challenge with any name.
    let challenge = phone.send("SQL0", 600, "");
    let nonce = challenge.split("nonce=\"").nth(1).unwrap().split('"').next().unwrap();
    let md5 = |parts: [&str; 3]| Algorithm::Md5.ha1(parts[0], parts[1], parts[2]);
    let ha2 = md5(["REGISTER", "sip", "example.com"]);
    let response = md5([&ha1("sql0"), nonce, &format!("00000001:c:auth:{ha2}")]);
    let credentials = |name: &str| {
        format!(
            "Authorization: Digest username=\"{name}\", realm=\"example.com\", nonce=\"{nonce}\", \
             uri=\"sip:example.com\", response=\"{response}\", qop=auth, nc=00000001, cnonce=\"c\"\r\n"
        )
    };
    for (name, status) in [("SQL0", "SIP/2.0 401"), ("sql0", "SIP/2.0 200")] {
        let answer = phone.send(name, 600, &credentials(name));
        assert!(answer.starts_with(status), "{answer}");
    }

    server.stop();
    assert_eq!(phone.register("sql1", "secret", 600), "503");
    assert!(status_has(&node, "user directory: the last "));
    assert_eq!(phone.register("sql0", "secret", 600), "200", "remembered");
    assert_eq!(phone.register("fixed", "secret", 600), "200");

    server.run();
    eventually("the database again", || {
        (phone.register("sql2", "secret", 600) == "200").then_some(())
    });
    // A locked table makes the database slow: each request waits for the time limit.
    let locking = server.lock();
    assert_eq!(phone.register("sql3", "secret", 600), "503");
    assert_eq!(phone.register("fixed", "secret", 600), "200");
    assert!(status_has(&node, "no answer in time"));
    eventually("the end of the query", || (!server.is_busy()).then_some(()));
    server.unlock(locking);
    eventually("an answer again", || {
        (phone.register("sql4", "secret", 600) == "200").then_some(())
    });
    eventually("no alarm", || (!status_has(&node, "user directory")).then_some(()));
    let stats = node.ctl("stats sbc_registrar_lookups");
    let all = stats["stats"].as_array().unwrap();
    let unavailable = all.iter().find(|s| s["labels"] == "result=\"unavailable\"").unwrap();
    assert!(unavailable["value"].as_f64() >= Some(2.0), "{stats}");
    node.stop();
}

#[test]
fn users_of_a_database_behind_pgbouncer_and_a_query_that_is_cancelled() {
    let postgres = Postgres::start();
    assert!(postgres.sql("create table phones (name text primary key, md5 text)").success());
    for name in ["sql0", "sql1", "sql2", "sql3", "sql4"] {
        let row = format!("insert into phones values ('{name}', '{}')", ha1(name));
        assert!(postgres.sql(&row).success());
    }
    let bouncer = postgres.bouncer();
    let port = bouncer.port;
    let node = Node::start();
    add_registrar(
        &node,
        &format!(
            "[registrar.sql]\ndatabase = \"host=127.0.0.1 port={port} user=sbc dbname=postgres\"\n\
             query = \"select md5 as ha1_md5 from phones where name = $1\"\n"
        ),
    );
    let node = node.restarted();
    let mut phone = registering(&node);
    // Each transaction gets another connection to the server.
    for name in ["sql0", "sql2", "sql3", "sql4"] {
        let status = eventually("an answer in time", || {
            let status = phone.register(name, "secret", 600);
            (status != "503" || !status_has(&node, "no answer in time")).then_some(status)
        });
        assert_eq!(status, "200");
    }

    let locking = postgres.lock();
    assert_eq!(phone.register("sql1", "secret", 600), "503");
    eventually("the end of the query", || (!postgres.is_busy()).then_some(()));
    postgres.unlock(locking);
    node.stop();
}

fn users_of_a_database_over_tls<S: SqlServer>() {
    let port = free_local().port();
    let server = S::start_secured(port);
    assert!(server.succeeds("create table phones (name varchar(9) primary key, md5 text)"));
    assert!(server.succeeds(&format!("insert into phones values ('sql0', '{}')", ha1("sql0"))));
    let lines = |mode: &str, ca: &str| {
        format!(
            "[registrar.sql]\ndatabase = \"{}\"\nwait = \"15s\"\n\
             query = \"select md5 as ha1_md5 from phones where name = $1\"\n{ca}",
            S::tcp_address(port, mode)
        )
    };
    let own = format!("ca = \"{}\"\n", server.certificate().display());
    let mut node = Node::start();
    add_registrar(&node, "");
    let plain = std::fs::read_to_string(node.path("sbc.toml")).unwrap();
    for (mode, ca, status) in [
        ("sslmode=verify-full", own.as_str(), "200"),
        // Refused: a certificate that the system's authorities have not signed, and
        // a connection without TLS.
        ("sslmode=require", "", "503"),
        ("sslmode=disable", "", "503"),
        ("", "", "503"),
    ] {
        node.edit(|_| format!("{plain}{}", lines(mode, ca)));
        node = node.restarted();
        assert_eq!(registering(&node).register("sql0", "secret", 600), status, "{mode} {ca}");
        let is_untrusted = mode == "sslmode=require" && ca.is_empty();
        assert_eq!(status_has(&node, "invalid peer certificate"), is_untrusted, "{mode} {ca}");
        assert!(!status_has(&node, "ss/w"), "the password is shown");
    }
    node.edit(|_| format!("{plain}{}", lines("sslmode=disable", &own)));
    let (code, out) = ctl_with_input(&node, "config reload", "");
    assert!(code != 0 && out.contains("ca is for a database with sslmode=require"), "{out}");
    node.stop();
}

fn the_table_subscriber_works_as_it_is<S: SqlServer>() {
    let server = S::start();
    server.create_subscriber();
    let (hashed, whole) = (ha1("hashed"), ha1("hashed@example.com"));
    assert!(server.succeeds(&format!(
        "insert into subscriber (username, domain, password, ha1, ha1b) values \
         ('alice', 'other.example', 'other', '', ''), ('alice', 'Example.com', 'secret', '', ''), \
         ('hashed', 'example.com', '', '{hashed}', '{whole}'), ('empty', 'example.com', '', '', ''), \
         ('foreign', 'other.example', 'secret', '', ''), ('moved', 'example.com', 'old', '', '')"
    )));
    let mut node = Node::start();
    let database = format!("database = \"{}\"\nwait = \"15s\"\n", server.address());
    let moved = format!("[[user]]\nname = \"moved\"\nha1-md5 = \"{}\"\n", ha1("moved"));
    add_registrar(&node, &format!("tenants = false\n[registrar.sql]\n{database}{moved}"));
    for (tenants, foreign) in [(false, "200"), (true, "401")] {
        node.edit(|text| text.replace("tenants = false", &format!("tenants = {tenants}")));
        node = node.restarted();
        let mut phone = registering(&node);
        for (user, login, password, status) in [
            ("alice", "alice", "secret", "200"),
            ("hashed", "hashed", "secret", "200"),
            ("hashed", "hashed@example.com", "secret", "200"),
            ("foreign", "foreign", "secret", foreign),
            ("alice", "alice", "other", "401"),
            ("ALICE", "ALICE", "secret", "401"),
            ("alice", "alice ", "secret", "401"),
            ("empty", "empty", "", "401"),
            ("moved", "moved@example.com", "old", "401"),
        ] {
            assert_eq!(phone.register_as(user, login, password, 600), status, "{login} {tenants}");
        }
    }
    node.stop();
}

fn call_records_go_into_a_table_by_the_names_of_its_columns<S: SqlServer>() {
    let server = S::start();
    let node = Node::start();
    let sink = "[[cdr.sink]]\nname = \"sql\"\ntable = \"calls\"";
    node.edit(|text| format!("{text}{sink}\ndatabase = \"{}\"\n", server.address()));
    let node = node.restarted();
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    caller.call(&callee, node.inside);
    let id = node.ctl("calls list")["calls"][0]["id"].as_str().unwrap().to_owned();
    assert_eq!(node.ctl_text(&format!("calls hangup {id}")).0, 0);
    eventually("an alarm with the cause", || status_has(&node, "SQLSTATE 42").then_some(()));
    assert!(server.succeeds(&format!(
        "create table calls (\"call\" char(16) primary key, started {}, status smallint, \
         dialled_number text, a {}, bad int)",
        S::TIME,
        S::JSON
    )));
    let row = format!(
        "select 1 from calls where \"call\" = '{id}' and status = 200 and \
         dialled_number = '4912345' and {} = 'pbx' and started > '2020-01-01'",
        S::TRUNK_OF_A
    );
    eventually("the row", || server.finds(&row).then_some(()));
}

fn a_look_up_takes_the_columns_of_a_table_as_they_are<S: SqlServer>() {
    let server = S::start();
    assert!(server.succeeds(
        "create table ported (number bigint primary key, routing bigint); \
         insert into ported values (4912345, 4930999); \
         create table rates (prefix int, price decimal(6, 4), since date); \
         insert into rates values (49, 0.0125, '2020-01-31')"
    ));
    let node = Node::start();
    let database = format!("database = \"{}\"", server.address());
    let rates =
        format!("name = \"carrier\"\nrates = {{ sql = \"select * from rates\", {database} }}");
    let group = "[[group]]\nname = \"lcr\"\ntrunks = [\"carrier\"]\norder = \"price\"\n\
                 [[route]]\nsource = \"pbx\"\nto = \"499\"\ntarget = \"lcr\"\n[[route]]";
    node.edit(|text| {
        format!(
            "{}[[lookup]]\nname = \"lnp\"\nuse = \"portability\"\ntrunk = \"pbx\"\n{database}\n\
             deadline = \"15s\"\ncache = \"0s\"\nsql = \"select routing from ported where number = $1\"\n",
            text.replace("name = \"carrier\"", &rates).replacen("[[route]]", group, 1)
        )
    });
    let node = node.restarted();
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    let call = |id: &str| {
        let invite = caller.invite(node.inside, id);
        caller.send(node.inside, &invite);
        let incoming = callee.receive("INVITE");
        callee.answer(&incoming, 486, "Busy Here", false);
        caller.receive("SIP/2.0 486");
        caller.send(node.inside, &caller.ack(&invite));
        incoming
    };
    let invite = call("ported");
    assert!(invite.starts_with("INVITE sip:4912345;rn=4930999;npdi@"), "{invite}");
    assert!(server.succeeds("drop table ported"));
    let mut calls = 0..;
    eventually("an alarm with the cause", || {
        call(&format!("failing{}", calls.next()?));
        let status = node.ctl("status").to_string();
        let (_, cause) = status.split_once("questions had no answer: ")?;
        cause.contains("ported").then_some(())
    });
    eventually("the price", || {
        node.ctl_text("route explain 499123 --from pbx").1.contains("0.0125").then_some(())
    });
}

fn a_snapshot_sees_no_later_change<S: SqlServer>() {
    let server = S::start();
    assert!(server.succeeds(
        "create table \"order\" (id int primary key, \"from\" text); create table blank (id int); \
         insert into \"order\" values (10, null), (9, 'x')"
    ));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let config = DatabaseConfig::new(&server.address(), None);
        let mut snapshot = Snapshot::open(&config).await.unwrap();
        assert!(server.succeeds("insert into blank values (1); delete from \"order\""));
        let [blank, order] = &snapshot.tables().await.unwrap()[..] else { panic!("two tables") };
        assert_eq!(order.columns, ["id", "from"]);
        assert!(!snapshot.has_rows(blank).await.unwrap());
        assert!(snapshot.read(order, |_| anyhow::bail!("enough")).await.is_err());
        let mut rows = Vec::new();
        let keep = |row| {
            rows.push(row);
            Ok(())
        };
        snapshot.read(order, keep).await.unwrap();
        let text = |text: &str| Some(text.as_bytes().to_vec());
        assert_eq!(rows, [[text("9"), text("x")], [text("10"), None]]);
    });
}
