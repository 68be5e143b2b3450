//! Tests users in PostgreSQL: accepted, refused while the database is down or slow, and accepted
//! again. Users of the file never wait for the database. `sslmode=require` uses TLS.

use crate::ports::free_local;
use crate::postgres::Postgres;
use crate::process::register::{add_registrar, ctl_with_input, registering};
use crate::process::{Node, Phone, eventually};
use sbc_core::digest::Algorithm;

fn ha1(name: &str) -> String {
    Algorithm::Md5.ha1(name, "example.com", "secret")
}

#[test]
fn users_of_a_database_that_stops_slows_down_and_recovers() {
    let mut postgres = Postgres::start();
    let table = "create table phones (name text primary key, md5 text not null, aor text)";
    assert!(postgres.sql(table).success());
    for n in 0..8 {
        let name = format!("sql{n}");
        let row = format!("insert into phones values ('{name}', '{}', null)", ha1(&name));
        assert!(postgres.sql(&row).success());
    }
    let node = Node::start();
    add_registrar(
        &node,
        &format!(
            "[registrar.sql]\ndatabase = \"host={} user=sbc dbname=postgres\"\n\
             query = \"select md5 as ha1_md5, aor as addresses from phones where name = $1\"\n\
             wait = \"1s\"\nconnections = 2\n",
            postgres.at().display()
        ),
    );
    let (code, out) = ctl_with_input(&node, "config reload", "");
    assert!(code == 1 && out.contains("registrar sql") && out.contains("restart"), "{out}");
    let node = node.restarted();
    assert!(!node.ctl("config show").1.contains("dbname"), "it may hold a password");
    assert_eq!(ctl_with_input(&node, "users add fixed --algorithms md5", "secret\n").0, 0);
    let mut phone = registering(&node);
    assert_eq!(phone.register("sql0", "secret", 600), "200");
    assert_eq!(phone.register("sql0", "wrong", 600), "401");
    assert_eq!(phone.register("nobody", "secret", 600), "401");
    assert_eq!(phone.register("fixed", "secret", 600), "200");

    postgres.stop();
    assert_eq!(phone.register("sql1", "secret", 600), "503");
    assert_eq!(phone.register("sql0", "secret", 600), "200", "remembered");
    assert_eq!(phone.register("fixed", "secret", 600), "200");

    postgres.run();
    eventually("the database again", || {
        (phone.register("sql2", "secret", 600) == "200").then_some(())
    });
    // A locked table makes the database slow: each request waits for the time limit.
    let mut locking =
        postgres.psql("begin; lock table phones; select pg_sleep(600)").spawn().unwrap();
    eventually("the lock", || {
        let status = postgres.sql("set lock_timeout = 100; select 1 from phones");
        (!status.success()).then_some(())
    });
    assert_eq!(phone.register("sql3", "secret", 600), "503");
    assert_eq!(phone.register("fixed", "secret", 600), "200");
    assert!(postgres.sql("select pg_terminate_backend(pid) from pg_stat_activity where query like '%pg_sleep(600)%' and pid <> pg_backend_pid()").success());
    locking.wait().unwrap();
    eventually("an answer again", || {
        (phone.register("sql4", "secret", 600) == "200").then_some(())
    });
    let stats = node.json("stats sbc_registrar_lookups");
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
        assert_eq!(phone.register(name, "secret", 600), "200");
    }

    let mut locking =
        postgres.psql("begin; lock table phones; select pg_sleep(600)").spawn().unwrap();
    eventually("the lock", || {
        let status = postgres.sql("set lock_timeout = 100; select 1 from phones");
        (!status.success()).then_some(())
    });
    assert_eq!(phone.register("sql1", "secret", 600), "503");
    // The division fails while the query of the node still waits for the lock.
    let waiting = "select 1 / (count(*) = 0)::int from pg_stat_activity \
                   where application_name = 'sbc' and state = 'active'";
    eventually("the end of the query", || postgres.sql(waiting).success().then_some(()));
    assert!(postgres.sql("select pg_terminate_backend(pid) from pg_stat_activity where query like '%pg_sleep(600)%' and pid <> pg_backend_pid()").success());
    locking.wait().unwrap();
    node.stop();
}

#[test]
fn users_of_a_database_over_tls() {
    let port = free_local().port();
    let postgres = Postgres::start_secured(port);
    assert!(postgres.sql("create table phones (name text primary key, md5 text)").success());
    let row = format!("insert into phones values ('sql0', '{}')", ha1("sql0"));
    assert!(postgres.sql(&row).success());
    let lines = |mode: &str, ca: &str| {
        format!(
            "[registrar.sql]\ndatabase = \"host=127.0.0.1 port={port} user=sbc dbname=postgres {mode}\"\n\
             query = \"select md5 as ha1_md5 from phones where name = $1\"\n{ca}"
        )
    };
    let own = format!("ca = \"{}\"\n", postgres.at().join("server.pem").display());
    for (mode, ca, status) in [
        ("sslmode=require", own.as_str(), "200"),
        // Refused: a certificate that the system's authorities have not signed, and
        // a connection without TLS.
        ("sslmode=require", "", "503"),
        ("sslmode=disable", "", "503"),
        ("", "", "503"),
    ] {
        let node = Node::start();
        add_registrar(&node, &lines(mode, ca));
        let node = node.restarted();
        assert_eq!(registering(&node).register("sql0", "secret", 600), status, "{mode} {ca}");
        node.stop();
    }
    let node = Node::start();
    add_registrar(&node, &lines("sslmode=prefer", &own));
    let (code, out) = ctl_with_input(&node, "config reload", "");
    assert!(code != 0 && out.contains("ca is for a database with sslmode=require"), "{out}");
    node.stop();
}

#[test]
fn call_records_go_into_a_table_by_the_names_of_its_columns() {
    let postgres = Postgres::start();
    let table = "create table calls (call text primary key, started timestamptz, status smallint, \
                 dialled_number text, a jsonb, bad int)";
    assert!(postgres.sql(table).success());
    let node = Node::start();
    node.edit(|text| {
        format!(
            "{text}[[cdr.sink]]\nname = \"sql\"\ntable = \"calls\"\n\
             database = \"host={} user=sbc dbname=postgres\"\n",
            postgres.at().display()
        )
    });
    let node = node.restarted();
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    caller.call(&callee, node.inside);
    let id = node.json("calls list")["calls"][0]["id"].as_str().unwrap().to_owned();
    assert_eq!(node.ctl(&format!("calls hangup {id}")).0, 0);
    let row = format!(
        "do $$ begin if not exists (select 1 from calls where call = '{id}' and status = 200 and \
         dialled_number = '4912345' and a->>'trunk' = 'pbx' and started > '2020-01-01') \
         then raise 'no row'; end if; end $$"
    );
    eventually("the row", || postgres.sql(&row).success().then_some(()));
}

#[test]
fn a_look_up_takes_the_columns_of_a_table_as_they_are() {
    let postgres = Postgres::start();
    assert!(
        postgres.sql("create table ported (number bigint primary key, routing bigint)").success()
    );
    assert!(postgres.sql("insert into ported values (4912345, 4930999)").success());
    let node = Node::start();
    node.edit(|text| {
        format!(
            "{text}[[lookup]]\nname = \"lnp\"\nuse = \"portability\"\ntrunk = \"pbx\"\ndeadline = \"5s\"\n\
             database = \"host={} user=sbc dbname=postgres\"\n\
             sql = \"select routing from ported where number = $1\"\n",
            postgres.at().display()
        )
    });
    let node = node.restarted();
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    caller.send(node.inside, &caller.invite(node.inside, "ported"));
    let invite = callee.receive("INVITE");
    assert!(invite.starts_with("INVITE sip:4912345;rn=4930999;npdi@"), "{invite}");
    node.stop();
}
