//! Two nodes and a witness that is 50 ms away.

use sbc_kit::command::{binary, in_namespace, text, try_run};
use sbc_tests::net::nft;
use sbc_tests::three::{LONG, Load, Three};
use sbc_tests::witness::{self, WITNESS};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::Value;

/// The message with which a member refuses a command.
fn refusal(three: &Three, number: usize, words: &str) -> String {
    let out = three.node(number).run_ctl(words);
    assert!(!out.status.success(), "{words} has passed");
    text(&out)
}

/// The message with which the stopped witness refuses to start as a node.
fn refusal_as_node(three: &Three) -> String {
    let dir = three.dir.path().join(format!("n{WITNESS}"));
    let config = std::fs::read_to_string(dir.join("sbc.toml")).expect("its file");
    let interface = "[[interface]]\nname = \"in\"\nlisten = \"udp://10.1.0.13\"\n";
    let file = dir.join("as-node.toml");
    std::fs::write(&file, config.replace("witness = true", "") + interface).expect("written");
    let mut node = in_namespace(&three.ns(WITNESS), "timeout");
    text(&try_run(node.arg("60").arg(binary("sbc-node")).args(["run", "--config"]).arg(file)))
}

/// The leader reaches both other members, which do not reach each other.
fn cut_from_the_other_node(three: &Three, leader: usize, other: usize) {
    three.lead(leader);
    let (other_ns, witness) = (three.ns(other), format!("10.3.0.1{WITNESS}"));
    nft(
        &other_ns,
        &format!(
            "table inet cut {{\n chain in {{\n type filter hook input priority -400;\n \
             ip saddr {witness} drop\n }}\n }}"
        ),
    );
    wait_for("the witness's alarm", LONG, || {
        let alarms = three.node(leader).try_ctl("alarms --current")?;
        let text = format!("node n{other}: cannot be reached");
        let is_it = |it: &Value| it["node"] == format!("n{WITNESS}") && it["text"] == text;
        alarms["alarms"].as_array()?.iter().any(is_it).then_some(())
    });
    let said = refusal(three, leader, "node drain --dry-run");
    assert!(said.contains("the cluster has no majority"), "{said}");
    three.mend(other);
}

#[test]
fn calls_outlive_the_loss_of_each_of_two_nodes_and_a_far_witness() {
    if !can_make_namespaces("two nodes and a witness") {
        return;
    }
    let mut three = Three::with(witness::plan("address"));
    let _far = witness::move_far(&three);
    let first = three.holder();
    three.lead(first);
    let id = three.id(WITNESS);
    assert_eq!(three.node(first).ctl("cluster status")["nodes"][WITNESS - 1]["role"], "witness");
    for (number, words) in [
        (first, format!("cluster transfer-leader {id}")),
        (first, format!("cluster move 1 n{WITNESS}")),
        (WITNESS, "calls list".to_owned()),
        (WITNESS, "config reload --cluster".to_owned()),
    ] {
        let said = refusal(&three, number, &words);
        assert!(said.contains("is a witness"), "{words}: {said}");
    }
    let load = Load::start(&three, 5, 50);

    three.kill_machine(first);
    let second = three.survivor(first);
    load.heard_again();
    three.restart(first);

    three.kill(second);
    assert_eq!(three.survivor(second), first);
    load.heard_again();
    three.restart(second);
    assert_ne!(three.leader(first), WITNESS);

    cut_from_the_other_node(&three, first, second);

    // The holder stops in order before the witness is declared down, and the other node carries on alone.
    let holder = three.holder();
    three.kill_machine(WITNESS);
    three.nodes[holder - 1].take().expect("the holder runs").stop();
    let last = three.survivor(holder);
    wait_for("the alarm", LONG, || {
        let alarms = three.node(last).try_ctl("status")?["alarms"].to_string();
        alarms.contains(&format!("node n{WITNESS}: is down")).then_some(())
    });
    load.heard_again();
    let said = refusal_as_node(&three);
    assert!(said.contains("this member is a witness, but its file has witness = false"), "{said}");
    let status = three.node(last).ctl("cluster status");
    assert_eq!(status["nodes"][holder - 1]["role"], "learner");
    wait_for("the quorum", LONG, || {
        (three.node(last).ctl("cluster status")["quorum"] == true).then_some(())
    });
    three.nodes[holder - 1] = Some(three.start(holder));
    three.restart(WITNESS);
    load.end(&three);
    wait_for("the witness to be ready", LONG, || {
        three.probe(WITNESS, "/readyz").starts_with("200").then_some(())
    });

    three.node(WITNESS).order("cluster leave");
    wait_for("two members", LONG, || {
        let status = three.node(first).try_ctl("cluster status")?;
        (status["nodes"].as_array()?.len() == 2).then_some(())
    });
}
