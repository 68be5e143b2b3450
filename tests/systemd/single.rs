//! A node on its own: the operator's files, the commands of root, a late address, and restarts.

use sbc_kit::command::text;
use sbc_tests::machine::{LONG, Machine, Packages};
use sbc_tests::net::{Net, ip};
use sbc_tests::wait_for;

use crate::call::{CONFIG, Call, PHONES};
use crate::{runs_installed_program, upgrade};

/// Earlier packages had the operator's files as conffiles.
pub(crate) fn upgrade_from_a_conffile(packages: &Packages) {
    let machine = Machine::boot(packages, "sbc", None);
    let purge = "apt-get purge -y -q sbc && test ! -e /etc/sbc && test ! -e /etc/default/sbc";
    // A route that no call reaches is a mistake with which a node runs.
    let mistake = "[[route]]\nsource = \"caller\"\ntarget = \"callee\"\n";
    let edited = CONFIG.replace("10.70.0.100", "${NODE_IP}") + mistake;
    for former in ["bdf9ecc", "former"] {
        machine.install(former);
        upgrade(&machine, "sbc");
        assert!(!machine.active(), "an upgrade starts no node");
        machine.run("sbc-node init --template phones /etc/sbc/sbc.toml");
        machine.run(purge);

        machine.install(former);
        machine.write("etc/sbc/sbc.toml", &edited);
        machine.write("etc/default/sbc", "NODE_IP=127.0.0.1\n");
        machine.run("systemctl start sbc");
        for name in ["sbc", "newer"] {
            let said = upgrade(&machine, name);
            assert!(runs_installed_program(&machine), "{former} to {name}: {said}");
        }
        machine.run(purge);
    }
}

pub(crate) fn from_installation_to_restart(packages: &Packages) {
    let net = Net::new(&["sbc", PHONES.0]);
    net.link("sbc", "", PHONES.0, PHONES.1);
    let machine = Machine::boot(packages, "sbc", Some(&net.ns("sbc")));
    machine.install("sbc");
    root_leaves_usable_files(&machine);
    root_gives_nothing_else_away(&machine);
    check_sees_what_the_service_sees(&machine);
    a_late_address_is_awaited(&machine, &net);

    let mut call = Call::answered(&net);
    let said = upgrade(&machine, "newer");
    assert!(said.contains("Choose a quiet time") && !runs_installed_program(&machine), "{said}");
    call.is_heard("after an upgrade");

    std::thread::scope(|scope| {
        scope.spawn(|| call.caller.gone(LONG));
        scope.spawn(|| call.callee.gone(LONG));
        machine.run("systemctl restart sbc");
    });
    let journal = machine.journal();
    assert!(journal.contains("drain_s=0") && !journal.contains("calls left"), "{journal}");
    assert!(runs_installed_program(&machine));
    drop(call);
    Call::answered(&net).hang_up();

    let back = "apt-get install -y -q --allow-downgrades -o Dpkg::Options::=--force-confold";
    machine.run(&format!("{back} /packages/former.deb"));
    Call::answered(&net).hang_up();
}

/// All before the service's first start, and with a umask that leaves nothing to others.
fn root_leaves_usable_files(machine: &Machine) {
    let cluster = "[cluster]\ndata = \"/var/lib/sbc/cluster\"\nlisten = \"127.0.0.1:7000\"\n";
    machine.write(
        "root/sbc.toml",
        &format!("{}{cluster}", CONFIG.replace("10.70.0.100", "127.0.0.1")),
    );
    for line in [
        "sbc-node init --template teams /etc/sbc/sbc.toml",
        "sbc-node account add ada --role view --random --file /var/lib/sbc/accounts",
        "sbc-node account add ada --role view --random --file /etc/sbc/accounts",
        "echo secret | sbcctl users add bob --realm example.com --file /var/lib/sbc/users",
        "sbcctl cluster init --data /var/lib/sbc/cluster --name sbc --listen 127.0.0.1:7000",
        "sbc-node run --config /root/sbc.toml & \
         timeout 90 sh -c 'until sbcctl status; do sleep 0.1; done'; kill $! && wait $!",
        "cd /var/lib/sbc && mv cluster /root && cp -r /root/cluster .",
        "sbcctl cluster recover --data /var/lib/sbc/cluster --the-others-are-lost",
    ] {
        machine.run(&format!("umask 077; {line}"));
        let closed = "runuser -u sbc -- find /etc/sbc /var/lib/sbc ! -readable \
                      -o -path '/var/*' ! -writable";
        let found = machine.try_run(closed);
        assert!(line.contains("cp -r") || text(&found).is_empty(), "{line}: {}", text(&found));
    }
    machine.run("cp /root/sbc.toml /etc/sbc && systemctl start sbc && systemctl stop sbc");
}

fn root_gives_nothing_else_away(machine: &Machine) {
    machine.run("cd /var/lib/sbc && runuser -u sbc -- ln -s /etc/default/sbc cdr.jsonl.link");
    machine.run("umask 077; cd /var/lib/sbc && mkdir notes && touch notes/private");
    let files = "stat -c '%i %a %U %z' /etc/default/sbc /var/lib/sbc/notes/private";
    let before = machine.run(files);
    for (line, refusal) in [
        ("sbc-node account add ada --role view --random --file cdr.jsonl.link", "not follow"),
        (
            "echo secret | sbcctl users add bob --realm a.example --file cdr.jsonl.link",
            "not follow",
        ),
        ("timeout 60 sbc-node run --config /root/sbc.toml", "not follow"),
        ("sbcctl cluster recover --data notes", "holds no cluster node"),
    ] {
        let said = text(&machine.try_run(&format!("cd /var/lib/sbc && {line}")));
        assert!(said.contains(refusal), "{line}: {said}");
    }
    assert_eq!(machine.run(files), before);
    machine.run("cd /var/lib/sbc && rm -r cdr.jsonl.link notes");
}

fn check_sees_what_the_service_sees(machine: &Machine) {
    let node = "[node]\nname = \"${NAME}\"\nuser-agent = \"${file:agent}\"\n";
    let rest = CONFIG.replace("10.70.0.100", "${IP}").replace("/var/lib/sbc", "${STATE_DIRECTORY}");
    machine.write("etc/sbc/sbc.toml", &format!("{node}{rest}"));
    machine.run("umask 077; echo sbc >/etc/sbc/agent; rm /etc/default/sbc");
    let check = "sbc-node check /etc/sbc/sbc.toml";
    let said = text(&machine.try_run(check));
    assert!(said.contains("denied"), "{said}");

    machine.write("etc/default/sbc", "export IP=127.0.0.1\n; NAME=one\n NAME = 'n'\"-\"1\\\n2 \n");
    let said = text(&machine.try_run(check));
    let problems: Vec<&str> = said.lines().filter(|line| line.starts_with("/etc/sbc")).collect();
    assert!(
        matches!(problems[..], [file, ip] if file.contains("denied") && ip.ends_with("IP is not set")),
        "{said}"
    );

    machine.run("chmod 644 /etc/sbc/agent");
    let said = machine.run(&format!("IP=127.0.0.1 {check} 2>&1"));
    assert!(said.contains("IP is set in this shell"), "{said}");
    machine.run("echo IP=127.0.0.1 >>/etc/default/sbc");
    machine.run(&format!("IP=wrong {check} && systemctl start sbc"));
    assert!(machine.run("sbcctl status").contains("n-12"));
    machine.run("systemctl stop sbc");
}

fn a_late_address_is_awaited(machine: &Machine, net: &Net) {
    let address =
        |verb| ip(&format!("-n {} addr {verb} 10.70.0.100/24 dev to-phones", net.ns("sbc")));
    machine.write("etc/systemd/system/sbc.service.d/test.conf", "[Service]\nRestartSec=100ms\n");
    machine.run("systemctl daemon-reload");
    // systemd's default limit is five starts, and that of earlier units was ten.
    for (written, starts) in [("${device:to-phones}", 12), ("10.70.0.100", 2)] {
        machine.write("etc/sbc/sbc.toml", &CONFIG.replace("10.70.0.100", written));
        assert!(!machine.try_run("systemctl restart sbc").status.success(), "{written}");
        wait_for("further starts", LONG, || {
            (machine.show("NRestarts").parse::<u32>().expect("a number") >= starts).then_some(())
        });
        address("add");
        machine.restarted("0");
        if written.starts_with('$') {
            address("del");
        }
    }
}
