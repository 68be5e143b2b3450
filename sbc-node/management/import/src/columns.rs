//! Tells the columns of Kamailio and OpenSIPS from those that an operator has added, and decides
//! whether a row with added columns lets anybody in. Only the old script knows what such a column
//! means, so the row is closed unless its cell is a plain "on", or an option says so.

use std::collections::BTreeSet;
use std::str::FromStr;

use sbc_base::printable;

/// The columns of all known versions, besides [`REMARKS`].
const STANDARD: [(&str, &str); 17] = [
    ("address", "grp ip ip_addr mask port proto pattern tag context_info"),
    ("dbaliases", "alias_username alias_domain username domain"),
    (
        "dialplan",
        "dpid pr match_op match_exp match_len match_flags subst_exp repl_exp timerec disabled attrs",
    ),
    ("dispatcher", "setid destination socket state probe_mode flags weight priority attrs"),
    ("dr_carriers", "carrierid gwlist flags sort_alg state attrs"),
    ("dr_gateways", "gwid type address strip pri_prefix attrs probe_mode state socket"),
    ("dr_groups", "username domain groupid"),
    ("dr_gw_lists", "gwlist"),
    (
        "dr_rules",
        "ruleid groupid prefix timerec priority routeid gwlist sort_alg sort_profile attrs",
    ),
    (
        "lcr_gw",
        "lcr_id gw_name ip_addr hostname port params uri_scheme transport strip prefix tag flags \
         defunct",
    ),
    ("lcr_rule", "lcr_id prefix from_uri request_uri mt_tvalue stopper enabled"),
    ("lcr_rule_target", "lcr_id rule_id gw_id priority weight"),
    ("load_balancer", "group_id dst_uri resources probe_mode attrs"),
    (
        "registrant",
        "registrar proxy aor third_party_registrant username password binding_uri binding_params \
         expiry forced_socket cluster_shtag state",
    ),
    ("speed_dial", "username domain sd_username sd_domain new_uri fname lname"),
    (
        "subscriber",
        "username domain password ha1 ha1b ha1_sha256 ha1_sha512t256 rpid email_address",
    ),
    (
        "uacreg",
        "l_uuid l_username l_domain r_username r_domain realm auth_username auth_password auth_ha1 \
         auth_proxy expires flags reg_delay contact_addr contact_user socket",
    ),
];

/// Columns of any table that only describe their row. Old versions and control panels have them.
const REMARKS: &str =
    "id description created_at updated_at datetime_created last_modified first_name last_name";
/// The tables whose rows let callers in.
const OF_CALLERS: [&str; 8] = [
    "address",
    "dispatcher",
    "dr_gateways",
    "lcr_gw",
    "load_balancer",
    "registrant",
    "subscriber",
    "uacreg",
];

/// Words for the state of a row that counts, in the name of a column or in a cell.
const ON: [&str; 7] = ["activated", "active", "allow", "allowed", "enable", "enabled", "valid"];
/// Words that the name of a switch may have besides. Any other, as in `voicemail_enabled`, says that
/// the column is about something else than its row.
const NEUTRAL: [&str; 9] = ["account", "at", "calls", "flag", "is", "login", "on", "sip", "user"];
/// Words for the state of a row that does not count, in the name of a column or in a cell.
const OFF: [&str; 13] = [
    "banned",
    "barred",
    "blocked",
    "cancelled",
    "deactivated",
    "deleted",
    "disable",
    "disabled",
    "expired",
    "inactive",
    "locked",
    "suspended",
    "terminated",
];
/// The spellings of "no". MySQL sends a `BIT` as a byte, and has a date of zeros for "never".
const NO: [&str; 10] =
    ["", "0", "\0", "f", "false", "n", "no", "off", "none", "0000-00-00 00:00:00"];
const YES: [&str; 7] = ["1", "\u{1}", "t", "true", "y", "yes", "on"];

/// The added columns of a row, each with its cell.
pub type AddedCells = Vec<(String, String)>;

/// Whether a column of a converted table is in no version of Kamailio or OpenSIPS.
pub(crate) fn is_added(table: &str, column: &str) -> bool {
    let Some((_, standard)) = STANDARD.iter().find(|(own, _)| *own == table) else { return false };
    !standard.split(' ').chain(REMARKS.split(' ')).any(|own| own == column)
}

/// The operator's word on added columns.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Switches {
    /// Allows calls only for rows with this value in a custom column, such as subscriber.status=1.
    /// Repeat the option for more values.
    #[arg(long, value_name = "TABLE.COLUMN=VALUE")]
    pub require: Vec<Requirement>,
    /// Custom columns that do not affect who may call. A row with any other unknown column grants
    /// no access.
    #[arg(long, value_name = "TABLE.COLUMN,…", value_delimiter = ',')]
    pub ignore_column: Vec<Column>,
}

#[derive(Clone, Debug)]
pub struct Column {
    pub table: String,
    pub name: String,
}

#[derive(Clone, Debug)]
pub struct Requirement {
    pub column: Column,
    value: String,
}

impl FromStr for Column {
    type Err = String;

    fn from_str(text: &str) -> Result<Column, Self::Err> {
        let text = text.trim().to_lowercase();
        let (table, name) = text.split_once('.').ok_or("name a column as subscriber.status")?;
        if !OF_CALLERS.contains(&table) {
            return Err(format!(
                "name a table of callers by its standard name: {}",
                OF_CALLERS.join(", ")
            ));
        }
        Ok(Column { table: table.to_owned(), name: name.to_owned() })
    }
}

impl FromStr for Requirement {
    type Err = String;

    fn from_str(text: &str) -> Result<Requirement, Self::Err> {
        let (column, value) = text.split_once('=').ok_or("write it as subscriber.status=1")?;
        Ok(Requirement { column: column.parse()?, value: value.to_owned() })
    }
}

/// The meaning of a cell of an added column for the callers of its row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    On,
    Off,
    NotAsRequired,
    Unknown,
}

/// The columns that have closed rows because nobody has said what they mean, as `TABLE.COLUMN`.
#[derive(Default)]
pub struct UnknownColumns(BTreeSet<String>);

impl UnknownColumns {
    /// A sentence for the operator, if there are any.
    pub(crate) fn advice(&self) -> Option<String> {
        let columns: Vec<&str> = self.0.iter().map(String::as_str).collect();
        let advice = format!(
            "Rows with columns that the import does not know let nobody in. Give --require \
             TABLE.COLUMN=VALUE for each switch among them, and for the others --ignore-column {}",
            columns.join(",")
        );
        (!columns.is_empty()).then(|| printable::line(&advice).to_string())
    }
}

impl Switches {
    /// The first column that keeps a row from calling, and the reason for the report.
    pub(crate) fn refusal<'c>(
        &self,
        table: &str,
        cells: &'c AddedCells,
        unknown: &mut UnknownColumns,
    ) -> Option<(&'c str, &'static str)> {
        let mut first = None;
        for (name, cell) in cells {
            let reason = match self.reading(table, name, cell) {
                Reading::On => continue,
                Reading::Off => {
                    "it seems to switch the row off, so the row lets nobody in (see --ignore-column)"
                }
                Reading::NotAsRequired => {
                    "it lacks the value of --require, so the row lets nobody in"
                }
                Reading::Unknown => {
                    unknown.0.insert(format!("{table}.{name}"));
                    "its meaning is not known, so the row lets nobody in (see --ignore-column)"
                }
            };
            first = first.or(Some((name.as_str(), reason)));
        }
        first
    }

    fn reading(&self, table: &str, name: &str, cell: &str) -> Reading {
        let is_this = |column: &Column| column.table == table && column.name == name;
        let mut required = self.require.iter().filter(|own| is_this(&own.column)).peekable();
        if required.peek().is_some() {
            let fits = required.any(|own| own.value == cell);
            return if fits { Reading::On } else { Reading::NotAsRequired };
        }
        if self.ignore_column.iter().any(is_this) {
            return Reading::On;
        }
        usual_reading(name, &cell.to_ascii_lowercase())
    }
}

/// Reads the usual switches, such as `enabled` = 0, `is_blocked` = 1 and `status` = `suspended`.
fn usual_reading(column: &str, cell: &str) -> Reading {
    let name: Vec<&str> = column.split('_').filter(|word| !NEUTRAL.contains(word)).collect();
    let [name] = *name else { return Reading::Unknown };
    let (is_yes, is_no) = (YES.contains(&cell), NO.contains(&cell));
    match name {
        // OpenSIPS's SoftSwitch has the kinds of calls that a user may make there.
        "acls" if is_no || OFF.contains(&cell) => Reading::Off,
        "acls" => Reading::On,
        // A number may stand for any state.
        "state" | "status" if ON.contains(&cell) => Reading::On,
        "state" | "status" if OFF.contains(&cell) => Reading::Off,
        _ if ON.contains(&name) && (is_yes || ON.contains(&cell)) => Reading::On,
        _ if ON.contains(&name) && (is_no || OFF.contains(&cell)) => Reading::Off,
        _ if OFF.contains(&name) && is_no => Reading::On,
        _ if OFF.contains(&name) => Reading::Off,
        _ => Reading::Unknown,
    }
}
