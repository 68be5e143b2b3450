//! A user as a row of a database, in our own columns or in those of the table `subscriber` of
//! Kamailio and OpenSIPS. Chooses the row that a login means, and derives its credentials.

use sbc_contract::digest::Algorithm;
use sbc_contract::registrar::{AskUser, User, UserSettings};

/// The columns of a row; `None` for one that is missing. NULL is an empty text. No `Debug`: it holds
/// credentials.
#[derive(Clone, Default)]
pub(super) struct Account {
    /// Whether the row has the columns of `subscriber`.
    pub(super) is_subscriber: bool,
    pub(super) username: Option<String>,
    pub(super) domain: Option<String>,
    pub(super) password: String,
    pub(super) md5: String,
    /// The HA1 for the name `username@domain`.
    pub(super) md5_with_domain: String,
    pub(super) sha256: String,
    pub(super) sha512_256: String,
    pub(super) addresses: String,
    pub(super) caller_id: String,
}

/// The name in credentials.
#[derive(Clone, Copy)]
pub(super) struct Login<'a> {
    pub(super) name: &'a str,
    /// Some phones authenticate as `name@domain`.
    pub(super) domain: Option<&'a str>,
}

/// A user, and a mistake in its row that an operator should know about.
pub(super) struct AccountUser {
    pub(super) user: User,
    pub(super) mistake: Option<String>,
}

impl Account {
    /// `column` gives the text of a column, or `None` if the row has none of that name.
    pub(super) fn read(
        column: impl Fn(&str) -> anyhow::Result<Option<String>>,
    ) -> anyhow::Result<Account> {
        let text = |name| column(name).map(Option::unwrap_or_default);
        let (own_md5, sha256) = (column("ha1_md5")?, column("ha1_sha256")?);
        let mut account = Account {
            addresses: text("addresses")?,
            caller_id: text("caller_id")?,
            ..Account::default()
        };
        // In a table with our own columns, `password` and `username` may mean anything.
        let is_own = own_md5.is_some() || (sha256.is_some() && column("ha1")?.is_none());
        account.sha256 = sha256.unwrap_or_default();
        if is_own {
            account.md5 = own_md5.unwrap_or_default();
            return Ok(account);
        }
        let credentials = [column("password")?, column("ha1")?, column("ha1b")?];
        let is_subscriber = credentials.iter().any(Option::is_some);
        let [password, md5, md5_with_domain] = credentials.map(Option::unwrap_or_default);
        if is_subscriber && account.caller_id.is_empty() {
            // Only here is the column `rpid` that of the old servers.
            account.caller_id = caller_id_of_rpid(&text("rpid")?).unwrap_or_default().to_owned();
        }
        Ok(Account {
            is_subscriber,
            username: column("username")?,
            domain: column("domain")?,
            password,
            md5,
            md5_with_domain,
            sha512_256: text("ha1_sha512t256")?,
            ..account
        })
    }

    fn is_of(&self, domain: &str) -> bool {
        self.domain.as_ref().is_none_or(|own| own.eq_ignore_ascii_case(domain))
    }

    /// The user's HA1 for each algorithm, and the mistake of a column that holds something else.
    fn credentials(&self, ask: &AskUser, login: Login<'_>) -> AccountUser {
        let (md5, sha256, sha512_256) = match login.domain {
            Some(_) => (&*self.md5_with_domain, "", ""),
            None => (&*self.md5, &*self.sha256, &*self.sha512_256),
        };
        let mut mistake = None;
        let mut ha1 = |algorithm: Algorithm, stored: &str, digits: usize| {
            let stored = stored.trim();
            let is_hash = stored.len() == digits && stored.bytes().all(|b| b.is_ascii_hexdigit());
            // Both servers use the password by default. The bytes of one that is not ASCII depend on
            // the character sets of all who have handled it, so its hash is the safer source.
            if !self.password.is_empty() && (self.password.is_ascii() || !is_hash) {
                return Some(algorithm.ha1(&ask.name, &ask.realm, &self.password).into());
            }
            if !is_hash && !stored.is_empty() {
                mistake = Some(format!("an HA1 is not {digits} hexadecimal digits"));
            }
            // Anybody could answer a challenge with an empty HA1, or with `disabled`.
            is_hash.then(|| stored.to_ascii_lowercase().into_boxed_str())
        };
        let user = User {
            md5: ha1(Algorithm::Md5, md5, 32),
            sha256: ha1(Algorithm::Sha256, sha256, 64),
            sha512_256: ha1(Algorithm::Sha512Trunc256, sha512_256, 64),
            ..User::default()
        };
        AccountUser { user, mistake }
    }
}

/// The number in the column `rpid` of `subscriber`, which holds a bare number or a header value such
/// as `"Name" <sip:+4930123@host>;party=calling`.
pub fn caller_id_of_rpid(rpid: &str) -> Option<&str> {
    let address = rpid.split_once('<').map_or(rpid, |(_, rest)| rest).trim();
    let bare = ["sip:", "sips:", "tel:"].iter().find_map(|scheme| address.strip_prefix(scheme));
    let number = bare.unwrap_or(address).split(['@', ';', '>']).next()?;
    (number.is_ascii() && UserSettings::is_target(number)).then_some(number)
}

/// The user among the rows that the query has found for `login.name`.
pub(super) fn choose(rows: &[Account], ask: &AskUser, login: Login<'_>) -> Option<AccountUser> {
    // MySQL also finds `alice` for `ALICE` and `alice `, which would be users with limits of their own.
    let is_named = |row: &&Account| row.username.as_ref().is_none_or(|own| own == login.name);
    let named: Vec<&Account> = rows.iter().filter(is_named).collect();
    let first = *named.first()?;
    let has_namesakes = named.iter().any(|row| !row.is_of(first.domain.as_deref().unwrap_or("")));
    // Without tenants the column `domain` counts only where it tells users apart, as servers with
    // `use_domain = 0` leave anything in it.
    let domain = match login.domain {
        Some(domain) => Some(domain),
        None if ask.is_tenant || has_namesakes => Some(&*ask.realm),
        None => None,
    };
    let row = match domain {
        Some(domain) => *named.iter().find(|row| row.is_of(domain))?,
        None => first,
    };
    if let Some(domain) = login.domain {
        let is_realm = domain.eq_ignore_ascii_case(&ask.realm);
        let is_proved = is_realm || (row.domain.is_some() && !ask.is_tenant);
        if !row.is_subscriber || !is_proved {
            return None;
        }
    }
    let mut found = row.credentials(ask, login);
    let aors = row.addresses.split(',').map(str::trim).filter(|aor| aor.contains('@'));
    found.user.aors = aors.map(Into::into).collect();
    if let Some(domain) = domain.filter(|_| found.user.aors.is_empty()) {
        found.user.aors.push(format!("{}@{}", login.name, domain.to_ascii_lowercase()).into());
    }
    found.user.caller_id = Some(&*row.caller_id).filter(|id| !id.is_empty()).map(Into::into);
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REALM: &str = "a.example";

    fn row(columns: &[(&str, &str)]) -> Account {
        let value = |name: &str| columns.iter().find(|(own, _)| *own == name);
        Account::read(|name| Ok(value(name).map(|(_, text)| (*text).to_owned()))).unwrap()
    }

    fn subscriber(domain: &str, password: &str) -> Account {
        row(&[("username", "alice"), ("domain", domain), ("password", password), ("ha1", "")])
    }

    fn find(rows: &[Account], whole: &str, is_tenant: bool) -> Option<AccountUser> {
        let ask = AskUser { name: whole.into(), is_tenant, ..AskUser::for_address(REALM, "") };
        let login = match whole.split_once('@') {
            Some((name, domain)) => Login { name, domain: Some(domain) },
            None => Login { name: whole, domain: None },
        };
        choose(rows, &ask, login)
    }

    fn ha1(name: &str, password: &str) -> String {
        Algorithm::Md5.ha1(name, REALM, password)
    }

    #[test]
    fn a_login_gets_the_password_and_the_address_of_its_own_row_only() {
        let (a, b) = (subscriber("A.example", "of a"), subscriber("b.example", "of b"));
        let (both, only_b) = (&[b.clone(), a][..], &[b][..]);
        for (rows, name, is_tenant, wanted) in [
            (only_b, "alice", false, Some(("of b", ""))),
            (only_b, "alice", true, None),
            (only_b, "ALICE", false, None),
            (only_b, "alice ", false, None),
            (only_b, "alice@a.example", false, None),
            (both, "alice", false, Some(("of a", "alice@a.example"))),
            (both, "alice", true, Some(("of a", "alice@a.example"))),
            (both, "alice@a.example", true, Some(("of a", "alice@a.example"))),
            (both, "alice@B.example", false, Some(("of b", "alice@b.example"))),
            (both, "alice@b.example", true, None),
        ] {
            let user = find(rows, name, is_tenant).map(|found| found.user);
            let got = user.map(|user| (user.md5.unwrap().into_string(), user.aors.concat()));
            let wanted = wanted.map(|(password, aor)| (ha1(name, password), aor.to_owned()));
            assert_eq!(got, wanted, "{name} {is_tenant}");
        }
    }

    #[test]
    fn rpid_is_the_caller_id_of_a_subscriber_that_has_no_other() {
        for (columns, wanted) in [
            (&[("password", "pw"), ("rpid", " +4930123 ")][..], Some("+4930123")),
            (&[("ha1", ""), ("rpid", "\"A\" <sip:+4930@h>;party=calling")][..], Some("+4930")),
            (&[("password", "pw"), ("rpid", "+4930"), ("caller_id", "+4989")][..], Some("+4989")),
            (&[("password", "pw"), ("rpid", "a\r\nb")][..], None),
            (&[("ha1_md5", ""), ("rpid", "+4930")][..], None),
        ] {
            let user = find(&[row(columns)], "alice", false).unwrap().user;
            assert_eq!(user.caller_id.as_deref(), wanted, "{columns:?}");
        }
    }

    #[test]
    fn credentials_come_from_the_password_or_else_from_a_column_with_a_hash() {
        let (hash, upper) = (ha1("alice", "stored"), ha1("alice", "stored").to_uppercase());
        let (hash, upper) = (&*hash, &*upper);
        for (columns, name, wanted) in [
            (&[("password", "new"), ("ha1", hash)][..], "alice", Some(&*ha1("alice", "new"))),
            (&[("password", "Ã¼"), ("ha1", hash)][..], "alice", Some(hash)),
            (&[("password", ""), ("ha1", upper)][..], "alice", Some(hash)),
            (&[("ha1", ""), ("ha1b", hash)][..], "alice@a.example", Some(hash)),
            (&[("ha1", hash), ("ha1b", "")][..], "alice@a.example", None),
            (&[("password", ""), ("ha1", "")][..], "alice", None),
            (
                &[("ha1_md5", hash), ("password", "$2b$"), ("username", "x")][..],
                "alice",
                Some(hash),
            ),
            (&[("ha1_md5", "")][..], "alice", None),
        ] {
            let found = find(&[row(columns)], name, false).unwrap();
            assert_eq!((found.user.md5.as_deref(), found.mistake), (wanted, None), "{columns:?}");
        }
        let found = find(&[row(&[("ha1_md5", "disabled")])], "alice", false).unwrap();
        assert!(found.user.md5.is_none() && found.mistake.is_some());
        assert!(find(&[row(&[("ha1_md5", hash)])], "alice@a.example", false).is_none());
    }
}
