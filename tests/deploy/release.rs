//! Tests the signatures of a release with a small package. `make test-appliance` uses a whole release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use sbc_kit::command::{run, text, try_run};
use sbc_tests::signing::SigningKey;
use sbc_tests::{root, skip};

use super::have;

const PACKAGE: &str = "apt/pool/main/s/sbc/sbc_1.0_amd64.deb";
const CONTENT: &str = "the original content";

/// A signed folder, and an empty machine whose apt has that folder as its only source.
struct Release {
    dir: tempfile::TempDir,
}

impl Release {
    /// `None` if the test is skipped.
    fn signed(test: &str) -> Option<Release> {
        if let Some(tool) = ["gpg", "gpgv", "reprepro", "apt-get"].iter().find(|tool| !have(tool)) {
            skip(test, &format!("no {tool} here"));
            return None;
        }
        let release = Release { dir: tempfile::tempdir().expect("tempdir") };
        let control = "Package: sbc\nVersion: 1.0\nArchitecture: amd64\nSection: comm\n\
                       Priority: optional\nMaintainer: A <a@sbc.example>\nDescription: a test\n";
        release.write("tree/DEBIAN/control", control);
        release.write("tree/content", CONTENT);
        release.shell("chmod -R go=rX tree && dpkg-deb --root-owner-group -Znone -b tree sbc.deb");
        release.write("release/disk.qcow2", "a disk");
        release.sign(&SigningKey::generate(), "release");
        Some(release)
    }

    fn sign(&self, key: &SigningKey, folder: &str) {
        let script = |name: &str| {
            let mut command = key.command(root().join("deploy/release").join(name));
            command.current_dir(&self.dir).arg(SigningKey::NAME);
            command
        };
        run(script("repository.sh").args(["sbc.deb", &format!("{folder}/apt")]));
        run(script("sign.sh").arg(folder));
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    fn write(&self, file: &str, text: &str) {
        fs::create_dir_all(self.path(file).parent().expect("a folder")).expect("a folder");
        fs::write(self.path(file), text).expect("write");
    }

    fn shell(&self, line: &str) {
        run(Command::new("sh").args(["-ec", line]).current_dir(&self.dir));
    }

    /// Installs from the repository in `folder`, and trusts the key of `release`. An error has apt's output.
    fn install(&self, folder: &str) -> Result<String, String> {
        self.shell(
            "rm -rf machine; mkdir machine; cd machine
             mkdir -p etc/apt/apt.conf.d etc/apt/preferences.d var/lib/dpkg var/log/apt \
                 var/lib/apt/lists/partial var/cache/apt/archives/partial",
        );
        let [machine, key, source] =
            ["machine", "release/sbc.asc", folder].map(|it| self.path(it).display().to_string());
        let line = format!("deb [signed-by={key}] file:{source}/apt stable main\n");
        self.write("machine/etc/apt/sources.list", &line);
        let settings = format!(
            r#"Dir "{machine}"; Dir::State::status "{machine}/var/lib/dpkg/status";
            APT::Architecture "amd64"; APT::Sandbox::User "root";
            DPkg::Options {{ "--root={machine}"; "--log=/dev/null"; "--force-not-root,architecture"; }};"#
        );
        self.write("apt.conf", &settings);
        self.write("machine/var/lib/dpkg/status", "");
        let mut apt = Command::new("sh");
        apt.args(["-c", "apt-get update && apt-get install -y sbc"]);
        let output = try_run(apt.env("APT_CONFIG", self.path("apt.conf")).env("LC_ALL", "C"));
        fs::read_to_string(self.path("machine/content")).map_err(|_| text(&output))
    }

    /// Checks the signature and the checksums with the key of `release`. An error has the output.
    fn verify(&self, folder: &str) -> Result<(), String> {
        let lines = format!(
            "gpg --homedir . --dearmor <release/sbc.asc >key.gpg; cd {folder}
             gpgv --homedir .. --keyring ../key.gpg SHA256SUMS.asc SHA256SUMS
             sha256sum --check SHA256SUMS"
        );
        let mut shell = Command::new("sh");
        let output = try_run(shell.args(["-ec", &lines]).current_dir(&self.dir).env("LC_ALL", "C"));
        if output.status.success() { Ok(()) } else { Err(text(&output)) }
    }
}

/// Changes some bytes of a file, but not its size.
fn modify(file: &Path, from: &str, to: &str) {
    let mut bytes = fs::read(file).expect("read");
    let at = bytes.windows(from.len()).position(|it| it == from.as_bytes()).expect("the text");
    bytes[at..at + from.len()].copy_from_slice(to.as_bytes());
    fs::write(file, bytes).expect("write");
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, String>, reason: &str) {
    let said = result.expect_err(reason);
    assert!(said.contains(reason), "{said}");
}

#[test]
fn apt_installs_from_a_release_and_refuses_what_its_key_has_not_signed() {
    let Some(release) = Release::signed("apt repository") else { return };
    assert_eq!(release.install("release").as_deref(), Ok(CONTENT));

    release.shell("cp -r release package; cp -r release index");
    modify(&release.path("package").join(PACKAGE), "original", "modified");
    assert_refused(release.install("package"), "Hash Sum mismatch");

    modify(&release.path("index/apt/dists/stable/InRelease"), "Label: sbc", "Label: abc");
    assert_refused(release.install("index"), "is not signed");

    release.sign(&SigningKey::generate(), "stranger");
    assert_refused(release.install("stranger"), "is not signed");
}

#[test]
fn the_signed_checksums_cover_every_file_of_a_release() {
    let Some(release) = Release::signed("signed checksums") else { return };
    assert_eq!(release.verify("release"), Ok(()));
    let sums = fs::read_to_string(release.path("release/SHA256SUMS")).expect("checksums");
    let mut find = Command::new("find");
    let files = run(find.arg(release.path("release")).args(["-type", "f", "-printf", "%P\n"]));
    let mut unlisted: Vec<_> =
        files.lines().filter(|file| !sums.contains(&format!("  {file}\n"))).collect();
    unlisted.sort_unstable();
    assert_eq!(unlisted, ["SHA256SUMS", "SHA256SUMS.asc"]);

    modify(&release.path("release/disk.qcow2"), "disk", "risk");
    assert_refused(release.verify("release"), "disk.qcow2: FAILED");
    release.shell("cd release; sha256sum disk.qcow2 >SHA256SUMS");
    assert_refused(release.verify("release"), "BAD signature");
}
