//! A new user's two ways from the release folder to a call: the how-to with cloud-init, and the console.

use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::process::Command;

use sbc_kit::command::run;
use sbc_kit::wait_for;
use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::root;

use crate::guest::{Guest, Hardware, VIRTIO, poll};
use crate::lab::{Lab, PHONES};
use crate::{BOOT, LONG, passed};

const ADDRESS: &str = "192.168.1.10";
const BY_DHCP: &str = "192.168.1.20";
const ROOT_PASSWORD: &str = "a password of the test";
const RULESET: &str = "nft list table inet sbc_firewall";

/// The blocks of the how-to in one language.
fn blocks(language: &str) -> Vec<String> {
    let page = root().join("docs/how-to/install-the-appliance.md");
    let page = std::fs::read_to_string(page).expect("the how-to");
    // The blocks are indented below their steps.
    let page = page.replace("\n   ", "\n");
    let blocks = page.split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| Some(block.strip_prefix(language)?.strip_prefix('\n')?.to_owned()))
        .collect()
}

pub(crate) fn by_cloud_init(lab: &Lab) {
    let [verify, prepare, ..] = &blocks("sh")[..] else { panic!("the how-to lacks its commands") };
    let name = format!("sbc-{}", env!("CARGO_PKG_VERSION"));
    std::os::unix::fs::symlink(&lab.release, lab.path(&name)).expect("a link");
    for block in [verify, prepare] {
        let mut shell = Command::new("bash");
        shell.args(["-ec", block]).current_dir(&lab.dir);
        run(shell.env("HOME", lab.dir.path()).env_remove("GNUPGHOME"));
    }
    // GnuPG has started an agent for this home folder.
    run(Command::new("gpgconf").arg("--homedir").arg(lab.path(".gnupg")).args(["--kill", "all"]));

    let hardware = Hardware {
        name: "howto",
        number: 10,
        address: ADDRESS,
        cards: &[VIRTIO],
        disk: &lab.path("sbc1.qcow2"),
        seed: Some(&lab.path("seed.iso")),
        has_uefi: false,
    };
    let guest = Guest::start(lab, &hardware);
    guest.wait_booted();
    passed("the how-to's seed gives an address and SSH");
    let ruleset = guest.run(RULESET);
    assert!(ruleset.contains("policy drop") && !ruleset.contains("5060"), "{ruleset}");
    assert!(!guest.try_run("systemctl is-active sbc").status.success(), "no configuration yet");
    let data_gib = guest.run("df --output=size --block-size=1G /var/lib/sbc | tail -1");
    assert_eq!(data_gib, "16", "the data partition has grown");
    assert!(!guest.screen().contains("not configured"), "the console offers no set-up");

    let commands = blocks("console").concat();
    let commands: Vec<&str> = commands.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    let [init, start, list, search] = commands[..] else { panic!("other commands: {commands:?}") };
    let printed = guest.run(init);
    guest.run(start);
    let phones = Phones::call(lab, ADDRESS, &printed);
    let registrations = guest.run(list);
    assert!(registrations.contains("2 users online"), "{registrations}");
    phones.hang_up();
    guest.wait_until(&format!("{search} | grep ' 200 '"));
    passed("the how-to ends in a call");
    the_firewall_follows_the_configuration(&guest);
    a_faulty_table_leaves_the_firewall_closed(&guest);
}

fn the_firewall_follows_the_configuration(guest: &Guest) {
    assert!(guest.run(RULESET).contains("tcp dport 5060"));
    guest.run("sed -i '/^listen/s|\\(tcp://[0-9.]*\\):5060|\\1:5070|' /etc/sbc/sbc.toml");
    guest.wait_until(&format!("{RULESET} | grep 'tcp dport 5070'"));
    assert!(guest.run(RULESET).contains("tcp dport 5060"), "the node still uses the former port");
    guest.run("systemctl reload sbc");
    assert!(guest.run(RULESET).contains("tcp dport 5060"), "calls may still use the former port");
    guest.run("systemctl restart sbc");
    let ruleset = guest.run(RULESET);
    assert!(ruleset.contains("tcp dport 5070") && !ruleset.contains("tcp dport 5060"), "{ruleset}");

    guest.run("echo nonsense >>/etc/sbc/sbc.toml");
    assert!(!guest.try_run("systemctl reload sbc").status.success());
    assert_eq!(guest.run(RULESET), ruleset, "a bad file changes no rule");
    passed("the firewall follows the configuration");
}

/// The node's file is still faulty, so only the boot can load the ruleset.
fn a_faulty_table_leaves_the_firewall_closed(guest: &Guest) {
    let ruleset = guest.run(RULESET);
    guest.run("echo 'table inet local { nonsense }' >/etc/nftables.d/local.nft");
    guest.reboot();
    assert_eq!(guest.run("systemctl is-failed nftables"), "failed");
    assert_eq!(guest.run(RULESET), ruleset);
    passed("a boot with a faulty table of the operator loads the node's ruleset");
}

/// The two phones of the tutorial, in a call.
struct Phones {
    caller: Baresip,
    callee: Baresip,
}

impl Phones {
    /// Registers the phones with the passwords that `sbc-node init` has printed, and lets one call the other.
    fn call(lab: &Lab, sbc: &str, printed: &str) -> Phones {
        let start = |(user, address): (&str, &str), tone_hz, dial| {
            let (_, rest) = printed.split_once(&format!("phone {user}: password ")).expect(printed);
            let password = rest.split_whitespace().next().expect("a password");
            let listen = &address.replace("/24", ":5060");
            let phone = Phone {
                user,
                listen,
                transport: "udp",
                tone_hz,
                params: "",
                dial,
                quit_after_s: 600,
            };
            let account = format!("<sip:{user}@{sbc}>;auth_pass={password};regint=600");
            let phone = Baresip::start_as(&lab.net.ns(user), lab.dir.path(), &phone, &account, "");
            phone.proc.wait_output("200 OK", LONG);
            phone
        };
        let uri = format!("sip:102@{sbc}");
        let callee = start(PHONES[1], 880, None);
        let caller = poll("an admitted call", LONG, || {
            let mut caller = start(PHONES[0], 440, Some(&uri));
            if is_admitted(&caller) {
                return Some(caller);
            }
            println!("the node has answered 503, so the caller dials again");
            caller.quit();
            None
        });
        for phone in [&caller, &callee] {
            phone.wait_hears(3, LONG);
        }
        Phones { caller, callee }
    }

    /// Each phone must have heard the other's tone.
    fn hang_up(mut self) {
        self.caller.quit();
        self.callee.quit();
        self.caller.assert_heard(880.0, 3.0);
        self.callee.assert_heard(440.0, 3.0);
    }
}

/// Waits for the final response to a phone's call, which must be 200 or 503.
///
/// QEMU translates code when it first runs, so the first requests keep the node's only processor
/// busy. With the default thresholds, overload control then rejects a share of the calls.
fn is_admitted(caller: &Baresip) -> bool {
    wait_for("the response to the call", LONG, || {
        let output = caller.proc.output();
        if output.contains("Call established") {
            return Some(true);
        }
        let (reason, _) = output.split_once("session closed: ")?.1.split_once('\n')?;
        assert!(reason.starts_with("503 "), "{output}");
        Some(false)
    })
}

/// A user at the serial console.
struct Terminal<'a> {
    guest: &'a Guest<'a>,
    keyboard: UnixStream,
    /// The length of the output that the user has read.
    read: usize,
}

impl Terminal<'_> {
    /// Waits for a text; returns the output before it.
    #[track_caller]
    fn expect(&mut self, text: &str) -> String {
        let before = wait_for(&format!("{text:?} on the console"), BOOT, || {
            Some(self.guest.screen().get(self.read..)?.split_once(text)?.0.to_owned())
        });
        self.read += before.len() + text.len();
        before
    }

    #[track_caller]
    fn answer(&mut self, prompt: &str, line: &str) -> String {
        let before = self.expect(prompt);
        write!(self.keyboard, "{line}\r").expect("types");
        before
    }

    fn log_in(&mut self) {
        let before = self.answer("sbc login: ", "root");
        assert!(!before.contains("not configured"), "the set-up is offered only once: {before}");
        self.answer("Password: ", ROOT_PASSWORD);
    }
}

/// Uses the raw disk, UEFI and DHCP, which the other parts do not.
pub(crate) fn by_console(lab: &Lab) {
    let disk = lab.path("disk.raw");
    run(Command::new("zstd").arg("-d").arg(lab.artefact("amd64.raw.zst")).arg("-o").arg(&disk));
    let _dhcp = lab.serve_dhcp(BY_DHCP);
    let hardware = Hardware {
        name: "console",
        number: 20,
        address: BY_DHCP,
        cards: &[VIRTIO],
        disk: &disk,
        seed: None,
        has_uefi: true,
    };
    let guest = Guest::start(lab, &hardware);
    let keyboard = guest.keyboard();
    // QEMU would stop the guest's output if nobody read it.
    let mut output = keyboard.try_clone().expect("a socket");
    std::thread::spawn(move || std::io::copy(&mut output, &mut std::io::sink()));
    let mut terminal = Terminal { guest: &guest, keyboard, read: 0 };

    terminal.answer("Press Enter to set it up. ", "");
    terminal.answer("New password: ", ROOT_PASSWORD);
    terminal.answer("Retype new password: ", ROOT_PASSWORD);
    terminal.answer("Number: ", "phones");
    for _question in ["address", "public address", "domain"] {
        terminal.answer(&format!("[{BY_DHCP}]: "), "");
    }
    terminal.answer("such as DE or US: ", "DE");
    let printed = terminal.answer("Press Enter to log in. ", "");
    assert!(printed.contains("The SBC is running"), "{printed}");
    Phones::call(lab, BY_DHCP, &printed).hang_up();
    passed("the set-up on the console ends in a call");

    // An update of GRUB's packages replaces the boot loaders and the menu that the build wrote.
    terminal.log_in();
    let lines = [
        format!("mkdir -p .ssh && echo '{}' >.ssh/authorized_keys", lab.public_key()),
        "dpkg-reconfigure grub-cloud-amd64 && reboot".to_owned(),
    ];
    for line in lines {
        terminal.answer("root@sbc:~# ", &line);
    }
    terminal.expect("reboot: Restarting system");
    terminal.log_in();
    guest.wait_until("systemctl is-active sbc");
    assert_eq!(guest.run("mokutil --sb-state"), "SecureBoot enabled");
    assert!(guest.run("cat /proc/cmdline").contains("/boot/vmlinuz-"), "update-grub's menu");
    passed("the node starts after a reboot with an updated boot loader");

    lab.net.address("lab", "vlan10", "10.1.0.1/24");
    let examples = "/usr/share/doc/sbc-appliance/examples/networkd";
    let copy = format!("cp {examples}/* /etc/systemd/network && networkctl reload");
    terminal.answer(
        "root@sbc:~# ",
        &format!("{copy}; for i in $(seq 300); do ping -c1 10.1.0.1 && break; sleep 1; done"),
    );
    terminal.expect("bytes from 10.1.0.1");
    passed("the examples for systemd-networkd make a VLAN on a bond");
}
