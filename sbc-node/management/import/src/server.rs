//! Recognises the program that a database belongs to, and checks the versions of its tables.

use crate::import::Import;
use crate::report::RowLocation;

/// The program that the database belongs to. Some columns of the same name differ in meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Server {
    Kamailio,
    #[value(name = "opensips")]
    OpenSips,
}

/// Columns that only the tables of one program have.
const SIGNS: [(Server, &str, &str); 16] = [
    (Server::Kamailio, "version", "id"),
    (Server::Kamailio, "address", "ip_addr"),
    (Server::Kamailio, "dr_gw_lists", "gwlist"),
    (Server::Kamailio, "lcr_gw", "lcr_id"),
    (Server::Kamailio, "location", "ruid"),
    (Server::Kamailio, "uacreg", "l_uuid"),
    (Server::OpenSips, "address", "ip"),
    (Server::OpenSips, "dialplan", "disabled"),
    (Server::OpenSips, "dialplan", "match_flags"),
    (Server::OpenSips, "dispatcher", "weight"),
    (Server::OpenSips, "dr_carriers", "carrierid"),
    (Server::OpenSips, "dr_gateways", "probe_mode"),
    (Server::OpenSips, "load_balancer", "dst_uri"),
    (Server::OpenSips, "location", "contact_id"),
    (Server::OpenSips, "registrant", "aor"),
    (Server::OpenSips, "subscriber", "ha1_sha256"),
];

/// The tables that are converted, each with the newest version that is known of Kamailio and of
/// OpenSIPS.
const NEWEST: [(&str, u32, u32); 16] = [
    ("address", 6, 5),
    ("dbaliases", 1, 2),
    ("dialplan", 2, 5),
    ("dispatcher", 4, 9),
    ("dr_carriers", 3, 3),
    ("dr_gateways", 3, 6),
    ("dr_gw_lists", 1, 1),
    ("dr_rules", 3, 4),
    ("lcr_gw", 3, 3),
    ("lcr_rule", 3, 3),
    ("lcr_rule_target", 1, 1),
    ("load_balancer", 3, 3),
    ("registrant", 3, 3),
    ("speed_dial", 2, 3),
    ("subscriber", 7, 8),
    ("uacreg", 5, 5),
];

impl Server {
    /// The program whose columns the database has more of.
    pub(crate) fn of(import: &Import<'_>) -> Server {
        let signs = |server| {
            let own = SIGNS.iter().filter(|sign| sign.0 == server);
            own.filter(|(_, table, column)| import.has_column(table, column)).count()
        };
        match signs(Server::OpenSips) > signs(Server::Kamailio) {
            true => Server::OpenSips,
            false => Server::Kamailio,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Server::Kamailio => "Kamailio",
            Server::OpenSips => "OpenSIPS",
        }
    }
}

/// The standard names of all tables that are read.
pub(crate) fn tables() -> impl Iterator<Item = &'static str> {
    NEWEST.iter().map(|(table, ..)| *table).chain(["domain", "dr_groups", "location", "version"])
}

/// Whether the database has any table that is converted.
pub(crate) fn has_known_table(import: &Import<'_>) -> bool {
    NEWEST.iter().any(|(table, ..)| import.has_table(table))
}

/// Reports tables of an unknown version, and those that the account cannot see. It follows the
/// converters, which go by the columns alone.
pub(crate) fn check_versions(import: &mut Import<'_>) {
    let mut versions = Vec::new();
    let read = import.look_at("version", |row| {
        let known = NEWEST.iter().find(|known| known.0 == row.text("table_name"));
        versions.extend(known.zip(row.text("table_version").parse::<u32>().ok()));
    });
    if let Err(error) = read {
        import.report.skip_table("version", format!("{error:#}"));
    }
    for (&(table, kamailio, opensips), version) in versions {
        if !import.has_table(table) {
            let reason =
                "the table version lists it, but it is missing or hidden from this account";
            import.report.skip_table(table, reason);
            continue;
        }
        import.report.version(table, version);
        let newest = if import.server == Server::Kamailio { kamailio } else { opensips };
        if version > newest && import.report.has_rows(table) {
            let reason = format!("the newest known version is {newest}: read by its column names");
            let location = RowLocation { table, id: String::new() };
            import.report.note(&location, "version", &version.to_string(), reason);
        }
    }
}
