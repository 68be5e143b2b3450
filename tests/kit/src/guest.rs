//! Runs tests of the calling test program on another Linux kernel, in a machine that QEMU emulates.
//!
//! The guest has no network device, and sees the host's file system read-only. So it runs the host's
//! programs, and needs no disk image. `tests/scripts/kernel.sh` prepares the kernels.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use sbc_skip::skip;

use crate::command::is_installed;
use crate::proc::Proc;

const QEMU: &str = "qemu-system-x86_64";
/// The variable that tells a test that it runs in the guest.
const GUEST: &str = "SBC_TEST_GUEST";
/// Emulation is some twenty times slower than the host, which may be busy too.
const PATIENCE: Duration = Duration::from_secs(1_800);

/// The kernel of a Debian release.
#[derive(Clone, Copy)]
pub struct Kernel {
    suite: &'static str,
    series: &'static str,
}

pub const LINUX_5_10: Kernel = Kernel { suite: "bullseye", series: "5.10" };
pub const LINUX_6_1: Kernel = Kernel { suite: "bookworm", series: "6.1" };
pub const LINUX_6_12: Kernel = Kernel { suite: "trixie", series: "6.12" };

/// Whether this process runs in a guest.
pub fn is_guest() -> bool {
    std::env::var_os(GUEST).is_some()
}

impl Kernel {
    /// Boots the kernel, and runs the tests with these names there.
    ///
    /// # Panics
    /// If one of them fails, is skipped, or does not exist.
    pub fn run_tests(self, tests: &[&str]) {
        let Some(folder) = self.folder() else { return };
        let dir = tempfile::tempdir().expect("temporary directory");
        let script = write_scripts(dir.path(), &folder, tests);
        let mut qemu = Command::new(QEMU);
        qemu.args(["-accel", "tcg", "-cpu", "max", "-smp", "2", "-m", "2048", "-no-reboot"]);
        qemu.args(["-nodefaults", "-nic", "none", "-display", "none", "-serial", "stdio"]);
        qemu.arg("-kernel").arg(folder.join("vmlinuz")).arg("-initrd").arg(folder.join("initrd"));
        let options =
            "console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests no_timer_check";
        qemu.arg("-append").arg(format!("{options} script={}", script.display()));
        let root = "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap";
        let mut guest = Proc::spawn(qemu.args(["-virtfs", root]), dir.path(), "guest");
        guest.wait(PATIENCE);
        let output = guest.output();
        assert!(output.contains(&format!("guest kernel: {}.", self.series)), "{output}");
        let summary = format!("test result: ok. {} passed; 0 failed;", tests.len());
        assert!(output.contains(&summary), "{output}");
    }

    /// Moves the calling test into a guest with this kernel. Returns true in the guest, where the test
    /// goes on. On the host it returns false when the test has passed in the guest.
    pub fn enter(self, test: &str) -> bool {
        if !is_guest() {
            self.run_tests(&[test]);
        }
        is_guest()
    }

    fn folder(self) -> Option<PathBuf> {
        let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target");
        let folder = target.join(format!("kernel-{}", self.suite)).canonicalize().ok();
        // The guest runs the host's programs, so both must have the same architecture.
        if folder.is_none() || !is_installed(QEMU) || !cfg!(target_arch = "x86_64") {
            skip(&format!("Linux {}", self.series), "needs x86-64, QEMU and that kernel");
            return None;
        }
        folder
    }
}

/// Writes the guest's first process, and the program with which its kernel loads modules. Returns the
/// former.
fn write_scripts(dir: &Path, kernel: &Path, tests: &[&str]) -> PathBuf {
    let modprobe = dir.join("modprobe");
    let text = format!("#!/bin/sh\nexec /sbin/modprobe -d '{}' \"$@\"\n", kernel.display());
    std::fs::write(&modprobe, text).expect("a script");
    std::fs::set_permissions(&modprobe, Permissions::from_mode(0o755)).expect("its mode");

    let program = std::env::current_exe().expect("this program");
    let folder = std::env::current_dir().expect("this folder");
    let binaries = std::env::var("SBC_BIN").map(|path| format!("export SBC_BIN='{path}'"));
    let script = dir.join("init");
    let text = format!(
        "export PATH=/usr/sbin:/usr/bin:/sbin:/bin TMPDIR=/run CI=true {GUEST}=1\n\
         {binaries}\n\
         echo '{modprobe}' >/proc/sys/kernel/modprobe\n\
         ip link set lo up\n\
         echo \"guest kernel: $(uname -r)\"\n\
         cd '{folder}' && '{program}' --test-threads 1 --color never --exact {tests}\n",
        binaries = binaries.unwrap_or_default(),
        modprobe = modprobe.display(),
        folder = folder.display(),
        program = program.display(),
        tests = tests.join(" "),
    );
    // `stty` waits until the console has sent all output.
    let power_off = "stty sane; echo o >/proc/sysrq-trigger; sleep 60\n";
    std::fs::write(&script, text + power_off).expect("a script");
    script
}
