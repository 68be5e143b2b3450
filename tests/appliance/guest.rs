//! The appliance in a machine that QEMU emulates, with its serial console and SSH.

use std::fs;
use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use sbc_kit::command::{in_namespace, run, text, try_run};
use sbc_kit::proc::Proc;
use sbc_kit::{until, wait_for};
use serde_json::Value;

use crate::lab::Lab;
use crate::{BOOT, LONG};

pub(crate) const VIRTIO: &str = "virtio-net-pci";
pub(crate) const E1000: &str = "e1000";
/// The PCI slot of the first card, which Linux names `enp0s3`.
pub(crate) const FIRST_SLOT: usize = 3;
/// An emulated node on a busy host may pause for longer than the unit allows.
const SLOW_UNIT: &str = "[Service]\nWatchdogSec=10min\nTimeoutStopSec=10min\n";
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Waits for a condition that guests are asked about. A command takes an emulated machine's only
/// processor from its node, so each poll is followed by a pause that is longer than the poll.
#[track_caller]
pub(crate) fn poll<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    wait_for(what, limit, || {
        let began = Instant::now();
        let found = condition();
        if found.is_none() {
            std::thread::sleep((began.elapsed() * 2).min(LONGEST_PAUSE));
        }
        found
    })
}

/// The hardware of a guest.
pub(crate) struct Hardware<'a> {
    pub(crate) name: &'a str,
    /// A number that no other guest has, for its MAC addresses.
    pub(crate) number: u8,
    /// The address that the guest will have, for SSH.
    pub(crate) address: &'a str,
    pub(crate) cards: &'a [&'static str],
    /// A raw or qcow2 disk, which stays unchanged.
    pub(crate) disk: &'a Path,
    pub(crate) seed: Option<&'a Path>,
    /// UEFI with Secure Boot, instead of a BIOS.
    pub(crate) has_uefi: bool,
}

pub(crate) struct Guest<'a> {
    lab: &'a Lab,
    name: String,
    address: String,
    dir: PathBuf,
    command: Command,
    qemu: Proc,
}

impl<'a> Guest<'a> {
    /// Switches a new machine with a disk of 20 GiB on, and does not wait for it.
    pub(crate) fn start(lab: &'a Lab, hardware: &Hardware) -> Guest<'a> {
        let Hardware { name, number, disk, .. } = *hardware;
        let dir = lab.path(name);
        fs::create_dir(&dir).expect("a folder");
        let format = if disk.extension().is_some_and(|it| it == "qcow2") { "qcow2" } else { "raw" };
        let mut overlay = Command::new("qemu-img");
        overlay.args(["create", "-f", "qcow2", "-F", format, "-b"]).arg(disk);
        run(overlay.args(["disk", "20G"]).current_dir(&dir));

        let mut qemu = in_namespace(&lab.ns, "qemu-system-x86_64");
        qemu.current_dir(&dir);
        // With an Intel model, Linux would isolate its page tables, which is slow to emulate.
        qemu.args(["-machine", "q35", "-accel", "tcg", "-cpu", "qemu64", "-m", "2048"]);
        qemu.args(["-nodefaults", "-display", "none"]);
        qemu.args(["-monitor", "unix:monitor,server=on,wait=off", "-serial", "chardev:console"]);
        qemu.args(["-chardev", "socket,id=console,path=console,server=on,wait=off,logfile=screen"]);
        let unit = BASE64.encode(SLOW_UNIT.as_bytes());
        let credential = "io.systemd.credential.binary:systemd.unit-dropin.sbc.service";
        qemu.args(["-smbios", &format!("type=11,value={credential}={unit}")]);
        for (index, card) in hardware.cards.iter().enumerate() {
            let (tap, slot) = (format!("{name}-{index}"), FIRST_SLOT + index);
            lab.add_port(&tap);
            qemu.args([
                "-netdev",
                &format!("tap,id=tap{index},ifname={tap},script=no,downscript=no"),
            ]);
            let mac = format!("52:54:00:00:{number:02x}:{slot:02x}");
            let card = format!("{card},id=enp0s{slot},netdev=tap{index},addr={slot:x},mac={mac}");
            qemu.args(["-device", &format!("{card},romfile=")]);
        }
        // The host's cache outlasts a guest's power cut, so the host need not sync.
        qemu.args(["-drive", "id=disk,file=disk,if=none,cache=unsafe,discard=unmap"]);
        qemu.args(["-device", "virtio-blk-pci,drive=disk,addr=10,bootindex=1"]);
        qemu.args(["-device", "virtio-rng-pci,addr=11"]);
        for (tag, folder) in [("release", &lab.release), ("shared", &lab.path("shared"))] {
            let options = format!("id={tag},security_model=none,readonly=on");
            qemu.args(["-fsdev", &format!("local,{options},path={}", folder.display())]);
            qemu.args(["-device", &format!("virtio-9p-pci,fsdev={tag},mount_tag={tag}")]);
        }
        if let Some(seed) = hardware.seed {
            qemu.arg("-cdrom").arg(seed);
        }
        if hardware.has_uefi {
            fs::copy("/usr/share/OVMF/OVMF_VARS_4M.ms.fd", dir.join("variables")).expect("OVMF");
            let code = "if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.ms.fd";
            qemu.args(["-drive", code, "-drive", "if=pflash,format=raw,file=variables"]);
        }
        let process = Proc::spawn(&mut qemu, &dir, "qemu");
        let (name, address) = (name.to_owned(), hardware.address.to_owned());
        Guest { lab, name, address, dir, command: qemu, qemu: process }
    }

    pub(crate) fn cut_power(&mut self) {
        self.qemu.kill();
        self.disconnect();
    }

    pub(crate) fn restore_power(&mut self) {
        self.qemu = Proc::spawn(&mut self.command, &self.dir, "qemu");
    }

    /// Pulls the cable of a card, or plugs it in.
    pub(crate) fn set_link(&self, card: &str, is_up: bool) {
        let mut monitor = UnixStream::connect(self.dir.join("monitor")).expect("QEMU's monitor");
        writeln!(monitor, "set_link {card} {}", if is_up { "on" } else { "off" }).expect("write");
        self.wait_until(&format!("grep -qx {} /sys/class/net/{card}/carrier", u8::from(is_up)));
    }

    /// All output of the serial console since the machine was switched on.
    pub(crate) fn screen(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join("screen")).unwrap_or_default()).into_owned()
    }

    /// The keyboard of the serial console.
    pub(crate) fn keyboard(&self) -> UnixStream {
        wait_for("the console", LONG, || UnixStream::connect(self.dir.join("console")).ok())
    }

    fn ssh(&self) -> Command {
        let mut ssh = in_namespace(&self.lab.ns, "ssh");
        ssh.args(["-F", "none", "-i"]).arg(self.lab.path(".ssh/id_ed25519"));
        // A handshake takes seconds in an emulated machine, so all commands share one connection.
        for option in [
            "BatchMode=yes",
            "IdentityAgent=none",
            "StrictHostKeyChecking=accept-new",
            "UserKnownHostsFile=known_hosts",
            "LogLevel=error",
            "ConnectTimeout=120",
            "ServerAliveInterval=60",
            "ControlMaster=auto",
            "ControlPath=ssh",
            "ControlPersist=600",
        ] {
            ssh.args(["-o", option]);
        }
        ssh.arg(format!("root@{}", self.address)).current_dir(&self.dir).stdin(Stdio::null());
        ssh
    }

    fn disconnect(&self) {
        // There may be no connection.
        drop(self.ssh().args(["-O", "exit"]).output());
    }

    /// Runs a line of shell as root.
    pub(crate) fn try_run(&self, line: &str) -> Output {
        try_run(self.ssh().arg(line))
    }

    /// Runs a line that must succeed; returns its standard output.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let out = self.try_run(line);
        assert!(out.status.success(), "{}: {line}: {}", self.name, text(&out));
        String::from_utf8_lossy(&out.stdout).trim().to_owned()
    }

    /// Repeats a line until it succeeds.
    #[track_caller]
    pub(crate) fn wait_until(&self, line: &str) {
        self.wait_within(LONG, line);
    }

    #[track_caller]
    fn wait_within(&self, limit: Duration, line: &str) {
        let what = format!("`{line}` on {}", self.name);
        poll(&what, limit, || self.try_run(line).status.success().then_some(()));
    }

    /// The answer of `sbcctl`, or null while the node gives none.
    pub(crate) fn ctl(&self, command: &str) -> Value {
        let out = self.try_run(&format!("sbcctl --output json {command}"));
        serde_json::from_slice(&out.stdout).unwrap_or_default()
    }

    /// The value of a metric without labels.
    #[track_caller]
    pub(crate) fn metric(&self, name: &str) -> f64 {
        self.ctl(&format!("stats {name}"))["stats"][0]["value"].as_f64().expect(name)
    }

    /// Waits until overload control admits every call. An emulated node is busy for seconds when it starts.
    pub(crate) fn wait_idle(&self) {
        let what = format!("an idle node on {}", self.name);
        poll(&what, LONG, || (self.metric("sbc_overload_load") <= 0.0).then_some(()));
    }

    /// Waits until the machine has booted, and cloud-init has ended without an error or a warning.
    pub(crate) fn wait_booted(&self) {
        self.wait_within(BOOT, "true");
        // Each poll would start a shell, and take the processor from the boot.
        self.try_run("timeout 3600 systemctl is-system-running --wait");
        self.wait_within(BOOT, "test -e /run/cloud-init/result.json");
        let result = self.run("cat /run/cloud-init/result.json /run/cloud-init/status.json");
        let mut documents = serde_json::Deserializer::from_str(&result).into_iter::<Value>();
        let summary = documents.next().and_then(Result::ok).unwrap_or_default();
        assert_eq!(summary["v1"]["errors"], serde_json::json!([]), "{result}");
        assert!(!result.contains("WARNING"), "{result}");
        let sources = self.run("grep datasource_list /run/cloud-init/cloud.cfg");
        assert_eq!(sources, "datasource_list: [ NoCloud, None ]");
    }

    pub(crate) fn reboot(&self) {
        let boot_id = "cat /proc/sys/kernel/random/boot_id";
        let former = self.run(boot_id);
        let restarts = || self.screen().matches("reboot: Restarting system").count();
        let restarts_before = restarts();
        // The connection may end before the command does.
        self.try_run("systemctl reboot");
        self.disconnect();
        until(&format!("{} to shut down", self.name), BOOT, || restarts() > restarts_before);
        self.wait_booted();
        assert_ne!(self.run(boot_id), former);
    }
}

impl Drop for Guest<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let screen = self.screen();
            let skipped = screen.lines().count().saturating_sub(30);
            let last: Vec<&str> = screen.lines().skip(skipped).collect();
            eprintln!("--- console of {}:\n{}", self.name, last.join("\n"));
            let state = "ip -brief address; systemctl --failed; journalctl -b -u 'sbc*' -n 50; \
                         sbcctl status; sbcctl media list";
            eprintln!("--- state of {}:\n{}", self.name, text(&self.try_run(state)));
        }
        self.disconnect();
    }
}
