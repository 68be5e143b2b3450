//! Kamailio and the SBC take the same calls with generated tables: from each port of each host that
//! the tables may name, from strangers and from subscribers. They must let in the same callers,
//! without exception. Targets and their shares may differ only as a line of the report says.
//!
//! `IMPORT_SEEDS=n` plays n installations, beginning with `IMPORT_SEED`.

mod calls;
mod installation;
mod shares;

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};

use sbc_kit::mariadb::MariaDb;
use sbc_kit::node::sbc_node;
use sbc_tests::can_make_namespaces;
use sbc_tests::net::{Net, inside, socket_in};
use sbc_tests::node::Node;

use self::calls::{Call, Decision};
use self::installation::{ALIAS, HOSTS, Installation, PORTS, USERS};

const KAMAILIO: &str = "127.0.0.1:5070";
const SBC: &str = "127.0.0.1:5080";
const PHONE: &str = "127.0.3.1:5060";
/// Only a network of `address` can cover it.
const NEIGHBOUR: &str = "127.0.1.4";
const OTHER_PORT: u16 = 6200;
const NUMBERS: [&str; 6] = ["1234", "2222", "3155", USERS[0], "00120", ALIAS];
/// The guard would ban the phone for its wrong passwords.
const FOR_TESTS: &str = "\n[admin]\nsocket = \"@DIR@/sbc.sock\"\n[media]\nkernel = \"off\"\n\
                         [guard]\nkernel = false\ntrusted = [\"127.0.0.0/8\"]\n";

struct Servers {
    ns: String,
    database: MariaDb,
    sockets: BTreeMap<SocketAddr, UdpSocket>,
}

/// The files of an import that say what it has done.
struct Reports {
    findings: String,
    callers: String,
}

impl Reports {
    fn has(&self, line: &str) -> bool {
        self.findings.lines().any(|own| own.starts_with(line))
    }

    fn name_destination(&self, id: u32, column: &str) -> bool {
        self.has(&format!("dispatcher,{id},carried over in part,{column},"))
    }
}

impl Servers {
    fn calls(&self) -> Vec<Call> {
        let phone = PHONE.parse().expect("an address");
        let mut calls = Vec::new();
        for &source in self.sockets.keys().filter(|source| **source != phone) {
            calls.extend(NUMBERS.map(|number| Call { source, number: number.into(), login: None }));
        }
        for login in USERS.into_iter().flat_map(|user| [(user, "new"), (user, "old")]) {
            calls.push(Call { source: phone, number: NUMBERS[0].into(), login: Some(login) });
        }
        let login = Some((USERS[0], "new"));
        calls.extend(NUMBERS.map(|number| Call { source: phone, number: number.into(), login }));
        calls
    }

    /// Counts the results of one installation in `tally`, and describes its differences.
    fn compare(&self, seed: u64, tally: &mut BTreeMap<&'static str, usize>) -> Option<String> {
        let installation = Installation::draw(seed);
        let dir = tempfile::tempdir().expect("temporary directory");
        self.database.sql(&format!("begin;\n{}commit;", installation.sql));
        let _kamailio = crate::upstream::kamailio(&self.ns, dir.path(), &installation.script);
        let output = dir.path().join("sbc");
        let mut import =
            sbc_node(&["import", "--database", &self.database.url(), "--listen", SBC, "--output"]);
        let done = import.arg(&output).args(&installation.options).output().expect("sbc-node");
        assert!(done.status.success(), "seed {seed}: {}", String::from_utf8_lossy(&done.stderr));
        let [config, findings, callers] = ["sbc.toml", "report.csv", "callers.csv"]
            .map(|name| std::fs::read_to_string(output.join(name)).expect(name));
        let reports = Reports { findings, callers };
        let mut differences = self.compare_shares(seed, &installation, &config, &reports, tally);
        let missing = installation.due_lines.iter().filter(|line| !reports.has(line));
        differences.extend(missing.map(|line| format!("the report lacks {line}")));
        // On a stalled machine, probes would fail.
        let config = config.replace("probe = true\n", "");
        let config = config.replace("[[route]]\n", "[[route]]\nredirect = true\n");
        let _node = Node::start(&self.ns, dir.path(), "sbc", &(config + FOR_TESTS));

        let calls = self.calls();
        let decisions = calls::play(&self.sockets, [KAMAILIO, SBC], &seed.to_string(), &calls);
        for (call, [theirs, ours]) in calls.iter().zip(decisions) {
            let judge = Judge { installation: &installation, reports: &reports, call };
            match judge.verdict(&theirs, &ours) {
                Some(verdict) => *tally.entry(verdict).or_default() += 1,
                None => differences.push(format!("{call:?}: Kamailio {theirs:?}, SBC {ours:?}")),
            }
        }
        let Installation { sql, options, .. } = &installation;
        let (differences, options) = (differences.join("\n"), options.join(" "));
        (!differences.is_empty()).then(|| {
            format!("IMPORT_SEED={seed}:\n{differences}\n{options}\n{sql}{}", reports.callers)
        })
    }

    /// Describes the dispatcher sets whose weights give other shares without a word of the import.
    fn compare_shares(
        &self,
        seed: u64,
        installation: &Installation,
        config: &str,
        reports: &Reports,
        tally: &mut BTreeMap<&'static str, usize>,
    ) -> Vec<String> {
        let config = config.parse().expect("TOML");
        let mut differences = Vec::new();
        for &(set, algorithm) in &installation.weighted {
            let number = format!("shares-{set}-{algorithm}");
            let call = Call { source: PHONE.parse().expect("an address"), number, login: None };
            let answers = calls::play(&self.sockets, [KAMAILIO], &format!("{seed}s{set}"), &[call]);
            let [Decision::Targets(targets)] = &answers[0] else { panic!("{answers:?}") };
            let (theirs, ours) = (shares::of_kamailio(targets), shares::of_sbc(&config, set));
            let is_reported = |id: u32| {
                let is_probed = installation.probed.iter().any(|server| server.id == id);
                reports.name_destination(id, "attrs")
                    || reports.name_destination(id, "destination")
                    || (is_probed && reports.name_destination(id, "flags"))
            };
            if shares::agree(&theirs, &ours) {
                *tally.entry("sets with the same shares").or_default() += 1;
            } else if (set * 10..set * 10 + 10).any(is_reported) {
                *tally.entry("reported: sets with other shares").or_default() += 1;
            } else {
                differences.push(format!("set {set}: Kamailio {theirs:?}, SBC {ours:?}"));
            }
        }
        differences
    }
}

struct Judge<'a> {
    installation: &'a Installation,
    reports: &'a Reports,
    call: &'a Call,
}

impl Judge<'_> {
    /// The way in which two decisions agree; `None` if they differ without a word of the import.
    fn verdict(&self, theirs: &Decision, ours: &Decision) -> Option<&'static str> {
        if self.is_same(theirs.clone(), ours.clone()) {
            return Some(match ours {
                Decision::Refused => "refused",
                Decision::NoTarget => "no target",
                Decision::User => "to a user",
                Decision::Targets(_) => "to gateways",
            });
        }
        let is_reported = self.is_same(self.as_reported(theirs), self.as_reported(ours));
        is_reported.then_some("reported: an escaped prefix or a probed destination")
    }

    fn is_same(&self, mut theirs: Decision, mut ours: Decision) -> bool {
        if let (Decision::Targets(theirs), Decision::Targets(ours)) = (&mut theirs, &mut ours)
            && self.installation.shuffled.contains(self.set())
        {
            theirs.sort();
            ours.sort();
        }
        theirs == ours
    }

    /// The set of the narrowest source in `callers.csv` that fits the call.
    fn set(&self) -> &str {
        let source = self.call.source;
        let lines = self.reports.callers.lines().filter_map(|line| {
            let (text, set) = (line.split(',').next()?, line.rsplit(',').next()?);
            if self.call.login.is_some() {
                return text.starts_with("phones").then_some((Default::default(), set));
            }
            let bare = text.trim_start_matches("udp://");
            let (net, port) = bare.split_once(':').unwrap_or((bare, ""));
            let net: sbc_base::cidr::Cidr = net.parse().ok()?;
            let fits =
                net.contains(source.ip()) && ["", &source.port().to_string()].contains(&port);
            fits.then_some(((net.prefix_len(), !port.is_empty(), bare != text), set))
        });
        lines.max().map_or("", |(_, set)| set)
    }

    /// A decision without the differences in its targets that the report has a line for.
    fn as_reported(&self, decision: &Decision) -> Decision {
        let Decision::Targets(targets) = decision else { return decision.clone() };
        let mut targets = targets.clone();
        // Each row with such a prefix is among the lines that are due.
        targets.iter_mut().for_each(|target| *target = target.replace('#', "%23"));
        let set = self.set().strip_prefix("dispatcher-").and_then(|set| set.parse().ok());
        for server in self.installation.probed.iter().filter(|own| Some(own.id / 10) == set) {
            if self.reports.name_destination(server.id, "flags") {
                targets.retain(|target| !target.ends_with(&server.address()));
            }
        }
        if targets.is_empty() { Decision::NoTarget } else { Decision::Targets(targets) }
    }
}

fn variable(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect(name))
}

#[test]
fn kamailio_and_the_sbc_let_the_same_callers_reach_the_same_targets() {
    if !can_make_namespaces("imported callers") {
        return;
    }
    let net = Net::new(&["all"]);
    let ns = net.ns("all");
    let database = inside(&ns, || MariaDb::start_with(&["--port=3307"]));
    let modules =
        ["auth_db", "alias_db", "permissions", "dispatcher", "drouting", "lcr", "dialplan", "uac"];
    database.load_kamailio(&modules);
    database.sql(
        "create user reader@'127.0.0.1' identified by 'secret';
         grant select on sbc.* to reader@'127.0.0.1';",
    );
    let mut sources = vec![PHONE.to_owned()];
    for host in HOSTS.into_iter().chain([NEIGHBOUR]) {
        sources.extend(PORTS.into_iter().chain([OTHER_PORT]).map(|port| format!("{host}:{port}")));
    }
    let sockets = sources.iter().map(|source| {
        let socket = socket_in(&ns, source);
        socket.set_nonblocking(true).expect("a socket that does not block");
        (source.parse().expect("an address"), socket)
    });
    let servers = Servers { sockets: sockets.collect(), ns, database };

    let first = variable("IMPORT_SEED").unwrap_or(0);
    let seeds = first..first + variable("IMPORT_SEEDS").unwrap_or(6);
    let mut tally = BTreeMap::new();
    let differences: Vec<_> = seeds.filter_map(|seed| servers.compare(seed, &mut tally)).collect();
    println!("{tally:#?}");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    // Two servers that refuse everything would agree too.
    for kind in ["refused", "to a user", "to gateways"] {
        assert!(tally.contains_key(kind), "no call was {kind}");
    }
}
