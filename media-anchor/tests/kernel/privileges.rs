//! Tests of the minimal privileges for the kernel relays: the network namespace of a pod, an
//! ordinary user with one capability, and a user namespace that any user can create.
//!
//! Each test runs this program again with fewer privileges. The new process executes `child`.

use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use media_anchor::config::Config;
use media_anchor::kernel::{KernelConfig, KernelMode, open};
use media_anchor::offload::{Flow, FlowChange, FlowOutcome};
use media_anchor::{MediaAnchor, Side};
use sbc_skip::skip;

use crate::anchored::interface;
use crate::call::{Call, addr, apply, flow, has_legacy_iptables, waits};
use crate::netns::{Net, available};

const CHILD: &str = "SBC_KERNEL_CHILD";
const SESSION: u64 = 31;

/// The flows of `Call::v4(net, SESSION)`, for processes that cannot have its sockets.
fn flows() -> [Flow; 2] {
    let ends = ["10.1.0.2:5031", "10.1.0.1:40031", "10.2.0.1:41031", "10.2.0.2:6031"];
    let [a, sa, sb, b] = ends.map(addr);
    [flow(SESSION, Side::A, (a, sa), (sb, b)), flow(SESSION, Side::B, (b, sb), (sa, a))]
}

/// Not a test itself: relays one call until its standard input ends.
#[test]
fn child() {
    if std::env::var_os(CHILD).is_none() {
        return;
    }
    let opened = open(&KernelConfig { backend: KernelMode::Auto, ..KernelConfig::default() });
    let status = opened.report.status();
    println!("WAY {} {}", status.backend, status.reason);
    let mut offload = opened.offload.expect("a kernel way");
    let outcomes = apply(offload.as_mut(), &flows().map(FlowChange::Install));
    assert_eq!(outcomes, flows().map(|f| FlowOutcome::Installed(f.id)));
    println!("READY");
    std::io::stdin().read_to_end(&mut Vec::new()).expect("input");
}

/// Not a test itself: prints the kernel relay that this process can use.
#[test]
fn ask() {
    if std::env::var_os(CHILD).is_some() {
        let status = open(&KernelConfig::default()).report.status();
        println!("WAY {} {}", status.backend, status.reason);
    }
}

/// Not a test itself: prints the kernel relay, and the path of the relay threads.
#[test]
fn ask_for_bypass() {
    if std::env::var_os(CHILD).is_some() {
        let opened = open(&KernelConfig::default());
        let config = Config::new(vec![interface(0, "10.1.0.1")]);
        let anchor = MediaAnchor::start(config, opened.offload).expect("starts");
        let (kernel, path) = (opened.report.status(), anchor.userspace_path());
        println!("WAY {} {} {}; {}", kernel.backend, path.backend, path.reason, kernel.reason);
    }
}

/// Whether this process can make namespaces and become another user. If not, records the test as
/// skipped.
fn can_drop_privileges(test: &str) -> bool {
    if !nix::unistd::geteuid().is_root() {
        skip(test, "only root can become another user");
        return false;
    }
    available(test)
}

/// A copy of this program that all users can execute, and the command line that runs it as an
/// ordinary user.
fn as_nobody(dir: &tempfile::TempDir) -> (String, Vec<String>) {
    let open = |path: &std::path::Path| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).expect("mode");
    };
    open(dir.path());
    let copy = dir.path().join("kernel");
    // The child of another test would inherit our descriptor, and the copy could not run meanwhile.
    let program = std::env::current_exe().expect("this program");
    assert!(Command::new("cp").arg(program).arg(&copy).status().expect("cp runs").success());
    open(&copy);
    let words = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    (copy.to_string_lossy().into_owned(), words.map(str::to_owned).into())
}

/// With CAP_NET_ADMIN from a pod's `securityContext` or a unit's `AmbientCapabilities`, and without
/// root, nftables relays. The reason names the missing CAP_BPF.
#[test]
fn an_ordinary_user_with_cap_net_admin_relays_by_nftables() {
    if !can_drop_privileges("an_ordinary_user_with_cap_net_admin") {
        return;
    }
    let net = Net::new();
    let call = Call::v4(&net, SESSION);
    assert_eq!(call.flows(), flows());
    let dir = tempfile::tempdir().expect("directory");
    let (program, mut words) = as_nobody(&dir);
    let caps = ["--bounding-set", "--inh-caps", "--ambient-caps"];
    words.extend(caps.iter().flat_map(|c| [(*c).to_owned(), "-all,+net_admin".to_owned()]));
    relays_by_nftables(&net, &call, &program, words);
}

/// The verifier may refuse the eBPF relay without CAP_PERFMON. Only root may list the tables of
/// iptables-legacy, so an ordinary user finds them only if they are modules.
#[test]
fn an_ordinary_user_has_ebpf_with_cap_perfmon_and_never_bypasses_unknown_rules() {
    if !can_drop_privileges("an_ordinary_user_has_ebpf") {
        return;
    }
    let net = Net::new();
    let dir = tempfile::tempdir().expect("directory");
    let (program, words) = as_nobody(&dir);
    let ask = |more: &str| {
        let mut words = words.clone();
        let caps = ["--bounding-set", "--inh-caps", "--ambient-caps"];
        words.extend(caps.map(|option| format!("{option}=-all,+net_admin,+net_raw,+bpf{more}")));
        let child = format!("{CHILD}=1");
        let test =
            ["env", &child, &program, "--exact", "privileges::ask_for_bypass", "--nocapture"];
        let args: Vec<&str> = words[1..].iter().map(String::as_str).chain(test).collect();
        net.sbc.cmd(&words[0], &args)
    };
    let said = ask("");
    let is_refused = said.contains("WAY nftables stack") && said.contains("without CAP_PERFMON");
    assert!(is_refused || said.contains("WAY ebpf"), "{said}");
    let said = ask(",+perfmon");
    let is_unknown = said.contains("WAY ebpf stack the rules of ip");
    assert!(is_unknown || said.contains("WAY ebpf bypass"), "{said}");
    if has_legacy_iptables("an_ordinary_user_has_ebpf") {
        net.sbc.cmd("iptables-legacy", &["-w", "-A", "INPUT", "-m", "limit", "-j", "ACCEPT"]);
        let said = ask(",+perfmon");
        let is_module = std::path::Path::new("/sys/module/ip_tables/holders").exists();
        let reason = if is_module {
            "the chain \"INPUT\""
        } else {
            "the rules of iptables-legacy cannot be"
        };
        assert!(said.contains(&format!("WAY ebpf stack {reason}")), "{said}");
    }
}

/// File capabilities, as set by `setcap` or a package, for a user who inherits none.
#[test]
fn an_ordinary_user_relays_with_file_capabilities() {
    let test = "an_ordinary_user_relays_with_file_capabilities";
    if !can_drop_privileges(test) {
        return;
    }
    let dir = tempfile::tempdir().expect("directory");
    let (program, words) = as_nobody(&dir);
    let set = Command::new("setcap").args(["cap_net_admin+ep", &program]).output();
    match set {
        Ok(out) if out.status.success() => {}
        Ok(out) => return skip(test, &String::from_utf8_lossy(&out.stderr)),
        Err(error) => return skip(test, &format!("setcap: {error}")),
    }
    let net = Net::new();
    let call = Call::v4(&net, SESSION);
    relays_by_nftables(&net, &call, &program, words);
}

/// Runs `child` with this command line in the SBC's namespace, and sends a call through it.
fn relays_by_nftables(net: &Net, call: &Call, program: &str, words: Vec<String>) {
    let mut child = Command::new("nsenter")
        .arg(format!("--net={}", net.sbc.path()))
        .args(words)
        .args([program, "--exact", "privileges::child", "--nocapture"])
        .env(CHILD, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("util-linux is installed");
    let mut said = String::new();
    for line in BufReader::new(child.stdout.take().expect("piped")).lines() {
        said.push_str(&line.expect("text"));
        said.push('\n');
        if said.contains("READY") {
            break;
        }
    }
    assert!(said.contains("READY"), "the child ended:\n{said}");
    assert!(said.contains("WAY nftables ebpf does not work here: not permitted"), "{said}");
    assert_eq!(call.a_to_b(b"as nobody").0, b"as nobody");
    assert_eq!(call.b_to_a(b"and back").0, b"and back");
    assert!(!waits(&call.sa) && !waits(&call.sb), "userspace saw none of it");
    drop(child.stdin.take());
    child.wait().expect("the child ends");
    assert!(!net.sbc.cmd("nft", &["list", "tables"]).contains("sbc_media"), "nothing stays");
}

/// A process without capabilities can use nftables in its own user namespace, unless the kernel
/// permits only the host's root to write into packets. Then the reason says so, and userspace
/// relays.
#[test]
fn an_unprivileged_user_namespace_relays_by_nftables_or_says_why_not() {
    if !can_drop_privileges("an_unprivileged_user_namespace") {
        return;
    }
    let dir = tempfile::tempdir().expect("directory");
    let (program, words) = as_nobody(&dir);
    let run = |args: &[&str]| {
        Command::new(&words[0])
            .args(&words[1..])
            .args(["unshare", "-Urn"])
            .args(args)
            .env("TMPDIR", dir.path())
            .output()
            .expect("util-linux is installed")
    };
    let can = run(&["true"]);
    if !can.status.success() {
        return skip("an_unprivileged_user_namespace", &String::from_utf8_lossy(&can.stderr));
    }
    let out =
        run(&["env", &format!("{CHILD}=1"), &program, "--exact", "privileges::ask", "--nocapture"]);
    let said = String::from_utf8_lossy(&out.stdout);
    if said.contains("WAY off") {
        assert!(said.contains("nftables: not permitted"), "{said}");
        return;
    }
    let test = "rewrite::nft::both_directions_are_rewritten";
    let out = run(&[&program, "--exact", test, "--nocapture"]);
    let said = String::from_utf8_lossy(&out.stdout);
    let errors = String::from_utf8_lossy(&out.stderr);
    assert!(said.contains("1 passed") && !errors.contains("skipped"), "{said}\n{errors}");
}
