//! Tests billing systems that misbehave, with real servers: a fault of one record or of the system
//! neither stops nor loses the others.

use std::io::Write;
use std::net::TcpListener;
use std::time::Duration;

use sbc_base::secret::Secret;
use sbc_kit::eventually;
use sbc_sql::{Database, DatabaseConfig};

use crate::applications::delivery;
use crate::postgres::Postgres;
use crate::process::register::ctl_with_input;
use crate::process::{Node, Phone};
use crate::radius::{Radius, SECRET};

/// A node with this sink.
fn node(sink: &str) -> Node {
    let node = Node::start();
    node.edit(|text| format!("{text}[[cdr.sink]]\nname = \"billing\"\n{sink}"));
    node.restarted()
}

/// A call that is answered and ended by an operator. Returns its id.
fn answered(node: &Node, caller: &Phone, callee: &Phone, call: &str) -> String {
    caller.call_with(callee, node.inside, call);
    let id = node.ctl("calls list")["calls"][0]["id"].as_str().unwrap().to_owned();
    assert_eq!(node.ctl_text(&format!("calls hangup {id}")).0, 0);
    for phone in [caller, callee] {
        let bye = phone.receive("BYE ");
        phone.answer(&bye, 200, "OK", false);
    }
    id
}

/// Makes a call that is refused, which writes one CDR.
pub(crate) fn busy(node: &Node, caller: &Phone, callee: &Phone, call: &str) {
    let invite = caller.invite(node.inside, call);
    caller.send(node.inside, &invite);
    let incoming = callee.receive("INVITE ");
    callee.answer(&incoming, 486, "Busy Here", false);
    caller.receive("SIP/2.0 486");
    caller.send(node.inside, &caller.ack(&invite));
}

fn phones(node: &Node) -> (Phone, Phone) {
    (Phone::at(node.pbx), Phone::at(node.carrier))
}

/// Succeeds if the table has so many rows that fulfil the condition.
fn count(rows: usize, condition: &str) -> String {
    format!("select 1 / (count(*) = {rows})::int from calls where {condition}")
}

#[test]
fn a_missing_partition_holds_up_only_its_own_records_until_it_is_there() {
    let postgres = Postgres::start();
    let table = "create table calls (call text, status int, route text not null default 'none', \
                 received timestamptz not null default now(), primary key (call, status)) \
                 partition by list (status); \
                 create table calls_busy partition of calls for values in (486)";
    assert!(postgres.sql(table).success());
    let bouncer = postgres.bouncer();
    let node = node(&format!(
        "table = \"calls\"\ndatabase = \"host=127.0.0.1 port={} user=sbc dbname=postgres\"\n",
        bouncer.port
    ));
    let (caller, callee) = phones(&node);
    answered(&node, &caller, &callee, "1");
    eventually("an alarm with the cause", || {
        node.ctl("status").to_string().contains("no partition of relation").then_some(())
    });
    busy(&node, &caller, &callee, "2");
    eventually("the other record", || {
        postgres.sql(&count(1, "received is not null")).success().then_some(())
    });
    assert!(postgres.sql("create table calls_other partition of calls default").success());
    eventually("the record that waited", || {
        postgres.sql(&count(1, "status = 200")).success().then_some(())
    });
    eventually("no alarm", || (!node.ctl("status").to_string().contains("cdr sink")).then_some(()));
}

/// A cancel request for a statement that is over can end PgBouncer 1.18, or another client's query.
#[tokio::test]
async fn a_refused_statement_is_not_cancelled_and_keeps_its_connection() {
    let postgres = Postgres::start();
    let address = format!("host={} user=sbc dbname=postgres", postgres.at().display());
    let wait = Duration::from_secs(20);
    let config = DatabaseConfig { address: Secret::new(&address), ca: None, connections: 1, wait };
    let database = Database::new(&config).unwrap();
    let backend = async || {
        database.row("select pg_backend_pid()", &[]).await.unwrap().unwrap().text(0).unwrap()
    };
    let first = backend().await;
    assert!(database.execute("select 1 / 0", &[]).await.is_err());
    assert!(database.each_row("select 1 / 0", |_| Ok(())).await.is_err());
    assert!(database.row("select 1 / 0", &[]).await.is_err());
    // More statements than the driver may add of its own, and more bytes than one answer may have.
    for _ in 0..150 {
        assert_eq!(backend().await, first);
    }
    let rows = "select repeat('x', 6000000) from generate_series(1, 3)";
    database.each_row(rows, |_| Ok(())).await.unwrap();
    let error = database.row(rows, &[]).await.err().unwrap();
    assert!(error.to_string().contains("the answer has more than"), "{error}");

    // A host that is away is passed over, and so is one in the wrong state.
    let hosts = address.replace("host=", &format!("host={}/away,", postgres.at().display()));
    for (wanted, is_taken) in [("read-write", true), ("read-only", false)] {
        let config = DatabaseConfig::new(&format!("{hosts} target_session_attrs={wanted}"), None);
        assert_eq!(Database::new(&config).unwrap().row("select 1", &[]).await.is_ok(), is_taken);
    }
}

#[test]
fn a_changed_password_takes_effect_by_a_reload() {
    let postgres = Postgres::start();
    let rules = "local all sbc trust\nlocal all all scram-sha-256\n";
    std::fs::write(postgres.at().join("data/pg_hba.conf"), rules).unwrap();
    let begin = "select pg_reload_conf(); create role billing login password 'old'; \
                 create table calls (call text, seconds int); grant all on calls to billing";
    assert!(postgres.sql(begin).success());
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secret.path(), "old\n").unwrap();
    // A statement as the manual of PostgreSQL has it.
    let node = node(&format!(
        "sql = \"INSERT INTO calls SELECT r->>'call', (r->>'billable_s')::int \
         FROM json_array_elements($1::json) r\"\n\
         database = \"host={} user=billing dbname=postgres password=${{file:{}}}\"\n",
        postgres.at().display(),
        secret.path().display()
    ));
    let (caller, callee) = phones(&node);
    busy(&node, &caller, &callee, "1");
    eventually("a row", || postgres.sql(&count(1, "true")).success().then_some(()));
    let change = "alter role billing password 'new'; \
                  select pg_terminate_backend(pid) from pg_stat_activity where usename = 'billing'";
    assert!(postgres.sql(change).success());
    busy(&node, &caller, &callee, "2");
    eventually("an alarm with the cause", || {
        node.ctl("status").to_string().contains("password authentication failed").then_some(())
    });
    std::fs::write(secret.path(), "new\n").unwrap();
    let (code, out) = ctl_with_input(&node, "config reload", "");
    assert!(code == 0 && out.contains("sink \"billing\" database: changed"), "{out}");
    eventually("the other row", || postgres.sql(&count(2, "true")).success().then_some(()));
}

#[test]
fn a_batch_that_the_system_knows_and_a_long_answer_do_not_stop_the_next_one() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = node(&format!("url = \"http://{}/\"\n", server.local_addr().unwrap()));
    let (caller, callee) = phones(&node);
    let accept = || server.accept().unwrap().0;
    busy(&node, &caller, &callee, "1");
    // The answer is lost.
    let first = delivery(&mut accept()).0;
    for _ in 0..2 {
        let mut stream = accept();
        assert_eq!(delivery(&mut stream).0, first);
        stream.write_all(b"HTTP/1.1 409 x\r\nConnection: close\r\n\r\n").unwrap();
    }
    busy(&node, &caller, &callee, "2");
    let mut stream = accept();
    let second = delivery(&mut stream).0;
    stream.write_all(b"HTTP/1.1 201 x\r\nConnection: close\r\n\r\n").unwrap();
    // The node closes the connection at some point.
    let _ = stream.write_all(&[b'x'; 200_000]);
    drop(stream);
    busy(&node, &caller, &callee, "3");
    let third = delivery(&mut accept()).0;
    assert!(first != second && second != third, "{first} {second} {third}");
}

#[test]
fn freeradius_gets_a_session_for_each_call_with_the_fields_of_voice_gateways() {
    let radius = Radius::start_accounting();
    let node = node(&format!(
        "radius = \"{}\"\nsecret = \"{SECRET}\"\nunanswered = true\n",
        radius.address
    ));
    let (caller, callee) = phones(&node);
    let id = answered(&node, &caller, &callee, "1");
    busy(&node, &caller, &callee, "2");
    let packets = eventually("a Start and two Stops", || {
        let text = std::fs::read_to_string(radius.dir.path().join("detail")).ok()?;
        let packets: Vec<String> = text.split("\n\n").map(str::to_owned).collect();
        (packets.iter().filter(|p| p.contains("Acct-Status-Type")).count() == 3).then_some(packets)
    });
    let session = format!("Acct-Session-Id = \"{id}\"");
    let of_call: Vec<_> = packets.iter().filter(|packet| packet.contains(&session)).collect();
    assert_eq!(of_call.len(), 2, "{packets:#?}");
    for packet in of_call {
        assert!(packet.contains("NAS-IP-Address = 127.0.0.1"), "{packet}");
        assert!(packet.contains("in-trunkgroup-label=pbx"), "{packet}");
        assert!(packet.contains("h323-connect-time=") && packet.contains(" UTC "), "{packet}");
    }
    let stop = packets.iter().find(|packet| packet.contains("486 Busy Here")).unwrap();
    assert!(stop.contains("Acct-Session-Time = 0"), "{stop}");
    assert!(stop.contains("h323-disconnect-cause=11"), "{stop}");
}
