//! Private namespaces for a test, in which it may mount file systems and use any port.

use std::process::{Command, Stdio};

const INSIDE: &str = "SBC_TEST_OWN_NAMESPACES";

/// True inside private namespaces (mounts, network with `lo` up). Outside, it runs the test called
/// `test` again inside such namespaces, and returns false.
pub(crate) fn inside(test: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--net"]);
    if !nix::unistd::geteuid().is_root() {
        unshare.arg("--map-root-user");
    }
    let program = std::env::current_exe().expect("this program");
    let out = unshare
        .args(["sh", "-c", "PATH=$PATH:/sbin:/usr/sbin; ip link set lo up && exec \"$@\"", "sh"])
        .arg(program)
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, "1")
        .stderr(Stdio::inherit())
        .output()
        .expect("unshare");
    // The harness also succeeds if no test has that name.
    let said = String::from_utf8_lossy(&out.stdout);
    assert!(out.status.success() && said.contains("ok. 1 passed"), "{}:\n{said}", out.status);
    false
}
