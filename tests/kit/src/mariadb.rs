//! A MariaDB of a test's own, with the empty database `sbc`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::proc::Proc;
use crate::until;

const PATIENCE: Duration = Duration::from_secs(120);
/// A small server that does not wait for the disk. Its data survives the end of its process.
const QUICK: [&str; 6] = [
    "--innodb-log-file-size=4M",
    "--innodb-buffer-pool-size=32M",
    "--innodb-flush-method=nosync",
    "--innodb-flush-log-at-trx-commit=2",
    "--innodb-use-native-aio=0",
    "--debug-no-sync",
];

/// A server on a unix socket in a directory of its own. The user `root` has no password. As in
/// MariaDB's own defaults, tables are Latin-1 and ignore case.
pub struct MariaDb {
    /// Before `dir`, so that the server ends before its files go.
    server: Option<Proc>,
    dir: TempDir,
    /// Further options for its command line.
    options: Vec<String>,
}

impl MariaDb {
    pub fn start() -> MariaDb {
        MariaDb::start_with(&[])
    }

    /// Starts a server with further options. With `--port=` it also listens on 127.0.0.1.
    pub fn start_with(options: &[&str]) -> MariaDb {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        let mut new = MariaDb { dir: tempfile::tempdir().unwrap(), server: None, options };
        let mut install = new.program("mariadb-install-db");
        install.args(["--skip-test-db", "--auth-root-authentication-method=normal"]);
        let made = install.output().expect("package mariadb-server");
        assert!(made.status.success(), "{made:?}");
        std::fs::create_dir(new.at().join("data/sbc")).unwrap();
        new.run();
        new
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(name);
        command.arg("--no-defaults").args(QUICK).arg("--skip-name-resolve");
        command.arg(format!("--datadir={}/data", self.at().display()));
        // At its start, a server deletes the temporary tables that it finds, also those of others.
        command.env("TMPDIR", self.at()).stdin(Stdio::null());
        command
    }

    /// Starts the server again after [`MariaDb::stop`].
    pub fn run(&mut self) {
        let mut command = self.program("/usr/sbin/mariadbd");
        // The server reads `--user` only if it runs as root.
        command.arg("--user=root").arg(format!("--socket={}", self.socket().display()));
        let has_port = self.options.iter().any(|option| option.starts_with("--port="));
        command.arg(if has_port { "--bind-address=127.0.0.1" } else { "--skip-networking" });
        let mut server = Proc::spawn(command.args(&self.options), self.at(), "mariadbd");
        until("MariaDB", PATIENCE, || {
            assert!(server.running(), "no MariaDB: {}", server.output());
            self.try_sql("do 0").status.success()
        });
        self.server = Some(server);
    }

    /// Ends the server at once, as a crash does.
    pub fn stop(&mut self) {
        self.server = None;
    }

    pub fn at(&self) -> &Path {
        self.dir.path()
    }

    pub fn socket(&self) -> PathBuf {
        self.at().join("socket")
    }

    /// The address of the database `sbc` for the user `root`.
    pub fn url(&self) -> String {
        format!("mysql://root@localhost/sbc?socket={}", self.socket().display())
    }

    /// The command-line client, connected to the database `sbc`.
    pub fn client(&self) -> Command {
        let mut command = Command::new("mariadb");
        command.args(["--no-defaults", "--batch", "--skip-column-names", "--user=root"]);
        command.args(["--default-character-set=utf8mb4", "--database=sbc", "--protocol=socket"]);
        command.arg(format!("--socket={}", self.socket().display())).stdin(Stdio::null());
        command
    }

    pub fn try_sql(&self, statements: &str) -> Output {
        self.client().arg("--execute").arg(statements).output().expect("package mariadb-server")
    }

    /// Runs statements of any length, which must succeed. Returns their rows as lines, with tabs
    /// between the columns.
    pub fn sql(&self, statements: &str) -> String {
        let file = tempfile::NamedTempFile::new_in(self.at()).unwrap();
        std::fs::write(file.path(), statements).unwrap();
        self.load(file.path())
    }

    /// Runs the statements of a file, which must succeed.
    pub fn load(&self, path: &Path) -> String {
        let file = File::open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let done = self.client().stdin(file).output().unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8_lossy(&done.stdout).trim_end().to_owned()
    }

    /// Creates the tables of these modules of Kamailio (package `kamailio-mysql-modules`), and its
    /// table `version` if that is missing.
    pub fn load_kamailio(&self, modules: &[&str]) {
        let schema = |name: &str| format!("/usr/share/kamailio/mysql/{name}-create.sql");
        if !self.try_sql("select 1 from version").status.success() {
            self.load(Path::new(&schema("standard")));
        }
        for module in modules.iter().filter(|module| **module != "standard") {
            self.load(Path::new(&schema(module)));
        }
    }
}
