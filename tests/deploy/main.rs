//! Tests what is shipped: the chart, the image, the package and the systemd unit.
//!
//! `make test` and `make test-all` install their tools.

mod appliance;
mod compose;
mod docker;
mod image;
mod release;
mod scrape;
mod systemd;
mod watch;

use std::path::PathBuf;
use std::process::Command;

use sbc_kit::command::run;
use sbc_tests::{binary, root, skip};

/// The folder where `make deps` installs tools that are not Debian packages.
fn tools() -> PathBuf {
    let set = std::env::var_os("SBC_TEST_TOOLS").map(PathBuf::from);
    set.unwrap_or_else(|| root().join("target/deploy-tools"))
}

fn have(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok_and(|out| out.status.success())
}

/// A program that `tests/scripts/deps.sh` installs. `None` if the test is skipped for lack of it.
fn installed(test: &str, program: &str) -> Option<PathBuf> {
    let path = root().join("target").join(program);
    if !path.exists() {
        skip(test, &format!("no target/{program} here: make test-all installs it"));
        return None;
    }
    Some(path)
}

/// The number of checks that a script says it has made.
fn checks(output: &str) -> usize {
    output.lines().last().and_then(|line| line.split(' ').next()?.parse().ok()).unwrap_or(0)
}

/// The command that checks the chart. `None` if the test is skipped for lack of its tools.
fn chart_script(test: &str) -> Option<Command> {
    let helm = installed(test, "helm3/bin/helm")?;
    if !tools().join("venv/bin/kubernetes-validate").exists() {
        skip(test, "no kubernetes-validate here: make deps installs it from PyPI");
        return None;
    }
    let mut python = Command::new(tools().join("venv/bin/python"));
    python.arg("-B").args([root().join("tests/deploy/chart.py"), root(), helm, binary("sbc-node")]);
    Some(python)
}

#[test]
fn the_chart_keeps_its_promises_in_every_mode() {
    let Some(mut script) = chart_script("chart") else { return };
    let out = run(&mut script);
    assert!(checks(&out) > 10, "{out}");
}

#[test]
fn checkov_has_no_finding_in_the_chart() {
    let Some(mut script) = chart_script("checkov") else { return };
    let Some(checkov) = installed("checkov", "checkov/bin/checkov") else { return };
    let out = run(script.arg(checkov));
    assert!(checks(&out) > 4, "{out}");
}

#[test]
fn kubernetes_installs_scales_and_upgrades_the_chart() {
    let Some(helm) = installed("kubernetes", "helm3/bin/helm") else { return };
    let Some(server) = installed("kubernetes", "kubernetes/bin/kube-apiserver") else { return };
    let apart = || {
        let mut unshare = Command::new("unshare");
        unshare.args(["-rnm", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"]);
        unshare
    };
    if !apart().arg("true").status().is_ok_and(|status| status.success()) {
        return skip("kubernetes", "no network namespaces here");
    }
    let out = run(apart()
        .args(["/usr/bin/python3", "-B"])
        .args([root().join("tests/deploy/apiserver.py"), root(), helm])
        .args([server.parent(), binary("sbc-node").parent()].map(|dir| dir.expect("folder"))));
    assert!(checks(&out) > 200, "{out}");
}

#[test]
fn the_package_holds_what_it_should() {
    if !have("dpkg-deb") || !have("dpkg-shlibdeps") {
        return skip("package", "no dpkg-dev here");
    }
    let dir = tempfile::tempdir().expect("tempdir");
    let bin = image::binaries();
    let build = || {
        let script = root().join("deploy/debian/build.sh");
        let out = dir.path().join("out");
        // Compressing debug binaries would take minutes.
        let mut build = Command::new(script);
        build.arg(&bin).arg(out).env("SBC_DEB_COMPRESSION", "none");
        PathBuf::from(run(&mut build).trim())
    };
    let package = build();
    let first = std::fs::read(&package).expect("package");
    assert!(std::fs::read(build()).expect("package") == first, "built twice it is the same");
    let tree = dir.path().join("tree");
    run(Command::new("dpkg-deb").arg("-x").arg(&package).arg(&tree));
    let fields = run(Command::new("dpkg-deb").args(["-f"]).arg(&package));
    assert!(fields.contains("Package: sbc\n") && fields.contains("libc6 (>="), "{fields}");
    for file in [
        "usr/bin/sbc-node",
        "usr/bin/sbcctl",
        "lib/systemd/system/sbc.service",
        "usr/lib/sysusers.d/sbc.conf",
        "usr/share/doc/sbc/60-sbc.conf",
        "usr/share/doc/sbc/docs/operation/runbook.md",
        "usr/share/doc/sbc/docs/runbook.md",
        "usr/share/doc/sbc/docs/trunks.md",
        "usr/share/doc/sbc/copyright",
        "usr/share/bash-completion/completions/sbcctl",
        "usr/share/sbc/alerts.yaml",
        "usr/share/snmp/mibs/SBC-MIB.txt",
        "etc/logrotate.d/sbc",
    ] {
        assert!(tree.join(file).is_file(), "{file} is missing");
    }
    // dpkg stops an upgrade with a question if both the package and the operator have changed a conffile.
    let sums =
        run(Command::new("sh").args(["-c", "find etc -type f | xargs md5sum"]).current_dir(&tree));
    assert_eq!(
        sums, "8c2cefb262a07e14f472cb2e055bd263  etc/logrotate.d/sbc\n",
        "conffiles never change"
    );
    let config = tree.join("usr/share/sbc/sbc.toml");
    run(Command::new(tree.join("usr/bin/sbc-node")).arg("check").arg(&config));
    for script in ["postinst", "prerm", "postrm"] {
        run(Command::new("sh").arg("-n").arg(root().join("deploy/debian").join(script)));
    }
    rotates(dir.path(), &tree.join("etc/logrotate.d/sbc"));
}

/// logrotate rotates a log that is open, and its writer continues in the same file.
fn rotates(dir: &std::path::Path, rules: &std::path::Path) {
    if !have("logrotate") || !nix::unistd::geteuid().is_root() {
        return skip("log rotation", "no logrotate here, or not root");
    }
    use std::io::Write as _;
    let log = dir.join("sbc.log");
    let open = std::fs::OpenOptions::new().create(true).append(true).open(&log);
    let mut open = open.expect("log");
    writeln!(open, "before").expect("write");
    let text = std::fs::read_to_string(rules).expect("rules");
    let here = text.replace("/var/log/sbc/*.log", &log.to_string_lossy());
    // Only the package creates the user.
    let here = here.replace("su sbc sbc", "su root root");
    assert!(here.contains(&*log.to_string_lossy()) && here.contains("su root root"), "{text}");
    let file = dir.join("rules");
    std::fs::write(&file, here).expect("write");
    run(Command::new("logrotate").arg("-f").args(["-s", "/dev/null"]).arg(&file));
    writeln!(open, "after").expect("write");
    let read = |path: &std::path::Path| std::fs::read_to_string(path).expect("log");
    assert_eq!(read(&log), "after\n");
    assert_eq!(read(&dir.join("sbc.log.1")), "before\n");
}

#[test]
fn the_unit_is_right_and_confined() {
    if !have("systemd-analyze") {
        return skip("unit", "no systemd-analyze here");
    }
    // The unit has the binaries' paths of the package; replace them by those of this build.
    let dir = tempfile::tempdir().expect("tempdir");
    let text = std::fs::read_to_string(root().join("deploy/systemd/sbc.service")).expect("unit");
    let bin = binary("sbc-node").parent().expect("folder").to_string_lossy().into_owned();
    let unit = dir.path().join("sbc.service");
    std::fs::write(&unit, text.replace("/usr/bin/sbc", &format!("{bin}/sbc"))).expect("write");
    let verified = Command::new("systemd-analyze").arg("verify").arg(&unit).output();
    let verified = verified.expect("systemd-analyze");
    let complaints = String::from_utf8_lossy(&verified.stderr);
    let ours: Vec<_> = complaints.lines().filter(|l| l.contains("sbc.service")).collect();
    assert!(ours.is_empty(), "{ours:?}");
    let scored = Command::new("systemd-analyze")
        .args(["security", "--offline=true", "--threshold=25", "--no-pager"])
        .arg(&unit)
        .output()
        .expect("systemd-analyze");
    let table = String::from_utf8_lossy(&scored.stdout);
    assert!(scored.status.success(), "exposed more than 2.5:\n{table}");
    println!("{}", table.lines().last().unwrap_or_default());
    for promise in ["Type=notify", "WatchdogSec=", "NoNewPrivileges=yes", "StateDirectory=sbc"] {
        assert!(text.contains(promise), "{promise} is gone");
    }
}

/// The three nodes of the compose file share one configuration, which `sbc-node check` accepts
/// with a node's environment.
#[test]
fn the_compose_file_and_its_configuration_fit() {
    let dir = tempfile::tempdir().expect("tempdir");
    let from = root().join("deploy/compose");
    for file in ["sbc.toml", "key.sh"] {
        std::fs::copy(from.join(file), dir.path().join(file)).expect("copy");
    }
    run(&mut Command::new(dir.path().join("key.sh")));
    let key = std::fs::read(dir.path().join("join.key")).expect("key");
    assert_eq!(key.len(), 64, "32 bytes in hex");
    run(&mut Command::new(dir.path().join("key.sh")));
    assert_eq!(std::fs::read(dir.path().join("join.key")).expect("key"), key, "made once");
    run(Command::new(binary("sbc-node"))
        .arg("check")
        .arg(dir.path().join("sbc.toml"))
        .env("NODE_IP", "172.30.7.10"));
    let compose = std::fs::read_to_string(from.join("compose.yaml")).expect("compose");
    let config = std::fs::read_to_string(from.join("sbc.toml")).expect("configuration");
    for address in ["172.30.7.10", "172.30.7.11", "172.30.7.12"] {
        assert!(compose.contains(&format!("NODE_IP: {address}")), "{address}");
        assert!(config.contains(&format!("\"{address}\"")), "{address} is no seed");
    }
}
