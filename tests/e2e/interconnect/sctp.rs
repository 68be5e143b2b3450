//! SIP over SCTP against Kamailio, with two addresses at each end. Many kernels lack SCTP, so the test runs
//! itself in User-Mode Linux.
//!
//! ```text
//! caller ─ UDP ─ Kamailio ═ SCTP ═ SBC ─ UDP ─ callee
//! ```

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use sbc_kit::command::{in_namespace, outcome};
use sbc_kit::message::headers;
use sbc_kit::node::{sbc_node, write_config};
use sbc_tests::net::ip;
use sbc_tests::proc::Proc;
use sbc_tests::three::{LONG, Plan, Three};

use super::kill_holder;
use super::peer::{Peer, audio, call};

const KERNEL: &str = "/usr/bin/linux.uml";
/// Set inside that kernel.
const INSIDE: &str = "SBC_IN_UML";
const NAME: &str = "interconnect::sctp::calls_pass_a_broken_path_and_a_kill";

const PROXY: &str = r#"
log_stderror=yes
children=1
sctp_children=1
enable_sctp=1
disable_tcp=yes
listen=udp:127.0.0.1:5080
listen=sctp:(10.1.0.10, 10.1.0.20):5060
loadmodule "sctp.so"
loadmodule "pv.so"
loadmodule "xlog.so"
loadmodule "textops.so"
request_route {
    xlog("L_ERR", "$rm by $pr\n");
    if ($pr == "udp") {
        $du = "sip:10.1.0.100:5060;transport=sctp";
        $fs = "sctp:10.1.0.10:5060";
        subst("/^Contact: .*/Contact: <sip:10.1.0.10:5060;transport=sctp>\r/");
    } else {
        $du = "sip:127.0.0.1:5070";
        $fs = "udp:127.0.0.1:5080";
    }
    forward();
}
"#;

fn with_sctp(_: &Path, config: String) -> String {
    let host =
        config.split("10.3.0.").nth(1).and_then(|rest| rest.get(..2)).expect("the node's host");
    let listeners = format!("\"sctp://10.1.0.100:5060\"]\nsctp-addresses = \"10.1.0.{host}\"");
    let trunk = "peers = \"sctp://10.1.0.10\"\nsources = [\"10.1.0.10\", \"10.1.0.20\"]";
    // A system call is slow in this kernel, so the node opens few ports.
    let config = config.replace("-29999", "-20099").replace("-39999", "-30099");
    let config = config.replace("[node]", "[node]\nshards = 2");
    config.replace("\"tcp://10.1.0.100:5060\"]", &listeners).replace("peers = \"10.1.0.10\"", trunk)
}

/// Boots the kernel on this machine's files, and runs the test as its first process.
fn run_in_uml() {
    let dir = tempfile::tempdir().expect("a folder");
    let init = dir.path().join("init");
    let script = format!(
        "#!/bin/sh\nexport PATH=/usr/sbin:/usr/bin:/sbin:/bin TMPDIR=/run {INSIDE}=1 CI=true\n\
         mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t tmpfs run /run\n\
         mkdir /run/lib; ln -s /usr/lib/uml/modules /run/lib/modules; ip link set lo up\n\
         modprobe -d /run -a hmac sctp veth bridge nf_tables\n\
         '{}' --exact {NAME} --nocapture\necho o >/proc/sysrq-trigger; sleep 9\n",
        std::env::current_exe().expect("this program").display()
    );
    std::fs::write(&init, script).expect("a file");
    std::fs::set_permissions(&init, std::fs::Permissions::from_mode(0o755)).expect("a mode");
    let options =
        "mem=2G root=/dev/root rootfstype=hostfs rootflags=/ rw con=null con0=null,fd:1 quiet";
    let mut command = Command::new(KERNEL);
    command.args(options.split(' ')).arg(format!("init={}", init.display()));
    command.arg(format!("uml_dir={}", dir.path().display())).stdin(Stdio::null());
    let mut kernel = Proc::spawn(&mut command, dir.path(), "uml");
    kernel.wait(LONG * 8);
    assert!(kernel.output().contains("test result: ok. 1 passed"), "{}", kernel.output());
}

#[test]
fn calls_pass_a_broken_path_and_a_kill() {
    if std::env::var_os(INSIDE).is_none() {
        if super::can_run(KERNEL) {
            run_in_uml();
        }
        return;
    }
    let mut three = Three::with(Plan { edit: with_sctp, media_timeout_s: 600, ..Plan::default() });
    let (dir, outside) = (three.dir.path().to_owned(), three.net.ns("out"));
    three.net.address("out", "to-swo", "10.1.0.20/24");
    std::fs::write(dir.join("sctp.cfg"), PROXY).expect("a file");
    let mut command = in_namespace(&outside, "kamailio");
    command.args(["-DD", "-E", "-f"]).arg(dir.join("sctp.cfg")).arg("-Y").arg(&dir);
    let proxy = Proc::spawn(&mut command, &dir, "kamailio");
    sbc_tests::net::wait_listening(&outside, 5080);
    let mut caller = Peer::new(&outside, "127.0.0.1:5070", "127.0.0.1:5080");
    let mut callee = Peer::inside(&three);
    let (offer, answer) = (audio("10.1.0.10"), audio("10.2.0.10"));
    let [_, ok] = call((&mut caller, &offer), "100", (&mut callee, &answer));
    assert!(headers(&ok, "Contact").all(|it| it.contains("transport=sctp")), "{ok}");
    // The SBC opens an association of its own if the proxy's has another port.
    callee.hang_up(&mut caller);
    assert!(proxy.output().contains("BYE by sctp"), "{}", proxy.output());

    // All packets to the first address of either end are lost.
    let node = three.ns(three.holder());
    let paths = [(&node, "10.1.0.10"), (&outside, "10.1.0.100")];
    for (ns, address) in paths {
        ip(&format!("-n {ns} neigh replace {address} lladdr 02:00:00:00:00:99 dev to-swo"));
    }
    call((&mut caller, &offer), "100", (&mut callee, &answer));
    for (ns, address) in paths {
        ip(&format!("-n {ns} neigh del {address} dev to-swo"));
    }

    kill_holder(&mut three, 1);
    callee.hang_up(&mut caller);
}

#[test]
fn check_says_whether_the_kernel_has_sctp() {
    let dir = tempfile::tempdir().expect("a folder");
    let interface =
        "[[interface]]\nname = \"a\"\nlisten = [\"sctp://127.0.0.1\", \"tcp://127.0.0.1\"]\n";
    let file = write_config(dir.path(), interface);
    let (code, _, said) = outcome(sbc_node(&["check"]).arg(file));
    assert_eq!(code, 0, "{said}");
    assert_eq!(
        said.contains("this kernel has no SCTP"),
        !Path::new("/proc/net/sctp").exists(),
        "{said}"
    );
}
