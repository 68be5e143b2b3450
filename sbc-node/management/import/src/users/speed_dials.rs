//! Converts `speed_dial` into the registrar's file of short numbers. A short number for a name at
//! another server becomes a route, because the file holds no hosts.

use hashbrown::HashSet;
use sbc_contract::sip::percent_decode;

use super::{Users, route_elsewhere};
use crate::import::Import;
use crate::plan::Keys;
use crate::row::Skip;
use crate::uri::{self, Uri};

const SHORT: &str = "sd_username";
const TARGET: &str = "new_uri";

/// Returns the name of the file, if there is one.
pub(super) fn convert(import: &mut Import<'_>, users: &Users) -> anyhow::Result<Option<String>> {
    let mut lines = Vec::new();
    let mut taken = HashSet::new();
    import.read("speed_dial", &["username", SHORT, TARGET], |row, plan| {
        row.ignore(&["sd_domain"]);
        let owner = users.find(row.text("username"), row.text("domain"));
        let owner = owner.ok_or(Skip::new("username", "no subscriber has this name"))?;
        let (name, domain) = (&users.rows[owner].name, users.domain_of(owner));
        if !uri::is_user(name) {
            return Err(Skip::new("username", "the file of speed dials cannot hold this name"));
        }
        let user = format!("{name}@{domain}");
        let short = row.text(SHORT);
        if short.is_empty() || !short.chars().all(is_key) {
            return Err(Skip::new(SHORT, "a short number has only digits, * and #"));
        }
        let (number, uri) = target(row.text(TARGET))?;
        let is_number = number.trim_start_matches('+').chars().all(is_key);
        let host = uri.as_ref().map_or("", |uri| &uri.peer.host);
        if users.has_tenants() && !is_number && users.served(host).is_some_and(|own| own != domain)
        {
            return Err(Skip::new(TARGET, "a speed dial cannot name a user of another domain"));
        }
        if !taken.insert((user.to_ascii_lowercase(), short.to_owned())) {
            return Err(Skip::new(SHORT, "an earlier row gives the user this short number"));
        }
        match uri.filter(|uri| !users.is_own(&uri.peer.host)) {
            Some(uri) if !is_number => {
                let route = route_elsewhere(plan, short, &number, uri.peer);
                plan.local_route("speed-dial", Keys::new().with("user", user).and(route));
                return Ok(());
            }
            Some(_) => row.note(TARGET, "the host is left out: the user's routes take the number"),
            None => {}
        }
        lines.push([user, short.to_owned(), number]);
        Ok(())
    })?;
    if lines.is_empty() {
        return Ok(None);
    }
    let mut list = import.plan.list("speed-dials", &["user", "dialled", "number"])?;
    for line in &lines {
        list.add(&line.each_ref().map(String::as_str));
    }
    Ok(Some(list.finish()?))
}

fn is_key(c: char) -> bool {
    c.is_ascii_digit() || c == '*' || c == '#'
}

/// The number or name that a short number stands for, and its URI unless it is bare.
fn target(text: &str) -> Result<(String, Option<Uri>), Skip> {
    let uri = text.contains('@').then(|| Uri::parse(text)).transpose();
    let uri = uri.map_err(|reason| Skip::new(TARGET, reason))?;
    let bare = text.strip_prefix("tel:").unwrap_or(text);
    let user = percent_decode(uri.as_ref().map_or(bare, |uri| &uri.user));
    let digits: String = user.chars().filter(|c| !"-. ()".contains(*c)).collect();
    let national = digits.strip_prefix('+').unwrap_or(&digits);
    if !national.is_empty() && national.chars().all(is_key) {
        return Ok((digits, uri));
    }
    let is_name = user.starts_with(|c: char| c.is_ascii_alphabetic())
        && user.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    match is_name {
        true => Ok((user.into_owned(), uri)),
        false => Err(Skip::new(TARGET, "its user is not a number or a plain name")),
    }
}
