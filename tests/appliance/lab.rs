//! The surroundings of the guests: a switch with two VLANs, DHCP, NTP and the operator's SSH key.
//!
//! All of it is in network namespaces without a way out.

use std::fs;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use sbc_kit::command::{in_namespace, run};
use sbc_kit::proc::Proc;
use sbc_tests::net::{Net, ip, socket_in};
use sbc_tests::root;

use crate::LONG;

/// The namespaces of the tutorial's two phones, with their addresses.
pub(crate) const PHONES: [(&str, &str); 2] =
    [("101", "192.168.1.101/24"), ("102", "192.168.1.102/24")];
/// The seconds from 1900, where NTP begins to count, to 1970.
const NTP_EPOCH_OFFSET_S: u64 = 2_208_988_800;

pub(crate) struct Lab {
    _vlans: Proc,
    pub(crate) net: Net,
    /// The namespace of the switch, of the servers, and of the test's own sockets.
    pub(crate) ns: String,
    /// The folder of `make release`.
    pub(crate) release: PathBuf,
    /// The operator's home folder. Guests can read its subfolder `shared`.
    pub(crate) dir: tempfile::TempDir,
}

impl Lab {
    pub(crate) fn new(release: &Path) -> Lab {
        let dir = tempfile::tempdir().expect("tempdir");
        for folder in [".ssh", "shared"] {
            fs::create_dir(dir.path().join(folder)).expect("a folder");
        }
        let mut keygen = Command::new("ssh-keygen");
        run(keygen.args(["-t", "ed25519", "-N", "", "-f", ".ssh/id_ed25519"]).current_dir(&dir));

        let net = Net::new(&["lab", PHONES[0].0, PHONES[1].0]);
        net.bridge("lab", &PHONES);
        let ns = net.ns("lab");
        // The switch itself must not answer for the addresses behind its trunk port.
        ip(&format!("-n {ns} link set br0 arp off"));
        let devices = [
            ("trunk", ""),
            ("untagged", "192.168.1.1/24"),
            ("vlan10", ""),
            ("vlan20", "10.2.0.1/24"),
        ];
        for (device, addresses) in devices {
            ip(&format!("-n {ns} tuntap add {device} mode tap"));
            net.address("lab", device, addresses);
        }
        ip(&format!("-n {ns} link set trunk master br0"));
        let mut python = in_namespace(&ns, "python3");
        let script = root().join("tests/appliance/vlans.py");
        let vlans = Proc::spawn(python.arg(script), dir.path(), "vlans");
        vlans.wait_output("ready", LONG);

        let ntp = socket_in(&ns, "0.0.0.0:123");
        std::thread::spawn(move || serve_time(&ntp));
        Lab { _vlans: vlans, net, ns, release: release.to_owned(), dir }
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// A file of the release, by the end of its name.
    pub(crate) fn artefact(&self, ending: &str) -> PathBuf {
        self.release.join(format!("sbc-{}-{ending}", env!("CARGO_PKG_VERSION")))
    }

    pub(crate) fn public_key(&self) -> String {
        fs::read_to_string(self.path(".ssh/id_ed25519.pub")).expect("the key").trim().to_owned()
    }

    /// Adds a port to the switch.
    pub(crate) fn add_port(&self, tap: &str) {
        ip(&format!("-n {} tuntap add {tap} mode tap", self.ns));
        ip(&format!("-n {} link set {tap} master br0 up", self.ns));
    }

    /// Starts a DHCP server with one address, and without a router or a name server.
    pub(crate) fn serve_dhcp(&self, address: &str) -> Proc {
        let mut dnsmasq = in_namespace(&self.ns, "dnsmasq");
        dnsmasq.args(["--no-daemon", "--conf-file=/dev/null", "--port=0", "--leasefile-ro"]);
        dnsmasq.args(["--interface=untagged", "--no-ping", "--dhcp-option=option:router"]);
        dnsmasq.arg(format!("--dhcp-range={address},{address}"));
        Proc::spawn(&mut dnsmasq, self.dir.path(), "dhcp")
    }

    /// Writes a NoCloud seed for cloud-init, and returns its path.
    pub(crate) fn seed(&self, name: &str, user_data: &str, network: &str) -> PathBuf {
        let folder = self.path(&format!("seed-{name}"));
        fs::create_dir(&folder).expect("a folder");
        let meta_data = example("cloud-init/meta-data").replace("sbc1", name);
        let files =
            [("user-data", user_data), ("network-config", network), ("meta-data", &meta_data)];
        for (file, text) in files {
            fs::write(folder.join(file), text).expect("write");
        }
        let image = folder.with_extension("iso");
        run(Command::new("xorrisofs").args(["-V", "cidata", "-r", "-o"]).args([&image, &folder]));
        image
    }
}

/// A file of the examples that the appliance ships.
pub(crate) fn example(file: &str) -> String {
    fs::read_to_string(root().join("deploy/appliance/examples").join(file)).expect("an example")
}

/// Answers NTP requests with this machine's time (RFC 4330 section 6).
fn serve_time(socket: &UdpSocket) {
    let mut request = [0; 48];
    while let Ok((_, client)) = socket.recv_from(&mut request) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970");
        let fraction = (u64::from(now.subsec_nanos()) << 32) / 1_000_000_000;
        let now = ((now.as_secs() + NTP_EPOCH_OFFSET_S) << 32 | fraction).to_be_bytes();
        // Version 4 from a server of stratum 1, with the client's interval and a precision of 1 ms.
        let head = [0x24, 1, request[2], 0xf6];
        let reply = [&head[..], &[0; 8], b"LOCL", &now, &request[40..], &now, &now].concat();
        // The guest may have lost its power.
        drop(socket.send_to(&reply, client));
    }
}
