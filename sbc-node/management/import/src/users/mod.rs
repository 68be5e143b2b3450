//! Converts the tables about users into the registrar, its users file and its speed dials.

mod aliases;
pub(crate) mod bridge;
mod cpl;
mod domain_aliases;
mod inline;
pub(crate) mod location;
mod password;
mod speed_dials;
mod subscribers;

use anyhow::ensure;
use hashbrown::{HashMap, HashSet};
use sbc_base::printable;
use sbc_contract::registrar::is_public_number;
use sbc_files::tables::Text;
use sbc_lists::users as file;
use sbc_lists::users::Edit;

use crate::import::Import;
use crate::options::Options;
use crate::plan::{Keys, PHONES, Plan};
use crate::row::Skip;
use crate::uri::{self, Peer};

const FILE: &str = "users";
/// Numbers that are tried for a new alias.
const TRIES_MAX: usize = 100;

pub(crate) fn read(import: &mut Import<'_>, options: &Options) -> anyhow::Result<Users> {
    let mut users = subscribers::read(import, options)?;
    read_own_hosts(import, options, &mut users)?;
    users.speed_dials = speed_dials::convert(import, &users)?;
    aliases::convert(import, &mut users)?;
    cpl::convert(import, &users)?;
    for row in &users.rows {
        let aliases = row.aliases.iter().filter_map(|alias| alias.split('@').next());
        import.plan.local_numbers.extend(aliases.chain([row.name.as_str()]).map(str::to_owned));
    }
    Ok(users)
}

/// Writes the users file, and adds the registrar with its routes.
pub(crate) fn write(
    users: Users,
    import: &mut Import<'_>,
    options: &Options,
) -> anyhow::Result<()> {
    if users.rows.is_empty() {
        ensure!(options.old_server.is_none(), "--old-server: there are no subscribers");
        return Ok(());
    }
    let Import { plan, report, .. } = import;
    let mut registrar = Keys::new().with("trunk", PHONES).with_list("domains", &users.domains);
    registrar = match &users.realm {
        Some(realm) => registrar.with("realm", realm),
        None => registrar.with("tenants", true),
    };
    registrar = registrar.and(domain_aliases::keys(&users, options)?);
    registrar = registrar.with_list("algorithms", users.algorithms());
    if options.inline_users {
        inline::add(&users, plan, report);
    } else {
        let rows: Vec<_> = users.rows.iter().map(with_hash).collect();
        file::import(&plan.path(FILE), &rows)?;
        registrar = registrar.with("users-file", FILE);
    }
    if let Some(file) = &users.speed_dials {
        registrar = registrar.with("speed-dials", file);
    }
    plan.registrar = Some(registrar);
    if let Some(old) = options.old_server {
        ensure!(!options.addresses().contains(&old), "--old-server is an address of the SBC");
        bridge::add_routes(&users, old, options, plan);
        return Ok(());
    }
    let to_users = Keys::new().with("for-users", true).with("target", PHONES);
    if users.has_tenants() {
        // The domains of the old server could call each other.
        let open = Keys::new().with_list("domain", &users.domains).and(to_users.clone());
        plan.local_route("users-across-domains", open);
    }
    plan.local_route("users", to_users);
    Ok(())
}

/// Notes the hosts under which the old server knew itself.
fn read_own_hosts(
    import: &mut Import<'_>,
    options: &Options,
    users: &mut Users,
) -> anyhow::Result<()> {
    let addresses = options.addresses().into_iter().chain(options.old_server);
    users.own_hosts.extend(addresses.map(|address| address.ip().to_string()));
    users.own_hosts.extend(options.domain_alias.iter().map(|alias| alias.host.clone()));
    import.read("domain", &["domain"], |row, _| {
        row.ignore(&["did", "last_modified"]);
        let host = uri::host(row.text("domain")).ok_or(Skip::new("domain", "not a domain"))?;
        let is_alias =
            users.domains.len() == 1 || options.domain_alias.iter().any(|alias| alias.host == host);
        if !is_alias && !users.domains.contains(&host) {
            row.note("domain", "no subscriber is in it, so it is not served (see --domain-alias)");
        }
        users.own_hosts.insert(host);
        Ok(())
    })
}

/// The users so far. No `Debug`: it holds credentials.
#[derive(Default)]
pub(crate) struct Users {
    /// Those that cannot log in have no HA1.
    rows: Vec<file::Row>,
    /// The name of the file of speed dials.
    speed_dials: Option<String>,
    /// The domains served.
    domains: Vec<String>,
    /// The realm of all domains; `None` if each is a tenant, and its own realm.
    realm: Option<String>,
    /// Other hosts that mean the server itself.
    own_hosts: HashSet<String>,
    /// The index of each user, by the key that the registrar has for it.
    keys: HashMap<String, usize>,
    /// The same by keys in lower case, as MySQL compares them; the first user wins.
    folded_keys: HashMap<String, usize>,
    /// The keys of all aliases.
    aliases: HashSet<String>,
    /// The tenant that has each public number.
    numbers: HashMap<String, String>,
}

impl Users {
    /// The user part under which a carrier reaches a user at the SBC's address. Among tenants only a
    /// number says whose it is, so the user gets an alias that nobody dials.
    pub(crate) fn name_for_carrier(&mut self, name: &str, host: &str) -> String {
        let Some(owner) = self.find(name, host).filter(|_| self.has_tenants()) else {
            return name.to_owned();
        };
        let domain = self.domain_of(owner).to_owned();
        let mut numbers =
            (self.aliases.len() + 1..).take(TRIES_MAX).map(|count| format!("00000000{count}"));
        let free = numbers.find(|number| aliases::add_alias(self, owner, number, &domain).is_ok());
        free.unwrap_or_else(|| name.to_owned())
    }

    fn has_tenants(&self) -> bool {
        self.realm.is_none() && !self.domains.is_empty()
    }

    fn key(&self, name: &str, domain: &str) -> String {
        if self.has_tenants() { format!("{name}@{domain}") } else { name.to_owned() }
    }

    /// The served domain with this name.
    fn served(&self, host: &str) -> Option<&String> {
        self.domains.iter().find(|domain| domain.eq_ignore_ascii_case(host))
    }

    /// Whether a host, which may be empty, means the server itself.
    fn is_own(&self, host: &str) -> bool {
        let is_listed = uri::host(host).is_some_and(|host| self.own_hosts.contains(&host));
        host.is_empty() || is_listed || self.served(host).is_some()
    }

    /// The index of a user. With tenants, a host that is not served stands for the first one.
    fn find(&self, name: &str, host: &str) -> Option<usize> {
        let key = self.key(name, self.served(host).or(self.domains.first())?);
        self.keys.get(&key).or(self.folded_keys.get(&key.to_lowercase())).copied()
    }

    /// The domain of a user's first address.
    fn domain_of(&self, index: usize) -> &str {
        let row = &self.rows[index];
        let own = row.addresses.first().and_then(|address| address.rsplit('@').next());
        own.unwrap_or(if self.has_tenants() { &row.realm } else { &self.domains[0] })
    }

    /// Reserves the name of a user or an alias. The error is a reason for the report.
    fn reserve(&mut self, name: &str, domain: &str) -> Result<(), &'static str> {
        let key = self.key(name, domain);
        if self.keys.contains_key(&key) {
            return Err("a subscriber has this name already");
        }
        if self.aliases.contains(&key) {
            return Err("an earlier row has this alias");
        }
        if self.has_tenants() && is_public_number(name) {
            let owner = self.numbers.entry(name.to_owned()).or_insert_with(|| domain.to_owned());
            if owner != domain {
                return Err("another domain has this number, and calls could not tell them apart");
            }
        }
        Ok(())
    }

    /// Adds a user with these credentials and settings.
    fn add(&mut self, name: &str, domain: &str, user: file::Row) -> Result<(), &'static str> {
        let realm = self.realm.as_deref().unwrap_or(domain).to_owned();
        let mut row = file::Row { name: name.to_owned(), realm, ..user };
        if !self.has_tenants() && self.domains.len() > 1 {
            row.addresses = vec![format!("{name}@{domain}")];
        }
        // Among tenants, a call from outside finds a number only among the aliases.
        let digits = name.strip_prefix('+').unwrap_or(name);
        let is_number = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
        if self.has_tenants() && is_number && is_public_number(name) {
            row.aliases.push(format!("{name}@{domain}"));
        }
        if !is_name(name) || !reads_back(&row) {
            return Err("not a name that a user can have");
        }
        self.reserve(name, domain)?;
        let key = self.key(name, domain);
        self.folded_keys.entry(key.to_lowercase()).or_insert(self.rows.len());
        self.keys.insert(key, self.rows.len());
        self.rows.push(row);
        Ok(())
    }

    /// MD5 alone if that serves all users: some phones fail at a challenge that they do not know.
    fn algorithms(&self) -> Vec<&'static str> {
        let real = || self.rows.iter().filter(|row| can_log_in(row));
        if real().all(|row| row.md5.is_some()) {
            vec!["MD5"]
        } else if real().all(|row| row.sha256.is_some()) {
            vec!["SHA-256"]
        } else {
            vec!["MD5", "SHA-256"]
        }
    }
}

/// Whether a text can be the user part of an address of record, which ends at a `;`.
fn is_name(name: &str) -> bool {
    let is_odd = |c: char| c.is_whitespace() || matches!(c, '@' | ';');
    !name.is_empty() && !name.contains(is_odd) && printable::line(name) == name
}

fn can_log_in(row: &file::Row) -> bool {
    row.md5.is_some() || row.sha256.is_some()
}

/// A users file demands an HA1. Whoever knows one can log in, so a stand-in must be random.
fn with_hash(row: &file::Row) -> file::Row {
    let mut row = row.clone();
    if !can_log_in(&row) {
        let random = || format!("{:032x}", rand::random::<u128>());
        (row.md5, row.sha256) = (Some(random()), Some(random() + &random()));
    }
    row
}

/// Whether the node reads the line of a user as it was meant.
fn reads_back(row: &file::Row) -> bool {
    let row = &with_hash(row);
    let empty = Text { text: String::new(), guessed: false };
    let line = file::edited(&empty, &Edit::Add(row.clone())).ok();
    let text = line.and_then(|line| Text::of(line.into_bytes()).ok());
    text.is_some_and(|text| matches!(&*file::rows(&text).0, [(_, read)] if read == row))
}

/// The keys of a route that sends calls for one name to a user at another server.
fn route_elsewhere(plan: &mut Plan, dialled: &str, user: &str, peer: Peer) -> Keys {
    let trunk = plan.trunk(&peer.host.clone(), peer, Keys::new()).name.clone();
    Keys::new()
        .with("ruri-regex", format!("^{}$", regex::escape(dialled)))
        .with("strip", i64::try_from(dialled.len()).unwrap_or(i64::MAX))
        .with("prepend", user)
        .with("target", trunk)
}
