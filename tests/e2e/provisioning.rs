//! Provisioning on three nodes: a customer, its numbers and blocked callers hold on all of them, also
//! when one dies or two change the same thing at once.

use sbc_kit::command::{in_namespace, stdout};
use sbc_tests::node::Node;
use sbc_tests::sipp::Sipp;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{binary, can_make_namespaces, wait_for};
use serde_json::Value;

use crate::versions::{turned_on, wait_all_run};

const ROUTES: &str = "[[class]]\nname = \"customers\"\ninterface = \"core\"\n\n\
                      [[route]]\nsource = \"outside\"\nnumbers = true\n\n";

/// Runs a command, again while the cluster cannot take it: a stalled machine costs it the majority.
/// Returns its reply, or its refusal.
fn answer(node: &Node, words: &str) -> Result<Value, String> {
    wait_for(words, LONG, || {
        let out = node.run_ctl(words);
        match out.status.code() {
            Some(0) => Some(Ok(serde_json::from_slice(&out.stdout).expect("JSON"))),
            Some(3) => None,
            _ => Some(Err(String::from_utf8_lossy(&out.stderr).into_owned())),
        }
    })
}

fn done(node: &Node, words: &str) -> Value {
    answer(node, words).unwrap_or_else(|refusal| panic!("{words}: {refusal}"))
}

/// The final status of a call from outside to the customer's block.
fn call(three: &Three, caller: &str) -> String {
    wait_for("a final response", LONG, || {
        three.holder();
        let mut call = in_namespace(&three.net.ns("out"), binary("sbcctl"));
        call.args([
            "call",
            "sip:+4930555123@10.1.0.100",
            "--via",
            "10.1.0.100:5060",
            "--talk",
            "0",
        ]);
        let said = stdout(call.args(["--from", &format!("sip:{caller}@10.1.0.10")]));
        let status = said.lines().next()?.rsplit(' ').next()?.to_owned();
        (status != "503").then_some(status)
    })
}

#[test]
fn a_customer_and_a_blocked_caller_hold_on_all_nodes_and_when_one_dies() {
    if !can_make_namespaces("provisioning") {
        return;
    }
    let plan = Plan { routes: ROUTES, edit: |_, config| turned_on(&config), ..Plan::default() };
    let mut three = Three::with(plan);
    wait_all_run(&three, 1);
    let own = "-i 10.2.0.10 -mi 10.2.0.10 -p 5070";
    let _customer =
        Sipp::start(&three.net.ns("in"), three.dir.path(), "acme", "uas-answer.xml", own);
    three.wait_listening(5070);

    let peer = "peers=10.2.0.10:5070 sources=10.2.0.98";
    done(three.node(1), &format!("trunks set acme class=customers {peer}"));
    done(three.node(2), "numbers set 004930555* --to acme");
    assert_eq!(call(&three, "+4917012345"), "200");
    let refusal = answer(three.node(3), "trunks remove acme").expect_err("a number names it");
    assert!(refusal.contains("+4930555* names it"), "{refusal}");

    done(three.node(3), "callers block 0049-170-12345 --note spam");
    assert_eq!(call(&three, "+4917012345"), "403");
    a_number_and_the_removal_of_its_trunk_never_both_win(&three);

    let dead = three.holder();
    three.kill(dead);
    let survivor = three.survivor(dead);
    assert_eq!(call(&three, "004917012345"), "403");
    assert_eq!(call(&three, "+49170123456"), "200", "a blocked number is not a prefix");

    let rows: String = (0..2_000).map(|n| format!("+49 40 777{n:04};acme\r\n")).collect();
    let sheet = three.dir.path().join("numbers.csv");
    std::fs::write(&sheet, format!("DID;Trunk\r\n{rows}")).expect("a table");
    done(three.node(survivor), &format!("numbers import {}", sheet.display()));
    // A repetition is refused if the first attempt has taken effect without an answer.
    let unblocked = answer(three.node(survivor), "callers unblock +4917012345");
    assert_eq!(call(&three, "+4917012345"), "200", "{unblocked:?}");
    three.restart(dead);
    wait_for("the node to be ready", LONG, || {
        three.probe(dead, "/readyz").starts_with("200").then_some(())
    });
    let loaded = ["sbc_numbers", "sbc_blocked_callers"].map(|name| three.node(dead).sum(name));
    assert_eq!(loaded, [2_001.0, 0.0], "a node that is ready has what it has missed");
}

fn a_number_and_the_removal_of_its_trunk_never_both_win(three: &Three) {
    done(three.node(1), "trunks set beta class=customers peers=10.2.0.99");
    std::thread::scope(|scope| {
        let removal = scope.spawn(|| answer(three.node(1), "trunks remove beta"));
        // The writes go on while the removal is prepared and committed.
        while !removal.is_finished() && answer(three.node(2), "numbers set 7000 --to beta").is_ok()
        {
            if !removal.is_finished() {
                drop(answer(three.node(2), "numbers remove 7000"));
            }
        }
    });
    let has_trunk = answer(three.node(1), "trunks show beta").is_ok();
    let had_number = answer(three.node(2), "numbers remove 7000").is_ok();
    assert!(has_trunk || !had_number);
}
