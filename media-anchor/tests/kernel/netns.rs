//! Anonymous network namespaces, created by a thread and kept alive by a descriptor. They end with
//! the test.
//!
//! They need root or `unshare -Urn`. Without it, the tests are skipped.

use sbc_kit::scaled;
use std::fs::File;
use std::io::{self, Write};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};

/// One network namespace.
pub(crate) struct Ns {
    fd: File,
}

impl Ns {
    /// Creates an empty namespace and activates its loopback device.
    pub(crate) fn new() -> io::Result<Ns> {
        let made = std::thread::spawn(|| -> io::Result<File> {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        });
        let ns = Ns { fd: made.join().expect("thread")? };
        ns.ip("link set lo up");
        Ok(ns)
    }

    /// Runs `body` on a thread inside the namespace.
    pub(crate) fn run<T: Send>(&self, body: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let inside = || {
                setns(&self.fd, CloneFlags::CLONE_NEWNET).expect("enter the namespace");
                body()
            };
            match scope.spawn(inside).join() {
                Ok(value) => value,
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }

    /// The path of the namespace, for iproute2.
    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.fd.as_raw_fd())
    }

    /// Runs lines of `ip` commands in the namespace.
    pub(crate) fn ip(&self, script: &str) {
        self.run(|| {
            let mut child = Command::new("ip")
                .args(["-batch", "-"])
                .stdin(Stdio::piped())
                .spawn()
                .expect("iproute2 is installed");
            child
                .stdin
                .take()
                .expect("piped")
                .write_all(script.as_bytes())
                .expect("ip reads its commands");
            assert!(child.wait().expect("ip ends").success(), "ip failed at:\n{script}");
        });
    }

    /// Runs a command in the namespace and returns its output.
    pub(crate) fn cmd(&self, program: &str, args: &[&str]) -> String {
        self.run(|| {
            let out = Command::new(program).args(args).output().expect("the command starts");
            assert!(
                out.status.success(),
                "{program} {args:?}: {}",
                String::from_utf8_lossy(&out.stderr)
            );
            String::from_utf8_lossy(&out.stdout).into_owned()
        })
    }

    /// Writes a sysctl below `net/`.
    pub(crate) fn sysctl(&self, path: &str, value: &str) {
        self.run(|| std::fs::write(format!("/proc/sys/net/{path}"), value).expect("sysctl"));
    }

    /// A bound socket with a receive timeout of two seconds.
    pub(crate) fn udp(&self, addr: &str) -> UdpSocket {
        let addr: SocketAddr = addr.parse().expect("address");
        let socket = self.run(|| UdpSocket::bind(addr)).expect("bind");
        socket.set_read_timeout(Some(scaled(Duration::from_secs(2)))).expect("timeout");
        socket
    }
}

/// Whether namespaces can be created. If not, records the test as skipped.
pub(crate) fn available(test: &str) -> bool {
    let can = std::thread::spawn(|| unshare(CloneFlags::CLONE_NEWNET)).join().expect("thread");
    if let Err(errno) = can {
        sbc_skip::skip(test, &format!("no network namespaces here ({errno}); try `unshare -Urn`"));
    }
    can.is_ok()
}

/// Two peers connected through the SBC: `a 10.1.0.2 — 10.1.0.1 sbc 10.2.0.1 — 10.2.0.2 b`. The IPv6
/// prefixes are fd01::/64 and fd02::/64.
pub(crate) struct Net {
    pub(crate) a: Ns,
    pub(crate) sbc: Ns,
    pub(crate) b: Ns,
}

/// The link addresses of the SBC's two devices.
pub(crate) const MAC_SA: [u8; 6] = [2, 0, 0, 0, 1, 1];
pub(crate) const MAC_A: [u8; 6] = [2, 0, 0, 0, 1, 2];

impl Net {
    pub(crate) fn new() -> Net {
        let (a, sbc, b) = (Ns::new(), Ns::new(), Ns::new());
        let net = Net { a: a.expect("ns"), sbc: sbc.expect("ns"), b: b.expect("ns") };
        // A namespace inherits these settings from the machine.
        for devices in ["all", "default"] {
            net.sbc.sysctl(&format!("ipv4/conf/{devices}/rp_filter"), "0");
        }
        net.link("sa", 1, &net.a);
        net.link("sb", 2, &net.b);
        for sysctl in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
            net.sbc.sysctl(sysctl, "0");
        }
        // The SBC finishes checksums in software, so that tests can check them.
        for device in ["sa", "sb"] {
            net.sbc.cmd("ethtool", &["-K", device, "tx", "off"]);
        }
        net
    }

    /// Adds a veth pair: `device` on the SBC with 10.n.0.1, and eth0 on the peer with 10.n.0.2.
    pub(crate) fn link(&self, device: &str, n: u8, peer: &Ns) {
        self.sbc.ip(&format!(
            "link add {device} address 02:00:00:00:0{n}:01 type veth \
             peer name eth0 address 02:00:00:00:0{n}:02 netns {}\n\
             addr add 10.{n}.0.1/24 dev {device}\n\
             addr add fd0{n}::1/64 dev {device} nodad\n\
             link set {device} up\n",
            peer.path()
        ));
        peer.ip(&format!(
            "addr add 10.{n}.0.2/24 dev eth0\n\
             addr add fd0{n}::2/64 dev eth0 nodad\n\
             link set eth0 up\n\
             route add default via 10.{n}.0.1\n\
             route add default via fd0{n}::1\n"
        ));
    }
}
