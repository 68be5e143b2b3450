//! The public numbers that users, groups and queues have, in a form that is the same for all spellings.

use std::collections::BTreeMap;

use sbc_core::registrar::Users;
use sbc_core::routing::{NumberError, NumberPattern};

/// A number without `+` that has fewer digits is an extension.
const PUBLIC_DIGITS_MIN: usize = 7;

/// Whether a name, with or without a domain, would be taken for a number of the public network. Any block
/// would: it has numbers of all lengths.
pub(super) fn is_public(name: &str) -> bool {
    match name.parse::<NumberPattern>() {
        Ok(pattern) => pattern.is_block() || has_many_digits(user_part(name)),
        Err(NumberError::TooLong) => true,
        Err(NumberError::NotDigits | NumberError::Block) => name.starts_with('+'),
    }
}

/// Whether a reader that skips all other characters finds a public number in a text.
pub(super) fn has_many_digits(text: &str) -> bool {
    text.contains('+') || text.chars().filter(|c| c.is_numeric()).count() >= PUBLIC_DIGITS_MIN
}

fn user_part(name: &str) -> &str {
    name.split('@').next().unwrap_or(name)
}

/// The digits of a number or block without `+` or `00`, and whether it is a block.
fn digits(name: &str) -> Option<(String, bool)> {
    // A lenient reader skips the characters that are not digits.
    let only_digits = || name.replace(|c: char| !c.is_ascii_digit(), "").parse();
    let pattern: NumberPattern = name.parse().or_else(|_| only_digits()).ok()?;
    let text = pattern.to_string();
    let digits = text.trim_matches(['+', '*']);
    // These two blocks have every number, in its form with 00.
    let digits = if matches!(&*text, "0*" | "00*") { "" } else { digits };
    Some((digits.to_owned(), pattern.is_block()))
}

/// The domains that have each public number or block.
#[derive(Debug, Default)]
pub struct Holders<'a>(BTreeMap<String, Vec<(&'a str, bool)>>);

impl<'a> Holders<'a> {
    /// By the addresses and aliases of the users.
    pub fn of(users: &'a Users) -> Holders<'a> {
        let aors = users.iter().flat_map(|(_, user)| &user.aors).map(|aor| &**aor);
        let addresses = users.aliases().map(|(alias, _)| alias).chain(aors);
        Holders::of_pairs(addresses.filter_map(|address| address.rsplit_once('@')))
    }

    /// By their caller IDs.
    pub(super) fn of_caller_ids(users: &'a Users) -> Holders<'a> {
        Holders::of_pairs(users.iter().filter_map(|(_, user)| {
            Some((user.caller_id.as_deref()?, user.aors.first()?.rsplit_once('@')?.1))
        }))
    }

    fn of_pairs(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Holders<'a> {
        let mut holders = Holders::default();
        for (name, domain) in pairs.filter(|(name, _)| is_public(name) && has_many_digits(name)) {
            if let Some((digits, is_block)) = digits(name) {
                holders.0.entry(digits).or_default().push((domain, is_block));
            }
        }
        holders
    }

    /// The domains that have this number, or any number of this block.
    pub fn domains(&self, name: &str) -> Vec<&'a str> {
        let Some((digits, is_block)) = digits(name) else { return Vec::new() };
        let shorter = (0..digits.len()).filter_map(|end| self.0.get(digits.get(..end)?));
        let around = shorter.flatten().filter(|(_, is_block)| *is_block);
        let is_within =
            |key: &String| if is_block { key.starts_with(&digits) } else { *key == digits };
        let within = self.0.range(digits.clone()..).take_while(|(key, _)| is_within(key));
        around.chain(within.flat_map(|(_, all)| all)).map(|(domain, _)| *domain).collect()
    }
}
