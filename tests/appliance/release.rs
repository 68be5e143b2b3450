//! Makes a release of this build, and checks the files of a release that no guest uses.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use sbc_kit::command::run;
use sbc_tests::machine::output;
use sbc_tests::root;
use sbc_tests::signing::SigningKey;
use sbc_tests::stripped::stripped_binaries;
use serde_json::Value;

use crate::lab::Lab;
use crate::passed;

/// Returns the folder, which stays for later runs with `RELEASE`.
pub(crate) fn build() -> PathBuf {
    let key = SigningKey::generate();
    let mut build = key.command(root().join("deploy/release/build.sh"));
    build.arg(SigningKey::NAME).arg(stripped_binaries()).arg(root().join("target/test-appliance"));
    build.env("SBC_COMPRESSION", "fast").env("SBC_DEB_COMPRESSION", "none");
    let folder = output(build.stderr(Stdio::inherit()));
    passed(&format!("the release is in {folder}"));
    folder.into()
}

pub(crate) fn check(lab: &Lab) {
    let version = env!("CARGO_PKG_VERSION");
    let package = lab.release.join(format!("apt/pool/main/s/sbc/sbc_{version}_amd64.deb"));
    run(Command::new("dpkg-deb").arg("--extract").arg(package).arg(lab.path("package")));
    let built = output(Command::new(lab.path("package/usr/bin/sbc-node")).arg("--version"));
    let commit = built.trim_end_matches(')').rsplit(' ').next().expect("a commit");

    for (artefact, components) in [
        ("package", ["tokio", "sbcctl", "/usr/bin/sbc-node"]),
        ("image", ["tokio", "sbcctl", "/usr/bin/sbc-node"]),
        ("chart", ["sbc", "/sbc/Chart.yaml", "/sbc/values.yaml"]),
        ("amd64", ["tokio", "linux-image-amd64", "openssh-server"]),
    ] {
        let bill = std::fs::read(lab.artefact(&format!("{artefact}.cdx.json"))).expect(artefact);
        let bill: Value = serde_json::from_slice(&bill).expect("JSON");
        let listed = bill["components"].as_array().expect("components");
        for name in components {
            assert!(listed.iter().any(|it| it["name"] == name), "{artefact} lacks {name}");
        }
        assert_eq!(bill["compositions"][0]["aggregate"], "complete", "{artefact}");
        assert_eq!(bill["metadata"]["component"]["properties"][1]["value"], commit, "{artefact}");
    }

    let mut helm = Command::new(root().join("target/helm3/bin/helm"));
    let chart = run(helm.args(["show", "chart"]).arg(lab.artefact("chart.tgz")));
    assert!(chart.contains(commit) && chart.contains(&format!("version: {version}")), "{chart}");

    let buildah = |words: &[&str]| {
        let mut buildah = Command::new("buildah");
        buildah.args(["--storage-driver=vfs", "--root"]).arg(lab.path("graph"));
        output(buildah.arg("--runroot").arg(lab.path("run")).args(words))
    };
    buildah(&["pull", &format!("docker-archive:{}", lab.artefact("image.tar").display())]);
    let container = buildah(&["from", "--pull-never", &format!("sbc:{version}")]);
    let mut chroot = Command::new("chroot");
    chroot.arg(buildah(&["mount", &container])).args(["/usr/bin/sbc-node", "--version"]);
    assert_eq!(output(&mut chroot), built);
    passed("the package, the image, the chart and their bills of materials name one commit");
}
