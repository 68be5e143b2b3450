//! Tests the parts of the appliance that need no disk. `make test-appliance` boots one.

use std::fs;
use std::path::Path;
use std::process::Command;

use sbc_kit::command::{outcome, run};
use sbc_tests::root;

/// The appliance's own files, in the least of a Debian system.
fn root_file_system() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("tempdir");
    run(Command::new("cp").arg("-r").arg(root().join("deploy/appliance/files/.")).arg(dir.path()));
    for folder in ["root", "home", "var/lib/sbc", "etc/sbc"] {
        fs::create_dir_all(dir.path().join(folder)).expect("a folder");
    }
    fs::write(dir.path().join("etc/shadow"), "root:*:1::::::\nsbc:!*:1::::::\n").expect("write");
    fs::write(dir.path().join("etc/machine-id"), "").expect("write");
    dir
}

/// The exit code and the findings of the check that ends each build.
fn audit(tree: &Path) -> (i32, String) {
    let (code, _, findings) =
        outcome(Command::new(root().join("deploy/appliance/audit.sh")).arg(tree));
    (code, findings)
}

#[test]
fn the_appliances_own_files_contain_no_secret() {
    assert_eq!(audit(root_file_system().path()), (0, String::new()));
}

#[test]
fn the_build_of_the_appliance_refuses_a_password_a_key_or_an_identity() {
    for (file, content, finding) in [
        ("etc/shadow", "root:$y$j9T$salt$hash:1::::::\n", "root has a password"),
        ("etc/shadow", "root:!$y$j9T$salt$hash:1::::::\n", "root has a password"),
        ("etc/shadow", "root::1::::::\n", "needs none"),
        ("etc/machine-id", "0123456789abcdef0123456789abcdef\n", "etc/machine-id"),
        ("var/lib/dbus/machine-id", "0123456789abcdef0123456789abcdef\n", "dbus/machine-id"),
        ("etc/ssh/ssh_host_ed25519_key", "", "ssh_host_ed25519_key"),
        ("root/.ssh/authorized_keys", "ssh-ed25519 AAAA\n", "authorized_keys"),
        ("var/lib/systemd/random-seed", "seed", "random-seed"),
        ("var/lib/cloud/data/instance-id", "sbc1", "instance-id"),
        ("etc/apt/auth.conf.d/mirror.conf", "login a password b", "mirror.conf"),
        ("etc/.resolv.conf.systemd-resolved.bak", "nameserver 192.0.2.53\n", ".resolv.conf"),
        ("etc/sbc/join.key", "key", "join.key"),
        ("var/lib/sbc/cluster/node", "1", "var/lib/sbc/cluster"),
        (
            "etc/ssl/private/a.pem",
            "-----BEGIN EC PRIVATE KEY-----\n",
            "a.pem contains a private key",
        ),
    ] {
        let tree = root_file_system();
        let path = tree.path().join(file);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        fs::write(path, content).expect("write");
        let (code, findings) = audit(tree.path());
        assert!(code == 1 && findings.contains(finding), "{file}: {code}, {findings}");
    }
}
