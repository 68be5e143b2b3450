//! Converts `dbaliases`. The target of a row decides what it becomes:
//!
//! - a subscriber: an alias of that user;
//! - another number of the server itself: a user without a password, who forwards all calls;
//! - a user at another server: a route to that server.

use hashbrown::HashMap;
use sbc_contract::registrar::UserSettings;
use sbc_lists::users as file;

use super::{Users, is_name, reads_back, route_elsewhere};
use crate::import::Import;
use crate::plan::Keys;
use crate::row::{Row, Skip};
use crate::uri::{self, Peer, Uri};

const ALIAS: &str = "alias_username";

/// An alias of a user at another server.
struct Remote {
    alias: String,
    /// `None` if the row has no valid one.
    alias_domain: Option<String>,
    user: String,
    peer: Peer,
}

pub(super) fn convert(import: &mut Import<'_>, users: &mut Users) -> anyhow::Result<()> {
    let mut remotes = Vec::new();
    let mut domains_of_remotes: HashMap<String, Vec<Option<String>>> = HashMap::new();
    import.read("dbaliases", &[ALIAS, "username"], |row, _| {
        let host = row.text("domain");
        let is_own = users.is_own(host) || host.eq_ignore_ascii_case(row.text("alias_domain"));
        if is_own {
            let own = uri::domain(row.text("alias_domain"));
            let is_same = |domain: &Option<String>| {
                !users.has_tenants() || domain.is_none() || *domain == own
            };
            let earlier = domains_of_remotes.get(row.text(ALIAS));
            if earlier.is_some_and(|domains| domains.iter().any(is_same)) {
                return Err(Skip::new(ALIAS, "an earlier row has this alias"));
            }
            return add_local(row, users);
        }
        let remote = remote(row)?;
        if users.find(&remote.alias, row.text("alias_domain")).is_some() {
            return Err(Skip::new(ALIAS, "a subscriber has this name already"));
        }
        let own = users.served(row.text("alias_domain")).or(users.domains.first());
        let is_local =
            own.is_some_and(|own| users.aliases.contains(&users.key(&remote.alias, own)));
        let is_same = |domain: &Option<String>| domain.is_none() || *domain == remote.alias_domain;
        let earlier = domains_of_remotes.get(&remote.alias);
        if is_local || earlier.is_some_and(|domains| domains.iter().any(is_same)) {
            return Err(Skip::new(ALIAS, "an earlier row has this alias"));
        }
        let domains = domains_of_remotes.entry(remote.alias.clone()).or_default();
        domains.push(remote.alias_domain.clone());
        remotes.push(remote);
        Ok(())
    })?;
    for Remote { alias, alias_domain, user, peer } in remotes {
        // Carriers call the SBC's address, so the domain counts only where the name alone is not enough.
        let is_shared = domains_of_remotes[&alias].len() > 1;
        let is_extension = users.has_tenants()
            && alias_domain.as_deref().is_some_and(|domain| users.served(domain).is_some())
            && !sbc_contract::registrar::is_public_number(&alias);
        let domain = alias_domain.filter(|_| is_shared || is_extension);
        let route = route_elsewhere(&mut import.plan, &alias, &user, peer);
        let keys = Keys::new().with_list("domain", domain).and(route);
        import.plan.local_route(&format!("alias-{alias}"), keys);
        import.plan.local_numbers.insert(alias);
    }
    Ok(())
}

fn remote(row: &Row<'_>) -> Result<Remote, Skip> {
    let user = |column| match row.text(column) {
        text if uri::is_user(text) => Ok(text.to_owned()),
        _ => Err(Skip::new(column, "not a number or a plain name")),
    };
    Ok(Remote {
        alias: user(ALIAS)?,
        alias_domain: uri::domain(row.text("alias_domain")),
        user: user("username")?,
        peer: Uri::parse(row.text("domain")).map_err(|reason| Skip::new("domain", reason))?.peer,
    })
}

fn add_local(row: &Row<'_>, users: &mut Users) -> Result<(), Skip> {
    let (alias, name, host) = (row.text(ALIAS), row.text("username"), row.text("domain"));
    if users.rows.is_empty() {
        return Err(Skip::new("username", "it is a user of this server, which has no subscribers"));
    }
    let owner = users.find(name, host);
    let target_domain = match owner {
        Some(owner) => users.domain_of(owner),
        None => users.served(host).unwrap_or(&users.domains[0]),
    };
    let target_domain = target_domain.to_owned();
    let domain = users.served(row.text("alias_domain")).unwrap_or(&target_domain).clone();
    if !users.is_own(row.text("alias_domain")) {
        row.note(
            "alias_domain",
            "no subscriber is in it: the alias is in the domain of its target",
        );
    }
    let crosses_tenants = users.has_tenants() && domain != target_domain;
    let added = match owner {
        Some(owner) if !crosses_tenants => add_alias(users, owner, alias, &domain),
        Some(_) | None => {
            let name = owner.map_or(name, |owner| &users.rows[owner].name);
            let target =
                if crosses_tenants { format!("{name}@{target_domain}") } else { name.to_owned() };
            if !UserSettings::is_target(&target) || target == alias {
                return Err(Skip::new("username", "not a number or a user to forward to"));
            }
            row.note("username", "no subscriber of the alias's domain: the alias forwards to it");
            users.add(alias, &domain, forwarder(target))
        }
    };
    added.map_err(|reason| Skip::new(ALIAS, reason))
}

pub(super) fn add_alias(
    users: &mut Users,
    owner: usize,
    alias: &str,
    domain: &str,
) -> Result<(), &'static str> {
    let address = format!("{alias}@{domain}");
    let alone = file::Row {
        name: "user".to_owned(),
        realm: domain.to_owned(),
        aliases: vec![address.clone()],
        ..file::Row::default()
    };
    if !is_name(alias) || !reads_back(&alone) {
        return Err("not a name that an alias can have");
    }
    if alias.ends_with('*') {
        return Err("the SBC would read it as a block of numbers");
    }
    users.reserve(alias, domain)?;
    users.aliases.insert(users.key(alias, domain));
    users.rows[owner].aliases.push(address);
    Ok(())
}

/// A user who forwards all calls, and cannot log in.
fn forwarder(target: String) -> file::Row {
    file::Row {
        settings: UserSettings { always: Some(target.into()), ..UserSettings::default() },
        ..file::Row::default()
    }
}
