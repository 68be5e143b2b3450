//! Converts `subscriber`. Its domains decide whether the registrar has one realm or tenants.

use sbc_lists::users as file;
use sbc_policy::users::caller_id_of_rpid;

use super::Users;
use super::password::{Hashes, Stored};
use crate::columns::AddedCells;
use crate::import::Import;
use crate::options::Options;
use crate::report::RowLocation;
use crate::row::{Row, Skip};
use crate::uri;

struct Subscriber {
    location: RowLocation,
    name: String,
    /// As the row spells it, because an HA1 depends on that; may be empty.
    written_domain: String,
    stored: Stored,
    caller_id: Option<String>,
    added: AddedCells,
}

/// The columns that some subscribers fill. Control panels suspend a subscriber by emptying the one
/// that the server reads.
#[derive(Clone, Copy)]
struct InUse {
    ha1: bool,
    password: bool,
}

pub(super) fn read(import: &mut Import<'_>, options: &Options) -> anyhow::Result<Users> {
    let mut subscribers = Vec::new();
    import.read("subscriber", &["username"], |row, _| {
        let written_domain = row.text("domain").to_owned();
        let is_valid = written_domain.is_empty() || uri::domain(&written_domain).is_some();
        if !is_valid && options.domain.is_none() {
            return Err(Skip::new("domain", "not a host name or an IPv4 address (see --domain)"));
        }
        subscribers.push(Subscriber {
            location: row.location(),
            name: row.text("username").to_owned(),
            written_domain,
            stored: Stored::of(row),
            caller_id: caller_id(row),
            added: row.added(),
        });
        Ok(())
    })?;
    if subscribers.is_empty() {
        return Ok(Users::default());
    }
    let mut users = registrar(&subscribers, options);
    let in_use = InUse {
        ha1: subscribers.iter().any(|subscriber| subscriber.stored.has_ha1),
        password: subscribers.iter().any(|subscriber| subscriber.stored.has_password()),
    };
    for subscriber in subscribers {
        add(&mut users, subscriber, in_use, options, import);
    }
    Ok(users)
}

impl Subscriber {
    /// The emptied column that keeps it from logging in, and the reason for the report.
    fn lock(&self, in_use: InUse, options: &Options) -> Option<(&str, &'static str)> {
        if !self.stored.has_password() && (options.prefer_password || !self.stored.has_hash()) {
            return Some(("password", "it holds no password, so the user cannot log in"));
        }
        let is_emptied = !self.stored.has_hash() || (in_use.ha1 && !self.stored.has_ha1);
        if options.prefer_ha1 && is_emptied {
            return Some(("ha1", "it holds no hash, so the user cannot log in"));
        }
        None
    }

    /// The same for a column that may have kept it out, if the old server read that one.
    fn doubt(&self, in_use: InUse, options: &Options) -> Option<(&str, &'static str)> {
        const REASON: &str = "empty, unlike in other rows, yet the user can log in (see \
                              --prefer-ha1, --prefer-password)";
        if options.prefer_ha1 || options.prefer_password {
            None
        } else if in_use.ha1 && !self.stored.has_hash() {
            Some(("ha1", REASON))
        } else if in_use.password && !self.stored.has_password() {
            Some(("password", REASON))
        } else {
            None
        }
    }
}

/// The domains and the realm, without any user.
fn registrar(subscribers: &[Subscriber], options: &Options) -> Users {
    let mut users = Users::default();
    // The spelling of each domain in its first row.
    let mut spellings = Vec::new();
    for written in subscribers.iter().map(|subscriber| &subscriber.written_domain) {
        if let Some(domain) = uri::domain(written)
            && users.own_hosts.insert(domain.clone())
        {
            users.domains.push(domain);
            spellings.push(written);
        }
    }
    if let Some(domain) = &options.domain {
        users.domains = vec![domain.clone()];
    } else if users.domains.is_empty() {
        let own = options.addresses().into_iter().find(|address| address.is_ipv4());
        users.domains.push(own.map_or("localhost".to_owned(), |address| address.ip().to_string()));
    }
    users.realm = match (&options.realm, &*spellings, &*users.domains) {
        (Some(realm), _, _) => Some(realm.clone()),
        (None, [only], _) => Some((*only).clone()),
        (None, _, [only]) => Some(only.clone()),
        (None, _, _) => None,
    };
    users
}

fn add(
    users: &mut Users,
    subscriber: Subscriber,
    in_use: InUse,
    options: &Options,
    Import { plan, report, .. }: &mut Import<'_>,
) {
    let table = subscriber.location.table;
    let refusal = options.switches.refusal(table, &subscriber.added, &mut plan.unknown_columns);
    let lock = subscriber.lock(in_use, options).or(refusal);
    let is_locked = lock.is_some();
    let finding = lock.or_else(|| subscriber.doubt(in_use, options));
    let finding = finding.map(|(column, reason)| (column.to_owned(), reason));
    let Subscriber { location, name, written_domain, stored, caller_id, .. } = subscriber;
    let own = uri::domain(&written_domain).filter(|_| options.domain.is_none());
    let domain = own.unwrap_or_else(|| users.domains[0].clone());
    let realm = users.realm.clone().unwrap_or_else(|| domain.clone());
    // A suspended user stays, or else calls for it and its aliases would go to a carrier.
    let hashes = match is_locked {
        true => Hashes::NONE,
        false => stored.hashes(&name, &realm, options.prefer_ha1),
    };
    let (md5, sha256) = (hashes.md5, hashes.sha256);
    let user = file::Row { md5, sha256, caller_id, ..file::Row::default() };
    if let Err(reason) = users.add(&name, &domain, user) {
        return report.skip(&location, "username", &name, reason);
    }
    if let Some((column, reason)) = finding {
        report.note(&location, &column, "", reason);
    }
    if let Some((column, reason)) = hashes.doubt {
        report.note(&location, column, "", reason);
    }
    if hashes.are_stored && options.realm.is_none() && realm != written_domain {
        let reason = "the realm is not this domain, so ha1 may not fit (see --realm)";
        report.note(&location, "domain", &written_domain, reason);
    } else if written_domain.is_empty() && options.domain.is_none() {
        let reason = format!("empty: the user is in {domain} (see --domain)");
        report.note(&location, "domain", "", reason);
    }
    if name != name.to_lowercase() {
        report.note(&location, "username", &name, "phones and callers must write its capitals too");
    }
}

fn caller_id(row: &Row<'_>) -> Option<String> {
    let text = Some(row.text("rpid")).filter(|text| !text.is_empty())?;
    let number = caller_id_of_rpid(text);
    if number.is_none() {
        row.note("rpid", "it has no number or user name for the caller ID");
    }
    number.map(str::to_owned)
}
