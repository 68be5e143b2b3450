//! Short numbers that users dial for longer ones.

use hashbrown::HashMap;

use super::Users;

/// Short numbers of each user, and those of all users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpeedDials(HashMap<Box<str>, HashMap<Box<str>, Box<str>>>);

impl SpeedDials {
    /// Adds a short number. `user` is a name, an address of record, `@domain` for all users of a domain,
    /// or empty for all users. Returns `false` if the user has that short number already.
    pub fn insert(&mut self, user: &str, short: &str, number: &str) -> bool {
        let of_user = self.0.entry(user.to_ascii_lowercase().into()).or_default();
        of_user.insert(short.into(), number.into()).is_none()
    }

    /// Gives the short numbers of an alias to its user, unless that has them under its own name.
    pub fn resolve_aliases(&mut self, users: &Users, domains: &[Box<str>]) {
        let mut of_aliases = Vec::new();
        for (name, dials) in &self.0 {
            let addresses = match name.contains('@') {
                true => vec![name.to_string()],
                false => domains.iter().map(|domain| format!("{name}@{domain}")).collect(),
            };
            for alias in addresses.iter().filter(|address| users.resolve(address) != *address) {
                let user = users.main_address(users.resolve(alias));
                of_aliases.push((user.to_ascii_lowercase(), dials.clone()));
            }
        }
        for (user, dials) in of_aliases {
            let own = self.0.entry(user.into()).or_default();
            for (short, number) in dials {
                own.entry(short).or_insert(number);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number that a user (`name@domain`) calls with a short number.
    pub fn number(&self, user: &str, short: &str) -> Option<&str> {
        let user = user.to_ascii_lowercase();
        let name = user.split('@').next().unwrap_or_default();
        let domain = user.rfind('@').and_then(|at| user.get(at..)).unwrap_or_default();
        let mut lists = [&*user, name, domain, ""].into_iter().filter_map(|key| self.0.get(key));
        lists.find_map(|list| list.get(short)).map(|number| &**number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_names_its_user() {
        let (mut dials, mut users) = (SpeedDials::default(), Users::default());
        assert!(users.alias("+493010@a.example", "10@a.example"));
        assert!(dials.insert("+493010", "1", "+491"));
        dials.resolve_aliases(&users, &["a.example".into(), "b.example".into()]);
        assert_eq!(dials.number("10@a.example", "1"), Some("+491"));
        assert_eq!(dials.number("10@b.example", "1"), None);
    }

    #[test]
    fn a_users_own_short_number_comes_before_that_of_all() {
        let mut dials = SpeedDials::default();
        assert!(dials.insert("", "1", "+491"));
        assert!(dials.insert("Alice", "1", "+492"));
        assert!(dials.insert("bob@b.example", "1", "+493"));
        assert!(!dials.insert("alice", "1", "+494"));
        let number = |user| dials.number(user, "1");
        assert_eq!(number("carol@a.example"), Some("+491"));
        assert_eq!(number("alice@a.example"), Some("+494"));
        assert_eq!(
            (number("bob@b.example"), number("bob@a.example")),
            (Some("+493"), Some("+491"))
        );
        assert_eq!(dials.number("alice@a.example", "2"), None);
    }
}
