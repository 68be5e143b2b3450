//! Converts `subscriber`. Its domains decide whether the registrar has one realm or tenants.

use sbc_core::registrar::UserSettings;
use sbc_files::users as file;

use super::Users;
use super::password::Stored;
use crate::import::Import;
use crate::options::Options;
use crate::report::{Place, Report};
use crate::row::{Row, Skip};
use crate::uri;

struct Subscriber {
    place: Place,
    name: String,
    /// As the row spells it, because an HA1 depends on that; may be empty.
    written_domain: String,
    stored: Stored,
    caller_id: Option<String>,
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
            place: row.place(),
            name: row.text("username").to_owned(),
            written_domain,
            stored: Stored::of(row)?,
            caller_id: caller_id(row),
        });
        Ok(())
    })?;
    if subscribers.is_empty() {
        return Ok(Users::default());
    }
    let mut users = registrar(&subscribers, options);
    for subscriber in subscribers {
        add(&mut users, subscriber, options, &mut import.report);
    }
    Ok(users)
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

fn add(users: &mut Users, subscriber: Subscriber, options: &Options, report: &mut Report) {
    let Subscriber { place, name, written_domain, stored, caller_id } = subscriber;
    let own = uri::domain(&written_domain).filter(|_| options.domain.is_none());
    let domain = own.unwrap_or_else(|| users.domains[0].clone());
    let realm = users.realm.clone().unwrap_or_else(|| domain.clone());
    let hashes = stored.hashes(&name, &realm, options.prefer_ha1);
    let (md5, sha256) = (hashes.md5, hashes.sha256);
    let user = file::Row { md5, sha256, caller_id, ..file::Row::default() };
    if let Err(reason) = users.add(&name, &domain, user) {
        return report.skip(&place, "username", &name, reason);
    }
    if let Some((column, reason)) = hashes.doubt {
        report.note(&place, column, "", reason);
    }
    if hashes.are_stored && options.realm.is_none() && realm != written_domain {
        let reason = "the realm is not this domain, so ha1 may not fit (see --realm)";
        report.note(&place, "domain", &written_domain, reason);
    } else if written_domain.is_empty() && options.domain.is_none() {
        let reason = format!("empty: the user is in {domain} (see --domain)");
        report.note(&place, "domain", "", reason);
    }
    if name != name.to_lowercase() {
        report.note(&place, "username", &name, "phones and callers must write its capitals too");
    }
}

/// The number in `rpid`, which is a bare number or a header value such as
/// `"Name" <sip:+4930123@host>;party=calling`.
fn caller_id(row: &Row<'_>) -> Option<String> {
    let text = Some(row.text("rpid")).filter(|text| !text.is_empty())?;
    let address = text.split_once('<').map_or(text, |(_, rest)| rest);
    let bare = ["sip:", "sips:", "tel:"].iter().find_map(|scheme| address.strip_prefix(scheme));
    let number = bare.unwrap_or(address).split(['@', ';', '>']).next().unwrap_or_default();
    if !number.is_ascii() || !UserSettings::is_target(number) {
        row.note("rpid", "it has no number or user name for the caller ID");
        return None;
    }
    Some(number.to_owned())
}
