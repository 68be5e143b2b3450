//! The registry of names: says who has a name or a number, in any spelling.
//!
//! Users, ring groups, queues and slots have addresses and aliases, and trunks have the rows of the table of
//! numbers. `+4930555`, `004930555`, `4930555` and `+49 30 555` are one number, and `Anna` is `anna`. With
//! tenants a public number belongs to one of them; any other name exists once in each domain.
//!
//! Only a new conflict is refused, so that all that an earlier release has stored still loads.

use crate::registrar::{PUBLIC_DIGITS_MIN, Users, is_public_number};
use crate::routing::{Assignment, NumberError, NumberPattern, Table};

/// Whether somebody could take a name for a number of the public network. Any block could be one: it has
/// numbers of all lengths.
pub fn may_be_public(name: &str) -> bool {
    match name.parse::<NumberPattern>() {
        Ok(pattern) => pattern.is_block() || has_many_digits(user_part(name)),
        Err(NumberError::TooLong) => true,
        Err(NumberError::NotDigits | NumberError::Block) => name.starts_with('+'),
    }
}

/// Whether a reader that skips all other characters finds a public number in a text.
pub fn has_many_digits(text: &str) -> bool {
    text.contains('+') || text.chars().filter(|c| c.is_numeric()).count() >= PUBLIC_DIGITS_MIN
}

fn user_part(name: &str) -> &str {
    name.split('@').next().unwrap_or(name)
}

/// The form that all spellings of a name have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    /// The digits without `+` or `00`, and whether they are a block.
    Public(String, bool),
    Local(String),
}

impl Key {
    fn of(name: &str) -> Key {
        if may_be_public(name)
            && has_many_digits(name)
            && let Some(key) = Key::public(name)
        {
            return key;
        }
        let bare = name.replace(['-', '.', '(', ')', ' ', '/'], "");
        let is_number = !bare.is_empty() && bare.bytes().all(|byte| byte.is_ascii_digit());
        Key::Local(if is_number { bare } else { name.to_lowercase() })
    }

    fn public(name: &str) -> Option<Key> {
        // A lenient reader skips the characters that are not digits.
        let only_digits = || name.replace(|c: char| !c.is_ascii_digit(), "").parse();
        let pattern: NumberPattern = name.parse().or_else(|_| only_digits()).ok()?;
        let text = pattern.to_string();
        // These two blocks have every number, in its form with 00.
        let digits =
            if matches!(&*text, "0*" | "00*") { "" } else { text.trim_matches(['+', '*']) };
        Some(Key::Public(digits.to_owned(), pattern.is_block()))
    }

    /// The keys that the table of numbers may have for it.
    fn patterns(&self) -> impl Iterator<Item = NumberPattern> + use<> {
        let spellings = match self {
            Key::Public(digits, is_block) => {
                let star = if *is_block { "*" } else { "" };
                vec![format!("+{digits}{star}"), format!("{digits}{star}")]
            }
            Key::Local(_) => Vec::new(),
        };
        spellings.into_iter().filter_map(|text| text.parse().ok())
    }
}

/// The way in which a party has a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Address,
    Alias,
    /// The party shows the number, and does not get its calls.
    CallerId,
}

/// A name of a user, a ring group, a queue or a slot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim<'a> {
    key: Key,
    pub domain: &'a str,
    pub role: Role,
    /// As it is written, without the domain.
    pub name: &'a str,
    /// The party's key in [`Users`].
    pub holder: &'a str,
    /// Its first address. Users that share that are one party.
    party: &'a str,
    is_service: bool,
}

impl Claim<'_> {
    /// Whether calls to the name reach the party from outside its domain.
    fn is_routed(&self) -> bool {
        matches!(self.key, Key::Public(..))
            && (self.role == Role::Alias
                || (self.role == Role::Address && self.name.starts_with('+')))
    }

    /// Whether two domains have the number in the same spelling, so that its calls reach neither.
    pub fn is_contested_by(&self, other: &Claim<'_>) -> bool {
        let is_same = self.name == other.name && is_public_number(self.name);
        is_same && self.domain != other.domain && self.is_routed() && other.is_routed()
    }

    fn is_of_party(&self, other: &Claim<'_>) -> bool {
        self.party == other.party && self.is_service == other.is_service
    }
}

/// The reason why a party cannot get a name. It names no party of another tenant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameTaken {
    #[error("the {noun} {address:?} is taken: {holder:?} has {spelling:?}")]
    InDomain { noun: &'static str, address: String, holder: String, spelling: String },
    #[error("another tenant has the number {0}")]
    OfTenant(String),
    #[error("the table of numbers gives {0} to a trunk: remove it there first")]
    OfTrunk(String),
}

/// The names of some users, sorted by their keys.
#[derive(Debug, Default)]
pub struct Names<'a> {
    claims: Vec<Claim<'a>>,
    has_tenants: bool,
}

impl<'a> Names<'a> {
    /// Sorts all names, so a caller with several queries keeps the result.
    pub fn of(users: &'a Users, has_tenants: bool) -> Names<'a> {
        let mut claims = Vec::new();
        let mut add = |holder: &'a str, role, name: &'a str, domain: &'a str| {
            let party = users.get(holder).and_then(|user| user.aors.first()).map_or("", |aor| aor);
            let is_shown = role == Role::CallerId && has_many_digits(name);
            let key = if is_shown { Key::public(name) } else { None };
            let key = key.unwrap_or_else(|| Key::of(name));
            let is_service = users.is_service(holder);
            claims.push(Claim { key, domain, role, name, holder, party, is_service });
        };
        for (holder, user) in users.iter() {
            let mut aors = user.aors.iter().filter_map(|aor| aor.rsplit_once('@'));
            aors.clone().for_each(|(name, domain)| add(holder, Role::Address, name, domain));
            if let (Some(id), Some((_, domain))) = (&user.caller_id, aors.next()) {
                add(holder, Role::CallerId, user_part(id), domain);
            }
        }
        for (alias, aor) in users.aliases() {
            if let (Some((name, domain)), Some(holder)) =
                (alias.rsplit_once('@'), users.owner_key(aor))
            {
                add(holder, Role::Alias, name, domain);
            }
        }
        claims.sort_unstable();
        Names { claims, has_tenants }
    }

    fn from(&self, key: &Key) -> &[Claim<'a>] {
        let at = self.claims.partition_point(|claim| claim.key < *key);
        self.claims.get(at..).unwrap_or_default()
    }

    fn with(&self, key: &Key) -> &[Claim<'a>] {
        let from = self.from(key);
        from.get(..from.partition_point(|claim| claim.key == *key)).unwrap_or_default()
    }

    /// The claims to exactly this name or block, in all domains.
    fn holders(&self, name: &str) -> impl Iterator<Item = &Claim<'a>> {
        self.with(&Key::of(name)).iter().filter(|claim| claim.role != Role::CallerId)
    }

    /// The claims to a public number or to any number of a block, also by blocks around it.
    pub fn overlapping(&self, name: &str) -> Vec<&Claim<'a>> {
        let Some(Key::Public(digits, is_block)) = Key::public(name) else { return Vec::new() };
        let shorter = (0..digits.len()).filter_map(|end| digits.get(..end));
        let around = shorter.flat_map(|block| self.with(&Key::Public(block.to_owned(), true)));
        let within = self.from(&Key::Public(digits.clone(), false)).iter().take_while(|claim| {
            let Key::Public(own, _) = &claim.key else { return false };
            if is_block { own.starts_with(&digits) } else { *own == digits }
        });
        around.chain(within).collect()
    }

    /// The claim of another party whose name `claim` takes or shows. `others` have its key.
    fn rival<'c, 'o>(
        &self,
        claim: &Claim<'_>,
        others: impl Iterator<Item = &'c Claim<'o>> + Clone,
    ) -> Option<&'c Claim<'o>> {
        let mut having = others.filter(|other| other.role != Role::CallerId);
        if claim.role == Role::CallerId && having.clone().any(|it| it.domain == claim.domain) {
            return None;
        }
        having.find(|other| {
            if other.domain != claim.domain {
                // Tenants may have the same extensions, however long.
                let is_shown = claim.role == Role::CallerId;
                return self.has_tenants && (other.is_routed() || (claim.is_routed() && !is_shown));
            }
            // Users may share a line.
            let is_line = |it: &Claim<'_>| it.role == Role::Address && !it.is_service;
            let is_shared = is_line(claim) && is_line(other) && claim.name == other.name;
            !is_shared && !claim.is_of_party(other)
        })
    }

    /// For each name of several parties, two of them that are in conflict.
    pub fn conflicts(&self) -> impl Iterator<Item = (&Claim<'a>, &Claim<'a>)> {
        self.claims.chunk_by(|a, b| a.key == b.key).flat_map(|all| {
            // Any number of tenants may have the same local name.
            let is_public = all.first().is_some_and(|it| matches!(it.key, Key::Public(..)));
            let groups = all.chunk_by(move |a, b| is_public || a.domain == b.domain);
            groups.filter_map(|all| {
                // Thousands of users may show one number.
                let having: Vec<_> = all.iter().filter(|it| it.role != Role::CallerId).collect();
                all.iter().find_map(|it| Some((it, self.rival(it, having.iter().copied())?)))
            })
        })
    }

    /// Checks the names that `new` adds to those in force. `stays` says whether the party with a key keeps its
    /// present names; those of the others are free.
    ///
    /// # Errors
    /// The first new name that another party or a trunk has.
    pub fn check_new(
        &self,
        new: &Users,
        stays: impl Fn(&str) -> bool,
        table: &Table,
    ) -> Result<(), NameTaken> {
        let new = Names::of(new, self.has_tenants);
        for all in new.claims.chunk_by(|a, b| a.key == b.key) {
            let Some(first) = all.first() else { continue };
            let present = self.with(&first.key);
            let coming = all.iter().filter(|it| !stays(it.holder));
            let staying = present.iter().filter(|it| stays(it.holder));
            let having =
                staying.clone().chain(coming.clone()).filter(|it| it.role != Role::CallerId);
            let having: Vec<&Claim<'_>> = having.collect();
            for claim in coming.filter(|claim| present.binary_search(claim).is_err()) {
                if let Some(other) = self.rival(claim, having.iter().copied()) {
                    return Err(taken(claim.name, claim.domain, other));
                }
                if claim.role == Role::CallerId {
                    let is_own = having.iter().any(|it| it.domain == claim.domain);
                    if self.has_tenants && !is_own && self.shows_foreign_block(&new, claim, &stays)
                    {
                        return Err(NameTaken::OfTenant(claim.name.to_owned()));
                    }
                    continue;
                }
                let mut showing = staying.clone().filter(|it| it.role == Role::CallerId);
                if showing.any(|it| self.rival(it, having.iter().copied()) == Some(claim)) {
                    return Err(NameTaken::OfTenant(claim.name.to_owned()));
                }
                check_rows(&claim.key, claim.name, table)?;
            }
        }
        Ok(())
    }

    /// Whether a caller ID lies in a block of another tenant, and in none of its own.
    fn shows_foreign_block(
        &self,
        new: &Names<'_>,
        id: &Claim<'_>,
        stays: impl Fn(&str) -> bool,
    ) -> bool {
        let Key::Public(digits, _) = &id.key else { return false };
        let mut domains = Vec::new();
        for block in (0..=digits.len()).filter_map(|end| digits.get(..end)) {
            let key = Key::Public(block.to_owned(), true);
            let present = self.with(&key).iter().filter(|it| it.is_routed() && stays(it.holder));
            domains.extend(present.map(|it| it.domain));
            domains.extend(new.with(&key).iter().filter(|it| it.is_routed()).map(|it| it.domain));
        }
        !domains.is_empty() && !domains.contains(&id.domain)
    }

    /// Checks a name that somebody without an entry is to get in `domain`.
    ///
    /// # Errors
    /// A party or a trunk has it.
    pub fn check_guest(&self, name: &str, domain: &str, table: &Table) -> Result<(), NameTaken> {
        let is_rival =
            |it: &&Claim<'_>| it.domain == domain || (self.has_tenants && it.is_routed());
        match self.holders(name).find(is_rival) {
            Some(other) => Err(taken(name, domain, other)),
            None => check_rows(&Key::of(name), name, table),
        }
    }
}

/// Whether calls from carriers to exactly this number or block reach a party. It sorts no names, so an import
/// can ask for each of its rows.
pub fn is_held(users: &Users, number: &str) -> bool {
    let Key::Public(digits, is_block) = Key::of(number) else { return false };
    let star = if is_block { "*" } else { "" };
    ["+", "00", ""].iter().any(|start| users.has_number(&format!("{start}{digits}{star}")))
}

fn taken(name: &str, domain: &str, other: &Claim<'_>) -> NameTaken {
    if other.domain != domain {
        return NameTaken::OfTenant(name.to_owned());
    }
    let (holder, spelling) = (other.holder.to_owned(), other.name.to_owned());
    let noun = if other.role == Role::Alias { "alias" } else { "name" };
    NameTaken::InDomain { noun, address: format!("{name}@{domain}"), holder, spelling }
}

/// Refuses a number that a row gives to a trunk. A number inside a trunk's block is an exception to it.
fn check_rows(key: &Key, name: &str, table: &Table) -> Result<(), NameTaken> {
    let mut rows = key.patterns().filter_map(|pattern| table.rows().numbers.get(pattern));
    if rows.any(|row| !table.leads_to_phones(&row.to)) {
        return Err(NameTaken::OfTrunk(name.to_owned()));
    }
    Ok(())
}

/// The rows for a public number or for any number of a block, in any spelling.
pub fn overlapping_rows(name: &str, table: &Table) -> Vec<Assignment> {
    let numbers = &table.rows().numbers;
    let mut rows = Vec::new();
    for pattern in Key::public(name).iter().flat_map(Key::patterns) {
        let around = numbers.lookup(pattern.to_string().trim_end_matches('*'));
        rows.extend(around.map(|(_, row)| row));
        if pattern.is_block() {
            rows.extend(numbers.within(pattern));
        }
    }
    rows
}
