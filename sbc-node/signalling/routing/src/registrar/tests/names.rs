//! The registry of names.

use std::time::Instant;

use crate::names::{NameTaken, Names, is_held};
use crate::net::InterfaceId;
use crate::registrar::{User, Users};
use crate::routing::{Assignment, RoutingConfig, Table, TrunkConfig};

/// Each entry is an address, and then aliases, `&address` and `>caller-id`.
fn users(entries: &[&str]) -> Users {
    let mut users = Users::default();
    for entry in entries {
        let mut words = entry.split(' ');
        let aor = words.next().unwrap();
        let domain = aor.split_once('@').unwrap().1;
        let mut user = User { aors: vec![aor.into()], ..User::default() };
        for word in words {
            match word.split_at(1) {
                (">", id) => user.caller_id = Some(id.into()),
                ("&", name) => user.aors.push(format!("{name}@{domain}").into()),
                (_, _) => assert!(users.alias(&format!("{word}@{domain}"), aor)),
            }
        }
        assert!(users.insert(aor, user));
    }
    users
}

fn present() -> Users {
    let mut users = users(&[
        "100@a +4930111100 anna &sales",
        "1000001@a +4930555* >+4930700700",
        "100@b +4940222100",
    ]);
    assert!(users.insert_service("600@a", "600@a", None));
    users
}

fn table() -> Table {
    let phones = TrunkConfig { users: true, ..TrunkConfig::new("phones", InterfaceId(0)) };
    let config = RoutingConfig { trunks: vec![phones], ..RoutingConfig::default() };
    let table = Table::build(config, None, Instant::now()).unwrap();
    for (number, to) in [("+4969123456", "pbx"), ("+49699*", "pbx"), ("+4969888888", "phones")] {
        let row = Assignment { to: to.into(), fallback: None };
        table.rows().numbers.set(number.parse().unwrap(), row).unwrap();
    }
    table
}

fn check(present: &Users, entries: &[&str]) -> Result<(), NameTaken> {
    let new = users(entries);
    Names::of(present, true).check_new(&new, |key| new.get(key).is_none(), &table())
}

#[test]
fn no_spelling_takes_or_shows_the_number_of_another_tenant_or_of_a_trunk() {
    for digits in ["4940222100", "4969123456"] {
        let spaced = format!("+{}-({})", &digits[..2], &digits[2..]);
        for number in [format!("+{digits}"), format!("00{digits}"), digits.to_owned(), spaced] {
            let is_of_tenant = digits == "4940222100";
            let wanted = if is_of_tenant { NameTaken::OfTenant } else { NameTaken::OfTrunk };
            let wanted = Err(wanted(number.clone()));
            for entry in
                [format!("200@a {number}"), format!("200@a &{number}"), format!("{number}@a")]
            {
                assert_eq!(check(&present(), &[&entry]), wanted, "{entry}");
            }
            assert_eq!(check(&present(), &[&format!("200@a >{number}")]).is_err(), is_of_tenant);
            assert_eq!(Names::of(&present(), true).check_guest(&number, "a", &table()), wanted);
        }
    }
    assert!(check(&present(), &["200@b 004930700700"]).is_err(), "the other tenant shows it");
    assert!(check(&present(), &["200@b 4930555*"]).is_err());
    assert!(check(&present(), &["200@b >+49305551"]).is_err());
    assert_eq!(check(&present(), &["200@b +49305551 >+49305551", "200@a >+49305552"]), Ok(()));
}

#[test]
fn a_row_takes_the_number_of_a_party_only_if_it_is_the_same_number_or_block() {
    let users = users(&["100@a 004930111100 +4930555* 300 >+4930700700"]);
    let rows =
        ["+4930111100", "4930111100", "4930555*", "+49305551", "+4930*", "300", "+4930700700"];
    assert_eq!(
        rows.map(|row| is_held(&users, row)),
        [true, true, true, false, false, false, false]
    );
}

#[test]
fn a_name_exists_once_in_its_domain() {
    for entry in [
        "Anna@a",
        "200@a ANNA",
        "200@a 100",
        "1-00@a",
        "200@a &600",
        "200@a &Sales",
        "200@a sales",
        "200@a 4930111100",
    ] {
        let found = check(&present(), &[entry]);
        assert!(matches!(found, Err(NameTaken::InDomain { .. })), "{entry}: {found:?}");
    }
    assert!(check(&present(), &["bob@a", "Bob@a"]).is_err());
}

#[test]
fn extensions_shared_lines_and_exceptions_to_blocks_are_free() {
    for entry in [
        "anna@b 600",
        "1000001@b",
        "200@a &sales >+4930111100",
        "200@b >+4930700700",
        "200@b +49305551 +496991 +4969888888",
        "100@a +4930111100 004930111100 4930111100",
    ] {
        assert_eq!(check(&present(), &[entry]), Ok(()), "{entry}");
    }
    assert_eq!(check(&present(), &["100@a +4940222100", "100@b +4930111100"]), Ok(()));
    assert_eq!(Names::of(&present(), true).conflicts().count(), 0);
}

#[test]
fn a_stored_conflict_is_reported_and_hinders_no_other_change() {
    let stored = users(&["100@a 4940222100", "100@b +4940222100", "Bob@b", "bob@b", "bob@a"]);
    let conflicts = |has_tenants| {
        let names = Names::of(&stored, has_tenants);
        Vec::from_iter(
            names.conflicts().map(|(one, other)| format!("{} {}", one.holder, other.holder)),
        )
    };
    assert_eq!(conflicts(true), ["100@a 100@b", "Bob@b bob@b"]);
    assert_eq!(conflicts(false), ["Bob@b bob@b"]);
    assert_eq!(check(&stored, &["100@a 4940222100 +4930111100"]), Ok(()));
    assert!(check(&stored, &["100@a 4940222100 004940222100"]).is_err());
}

#[test]
fn a_block_lacks_the_numbers_of_other_tenants() {
    let users = users(&["100@a +4930555*", "100@b +4930555201 +49305553*"]);
    let owners = ["+4930555200@a", "+4930555201@a", "+4930555301@a"].map(|aor| users.block(aor));
    assert_eq!(owners, [Some("100@a"), None, None]);
}
