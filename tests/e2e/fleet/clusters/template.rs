//! The fleet that `sbc-node init` writes, on nine machines, set up as its first comment says.

use std::path::Path;

use sbc_kit::command::{binary, in_namespace, outcome, run, with_input};
use sbc_kit::http;
use sbc_tests::net::{Net, stream_in, wait_listening};
use sbc_tests::node::Node;
use sbc_tests::sipp::Sipp;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, wait_for};

const OF_ALL: [&str; 4] = ["fleet.key", "admin-ca.pem", "admin.pem", "admin.key"];
/// The configuration of each cluster, and its further files.
const CLUSTERS: [(&str, &[&str]); 3] = [
    ("sbc.toml", &["join.key", "fleet.toml", "operator.pem", "operator.key"]),
    ("cell-a.toml", &["join-a.key"]),
    ("cell-b.toml", &["join-b.key"]),
];

fn start(net: &Net, dir: &Path, machine: usize) -> Node {
    let (name, (config, own)) = (format!("n{machine}"), CLUSTERS[machine / 3]);
    std::fs::create_dir(dir.join(&name)).expect("the node's folder");
    for file in OF_ALL.iter().chain(own) {
        std::fs::copy(dir.join(file), dir.join(&name).join(file)).expect(file);
    }
    // The machines share a host name, their disk and few cores.
    let text = std::fs::read_to_string(dir.join(config))
        .expect(config)
        .replace("/var/lib/sbc", "@DIR@")
        .replace("26000-31999", "30000-31999")
        .replace(
            "[cluster]\n",
            "[media]\nkernel = \"off\"\n[guard]\nkernel = false\n[cluster]\nhandover = \"5s\"\n",
        )
        .replace("[node]\n", &format!("[node]\nname = \"{name}\"\nshards = 1\n"))
        .replace("[admin]\n", "[admin]\nsocket = \"@DIR@/sbc.sock\"\n")
        .replace("[console]\n", "[history]\ndirectory = \"@DIR@/history\"\n[console]\n");
    Node::start(&net.ns(&name), dir, &name, &text)
}

fn overview(node: &Node, password: &str) -> String {
    let ask = |request: &str, header: &str, body: &str| {
        let headers = ["Host: localhost:8080", "Origin: http://localhost:8080", header];
        let stream = stream_in(node.ns(), "127.0.0.1:8080");
        http::ask(stream, request, &headers, body).expect("a response")
    };
    let form = format!("name=ada&password={password}");
    let login = ask("POST /login", "Content-Type: application/x-www-form-urlencoded", &form);
    let cookies =
        login.lines().filter_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    ask("GET /", &format!("Cookie: {}", cookies.collect::<Vec<_>>().join("; ")), "")
}

#[test]
fn it_carries_calls_and_is_managed_by_one_command_and_one_console() {
    if !can_make_namespaces("the template of a fleet") {
        return;
    }
    let machines = (0..9).map(|at| (format!("n{at}"), format!("10.1.0.3{at}")));
    let peers = [("pbx", "10.1.0.20"), ("carrier", "10.1.0.10")];
    let members: Vec<_> =
        machines.chain(peers.map(|(a, b)| (a.to_owned(), b.to_owned()))).collect();
    let net = Net::new(&members.iter().map(|it| it.0.as_str()).chain(["sw"]).collect::<Vec<_>>());
    let prefixes: Vec<String> = members.iter().map(|it| format!("{}/24", it.1)).collect();
    let ports: Vec<_> =
        members.iter().zip(&prefixes).map(|(it, prefix)| (&*it.0, &**prefix)).collect();
    net.bridge("sw", &ports);
    let folder = tempfile::tempdir().expect("temporary directory");
    let dir = folder.path();

    let answers =
        ["fleet", "to-sw", "10.1.0.100"].into_iter().chain(members.iter().map(|it| &*it.1));
    let mut init = in_namespace(&net.ns("n0"), binary("sbc-node"));
    let (code, said) =
        with_input(init.arg("init").current_dir(dir), &answers.collect::<Vec<_>>().join("\n"));
    assert_eq!(code, 0, "{said}");
    let mut nodes: Vec<Node> = Vec::new();
    for cluster in [0..3, 3..6, 6..9] {
        std::thread::scope(|scope| {
            let net = &net;
            let starting: Vec<_> =
                cluster.map(|at| scope.spawn(move || start(net, dir, at))).collect();
            nodes.extend(starting.into_iter().map(|it| it.join().expect("a node")));
        });
    }
    let sbcctl = |words: &str| {
        let mut command = in_namespace(nodes[0].ns(), binary("sbcctl"));
        outcome(command.args(words.split(' ')).current_dir(dir))
    };
    let shows_all = |text: &str| (0..9).all(|at| text.contains(&format!("n{at}")));
    wait_for("all nodes in the status, without a difference", LONG, || {
        let (code, out, errors) = sbcctl("--fleet fleet.toml status");
        (code == 0 && shows_all(&out) && errors.is_empty()).then_some(())
    });
    let password = run(&mut nodes[0].sbcctl("accounts add ada --role administer --random"));
    let page = overview(&nodes[0], password.trim());
    assert!(page.contains("<b>9 of 9</b>") && page.contains("/cells/b/"), "{page}");

    let as_node = "--endpoint https://10.1.0.30:5443 --server-name node.fleet --ca admin-ca.pem";
    assert_eq!(sbcctl(&format!("{as_node} --cert operator.pem --key operator.key status")).0, 0);
    assert_ne!(sbcctl(&format!("{as_node} --cert admin.pem --key admin.key status")).0, 0);

    let text = std::fs::read_to_string(nodes[0].dir.join("sbc.toml")).expect("the front's file");
    std::fs::write(dir.join("copy.toml"), text.replace("name = \"in\"", "name = \"incoming\""))
        .expect("a copy");
    let (code, out, errors) =
        sbcctl("--fleet fleet.toml config apply copy.toml --watch 1s --accept-alarms");
    assert_eq!(code, 0, "{out}{errors}");
    assert!(nodes.iter().all(|node| run(&mut node.sbcctl("config show")).contains("incoming")));

    let (code, out, errors) = sbcctl("--fleet fleet.toml config rollback");
    assert_eq!(code, 0, "{out}{errors}");

    let args = "-i 10.1.0.20 -mi 10.1.0.20 -p 5060 -d 0";
    let _callee = Sipp::start(&net.ns("pbx"), dir, "callee", "uas-ring-answer.xml", args);
    wait_listening(&net.ns("pbx"), 5060);
    let args = format!("-m 10 -r 20 -d 0 {}", sbc_tests::fleet::CALLER);
    Sipp::start(&net.ns("carrier"), dir, "caller", "uac-load.xml", &args).expect_success(LONG);
}
