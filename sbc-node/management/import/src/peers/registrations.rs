//! Converts `uacreg` of Kamailio and `registrant` of OpenSIPS. Each account becomes a trunk that
//! registers, and a set with the route to it.

use std::io::{self, Write as _};
use std::ops::RangeInclusive;

use hashbrown::HashSet;

use super::{note_socket, peer};
use crate::columns::AddedCells;
use crate::import::Import;
use crate::plan::{Admission, Keys, Login, Origin, Party, Plan, create_private, is_literal};
use crate::report::RowLocation;
use crate::row::{Row, Skip};
use crate::uri::{self, Peer, Uri};
use crate::users::Users;

/// The bit of Kamailio's `flags` for an account that is switched off.
const DISABLED: u32 = 1;
/// The times that `[[trunk.register]]` may ask for.
const EXPIRES_S: RangeInclusive<u32> = 10..=604_800;
/// The realm of credentials that answer every challenge of their trunk.
const ANY_REALM: &str = "*";

/// No `Debug`: it holds a password.
struct Account {
    /// `uacreg-7`, after the table and the row.
    name: String,
    /// As written: a port, even the default one, narrows the source of its calls.
    peer: Peer,
    user: String,
    domain: String,
    /// The host of the Request-URI, with its port.
    registrar: Peer,
    /// The user that incoming calls are for.
    contact_user: String,
    expires_s: Option<u32>,
    credentials: Option<Credentials>,
}

struct Credentials {
    realm: String,
    username: String,
    secret: Secret,
}

enum Secret {
    Password(String),
    Ha1(String),
}

pub(crate) fn convert(import: &mut Import<'_>, users: &mut Users) -> anyhow::Result<()> {
    let mut accounts = Vec::new();
    let mut seen = HashSet::new();
    let mut names = HashSet::new();
    let mut add = |row: &Row<'_>, mut account: Account| {
        let server = account.peer.clone().normalized();
        if !seen.insert((account.user.clone(), account.domain.clone(), server)) {
            return Err(Skip::new("", "an earlier row registers this address at this server"));
        }
        let id = row.location().id.parse::<u32>().map_or(String::new(), |id| format!("-{id}"));
        account.name.push_str(&id);
        if !names.insert(account.name.clone()) {
            account.name = format!("{}-row{}", account.name, accounts.len() + 1);
        }
        account.contact_user = users.name_for_carrier(&account.contact_user, row.text("l_domain"));
        accounts.push((account, row.location(), row.added()));
        Ok(())
    };
    import.read("uacreg", &["r_username", "r_domain"], |row, _| add(row, of_kamailio(row)?))?;
    import.read("registrant", &["registrar", "aor"], |row, _| add(row, of_opensips(row)?))?;
    for (account, location, added) in accounts {
        add_trunk(&mut import.plan, account, location, added)?;
    }
    Ok(())
}

fn of_kamailio(row: &Row<'_>) -> Result<Account, Skip> {
    if row.number::<u32>("flags")?.unwrap_or(0) & DISABLED != 0 {
        return Err(Skip::new("flags", "the account is disabled"));
    }
    // The SBC has a Contact of its own, by which it recognises the account.
    row.ignore(&["l_uuid"]);
    note_socket(row, "socket");
    let user = user("r_username", row.text("r_username"))?;
    let registrar = peer(row, "r_domain")?;
    let has_proxy = !row.text("auth_proxy").is_empty();
    let secret = match (row.text("auth_ha1"), row.exact("auth_password")) {
        ("", "") => None,
        ("", text) => Some(password("auth_password", text)?),
        (hash, _) => Some(ha1(hash).ok_or(Skip::new("auth_ha1", "not a hash of MD5"))?),
    };
    Ok(Account {
        name: "uacreg".to_owned(),
        peer: if has_proxy { peer(row, "auth_proxy")? } else { registrar.clone() },
        domain: host_port(&registrar),
        registrar,
        contact_user: contact_user(row, "l_username", row.text("l_username"), &user),
        expires_s: expires_s(row, "expires")?,
        credentials: credentials(row, "auth_username", &user, secret)?,
        user,
    })
}

fn of_opensips(row: &Row<'_>) -> Result<Account, Skip> {
    if row.number::<u32>("state")?.unwrap_or(0) != 0 {
        return Err(Skip::new("state", "the account is disabled"));
    }
    // In a cluster, one node registers by itself.
    row.ignore(&["cluster_shtag"]);
    note_socket(row, "forced_socket");
    let aor = Uri::parse(row.text("aor")).map_err(|reason| Skip::new("aor", reason))?;
    let user = user("aor", &aor.user)?;
    let registrar = peer(row, "registrar")?;
    let has_proxy = !row.text("proxy").is_empty();
    let binding = Uri::parse(row.text("binding_uri")).map(|uri| uri.user).unwrap_or_default();
    let secret = match row.exact("password") {
        "" => None,
        text => Some(text.strip_prefix("0x").and_then(ha1).map_or(password("password", text), Ok)?),
    };
    Ok(Account {
        name: "registrant".to_owned(),
        peer: if has_proxy { peer(row, "proxy")? } else { registrar.clone() },
        domain: host_port(&aor.peer),
        registrar,
        contact_user: contact_user(row, "binding_uri", &binding, &user),
        expires_s: expires_s(row, "expiry")?,
        credentials: credentials(row, "username", &user, secret)?,
        user,
    })
}

fn is_user(text: &str) -> bool {
    uri::is_user(text) && !text.contains('#')
}

fn user(column: &'static str, text: &str) -> Result<String, Skip> {
    match is_user(text) {
        true => Ok(text.to_owned()),
        false => Err(Skip::new(column, "the user is not a number or a plain name")),
    }
}

fn contact_user(row: &Row<'_>, column: &'static str, local: &str, remote: &str) -> String {
    if !local.is_empty() && !is_user(local) {
        row.note(column, "not a number or a plain name: calls arrive for the remote user");
    }
    if is_user(local) { local } else { remote }.to_owned()
}

fn host_port(peer: &Peer) -> String {
    Peer { transport: None, ..peer.clone() }.to_string()
}

fn expires_s(row: &Row<'_>, column: &'static str) -> Result<Option<u32>, Skip> {
    let Some(written) = row.number::<u32>(column)?.filter(|seconds| *seconds > 0) else {
        return Ok(None);
    };
    if !EXPIRES_S.contains(&written) {
        row.note(column, "the SBC asks for 10 seconds to 7 days");
    }
    Ok(Some(written.clamp(*EXPIRES_S.start(), *EXPIRES_S.end())))
}

fn ha1(text: &str) -> Option<Secret> {
    let is_md5 = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
    is_md5.then(|| Secret::Ha1(text.to_ascii_lowercase()))
}

fn password(column: &'static str, text: &str) -> Result<Secret, Skip> {
    match text.contains(char::is_control) {
        true => Err(Skip::new(column, "it has a line break or another control character")),
        false => Ok(Secret::Password(text.to_owned())),
    }
}

fn credentials(
    row: &Row<'_>,
    column: &'static str,
    user: &str,
    secret: Option<Secret>,
) -> Result<Option<Credentials>, Skip> {
    let username = Some(row.text(column)).filter(|text| !text.is_empty()).unwrap_or(user);
    let realm = Some(row.text("realm")).filter(|text| !text.is_empty()).unwrap_or(ANY_REALM);
    let Some(secret) = secret else { return Ok(None) };
    for (column, text) in [(column, username), ("realm", realm)] {
        if !uri::is_realm(text) {
            return Err(Skip::new(column, "it has characters that a digest cannot carry"));
        }
    }
    Ok(Some(Credentials { realm: realm.to_owned(), username: username.to_owned(), secret }))
}

fn add_trunk(
    plan: &mut Plan,
    account: Account,
    location: RowLocation,
    added: AddedCells,
) -> io::Result<()> {
    let Account { name, peer, user, domain, registrar, contact_user, expires_s, credentials } =
        account;
    let mut register = Keys::new().with("aor", format!("{user}@{domain}"));
    if host_port(&registrar) != domain {
        register = register.with("registrar", host_port(&registrar));
    }
    if let Some(seconds) = expires_s {
        register = register.with("expires", format!("{seconds}s"));
    }
    // Several accounts may be at one server, and only the Contact tells their calls apart.
    register = register.with("contact-user", contact_user).with("match", "contact");
    let mut keys = Keys::new().with("register", register);
    if let Some(host) = domain.split(':').next().and_then(uri::domain) {
        keys = keys.with("domain", &host).with("from-domain", host);
    }
    if let Some(Credentials { realm, username, secret }) = credentials {
        let own = Keys::new().with("realm", realm).with("username", username);
        let credentials = own.and(secret_key(plan, &name, secret)?);
        keys = keys.with("credentials", credentials.clone());
        let servers = [peer.clone(), registrar];
        plan.logins.push(Login { location: location.clone(), servers, credentials });
    }
    let origin = Some(Origin::of(&peer));
    let target = plan.own_trunk(&name, peer, keys).name.clone();
    let party = Party::Account { trunk: target.clone() };
    let roles = vec![name.clone()];
    plan.admissions.push(Admission { location, origin, roles, party, added, needs_any_port: None });
    let set = plan.route_set(&name);
    plan.route(set, &name, Keys::new().with("target", target));
    Ok(())
}

fn secret_key(plan: &Plan, account: &str, secret: Secret) -> io::Result<Keys> {
    Ok(match secret {
        Secret::Ha1(hash) => Keys::new().with("ha1-md5", hash),
        Secret::Password(text) if is_literal(&text) => Keys::new().with("password", text),
        Secret::Password(text) => {
            let name = format!("{account}.password");
            writeln!(create_private(&plan.path(&name))?, "{text}")?;
            Keys::new().with("password-file", name)
        }
    })
}
