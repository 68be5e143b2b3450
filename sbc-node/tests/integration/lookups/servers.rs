//! A slapd and a memcached of the test's own, on loopback.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::eventually;
use sbc_kit::ports::free_local;
use tempfile::TempDir;

pub(super) const PASSWORD: &str = "opensesame-7";

/// A server process, which ends with this value.
pub(super) struct Server {
    command: Command,
    child: Child,
    pub(super) address: SocketAddr,
}

impl Server {
    /// `None` if it has ended, because another process has taken one of its ports.
    fn start(mut command: Command, address: SocketAddr) -> Option<Server> {
        let child = command.spawn().expect("the server of a look-up: see tests/scripts/deps.sh");
        let mut server = Server { command, child, address };
        server.is_up().then_some(server)
    }

    fn is_up(&mut self) -> bool {
        eventually("the server", || match self.child.try_wait().unwrap() {
            Some(_) => Some(false),
            None => TcpStream::connect(self.address).is_ok().then_some(true),
        })
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.child.id()).unwrap()), signal).unwrap();
    }

    pub(super) fn stop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub(super) fn restart(&mut self) {
        self.stop();
        self.child = self.command.spawn().unwrap();
        assert!(self.is_up(), "{:?} has ended", self.command);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

pub(super) fn memcached() -> Server {
    let start = |_| {
        let address = free_local();
        let mut command = Command::new("memcached");
        // It ignores the user unless it runs as root.
        command.args([
            "-u",
            "root",
            "-t",
            "1",
            "-l",
            "127.0.0.1",
            "-p",
            &address.port().to_string(),
        ]);
        Server::start(command, address)
    };
    (0..5).find_map(start).expect("memcached does not start")
}

pub(super) fn store(server: &Server, key: &str, value: &[u8]) {
    let mut stream = TcpStream::connect(server.address).unwrap();
    let head = format!("set {key} 0 0 {}\r\n", value.len());
    stream.write_all(&[head.as_bytes(), value, b"\r\n".as_slice()].concat()).unwrap();
    let mut reply = String::new();
    BufReader::new(stream).read_line(&mut reply).unwrap();
    assert_eq!(reply, "STORED\r\n");
}

/// The reference stands for those that Active Directory adds to each search from its root.
const ENTRIES: &str = "\
dn: dc=example,dc=com
objectClass: dcObject
objectClass: organization
o: Example
dc: example

dn: dc=zones,dc=example,dc=com
objectClass: referral
objectClass: extensibleObject
dc: zones
ref: ldap://zones.invalid/dc=zones,dc=example,dc=com

dn: cn=anna,dc=example,dc=com
objectClass: inetOrgPerson
objectClass: extensibleObject
cn: anna
sn: A
displayName: Anna Example
telephoneNumber: +4930555101
mail: anna@example.com
mail: a@example.com
jpegPhoto:: /9j/4AAQ
msRTCSIP-Line: tel:+4930555101;ext=101

dn: cn=bert,dc=example,dc=com
objectClass: inetOrgPerson
objectClass: extensibleObject
cn: bert
sn: B
msRTCSIP-Line: tel:+4930555102;ms-skip-rnl
";

/// A directory with the attribute of Teams, which only an account may read.
pub(super) struct Directory {
    /// Its address is that of `ldap://`.
    pub(super) server: Server,
    pub(super) ldaps: SocketAddr,
    _dir: TempDir,
}

impl Directory {
    /// `keys` has the files of [`certificates`].
    pub(super) fn start(keys: &Path) -> Directory {
        let dir = tempfile::tempdir().unwrap();
        let at = dir.path().display();
        let keys = keys.display();
        let config = format!(
            "include /etc/ldap/schema/core.schema\ninclude /etc/ldap/schema/cosine.schema\n\
             include /etc/ldap/schema/inetorgperson.schema\n\
             attributetype ( 1.3.6.1.4.1.32473.1 NAME 'msRTCSIP-Line' EQUALITY caseIgnoreMatch \
             SUBSTR caseIgnoreSubstringsMatch SYNTAX 1.3.6.1.4.1.1466.115.121.1.15 )\n\
             modulepath /usr/lib/ldap\nmoduleload back_mdb\npidfile {at}/pid\n\
             TLSCertificateFile {keys}/server.pem\nTLSCertificateKeyFile {keys}/server.key\n\
             database mdb\nsuffix dc=example,dc=com\ndirectory {at}\ndbnosync\nrequire authc\n\
             rootdn cn=sbc,dc=example,dc=com\nrootpw {PASSWORD}\n"
        );
        let [file, entries, log] =
            ["slapd.conf", "entries.ldif", "log"].map(|name| dir.path().join(name));
        std::fs::write(&file, config).unwrap();
        std::fs::write(&entries, ENTRIES).unwrap();
        let added =
            Command::new("/usr/sbin/slapadd").arg("-f").arg(&file).arg("-l").arg(entries).output();
        let added = added.expect("slapadd: see tests/scripts/deps.sh");
        assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
        let start = |_| {
            let (plain, ldaps) = (free_local(), free_local());
            let mut command = Command::new("/usr/sbin/slapd");
            // With a debug level it stays in the foreground. It opens its ports in this order.
            command
                .args(["-d", "none", "-h", &format!("ldaps://{ldaps} ldap://{plain}"), "-f"])
                .arg(&file);
            command.stderr(File::create(&log).unwrap());
            let server = Server::start(command, plain)?;
            eventually("ldaps", || TcpStream::connect(ldaps).ok());
            Some((server, ldaps))
        };
        let started = (0..5).find_map(start);
        let (server, ldaps) =
            started.unwrap_or_else(|| panic!("{}", std::fs::read_to_string(&log).unwrap()));
        Directory { server, ldaps, _dir: dir }
    }
}

/// Writes a certificate for 127.0.0.1 and its key into a folder. Returns the file of its authority.
pub(super) fn certificates(dir: &Path) -> PathBuf {
    let authority = Authority::named("Company CA");
    authority.issue(&for_names(&["127.0.0.1"])).write(dir, "server");
    authority.write(&dir.join("ca.pem"));
    dir.join("ca.pem")
}
