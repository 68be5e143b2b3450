//! Checks the numbers that a portal gives a user.
//!
//! A user may write its name, its addresses and its aliases into From, and carriers then get them as its
//! number. So all of them count, like its caller ID.

use sbc_contract::names::{Claim, Names, Role, has_many_digits, may_be_public, overlapping_rows};
use sbc_contract::registrar::Users;
use sbc_contract::routing::{NumberPattern, Table};

use super::Portal;

/// The names that a change adds to a user. Those that it has already stay, because an operator may have
/// given them.
#[derive(Clone, Debug, Default)]
pub struct NewNames<'a> {
    /// `None` without tenants.
    pub tenant: Option<&'a str>,
    pub addresses: Vec<&'a str>,
    pub caller_id: Option<&'a str>,
}

/// The reason why a portal may not give a user a number. It does not name the party that has the number.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserRefusal {
    #[error("{0} is beyond the numbers of this token")]
    BeyondBounds(String),
    #[error("{0} belongs to the operator")]
    OfOperator(String),
    #[error("another tenant has the number {0}")]
    OfTenant(String),
}

impl Portal {
    /// # Errors
    /// The first number that the portal may not give.
    pub fn check_user(
        &self,
        new: &NewNames<'_>,
        users: &Users,
        table: &Table,
    ) -> Result<(), UserRefusal> {
        let addresses = new.addresses.iter().copied().filter(|name| may_be_public(name));
        let caller_id = new.caller_id.filter(|id| may_be_public(id) || has_many_digits(id));
        let numbers: Vec<&str> = addresses.chain(caller_id).collect();
        if self.is_bounded() {
            numbers.iter().try_for_each(|number| self.check_user_number(number, table))?;
        }
        let Some(tenant) = new.tenant.filter(|_| !numbers.is_empty()) else { return Ok(()) };
        let names = Names::of(users, true);
        for number in numbers {
            let claims = names.overlapping(number);
            let is_own = claims.iter().any(|claim| claim.domain == tenant);
            // Without bounds, a portal may give all tenants one caller ID that reaches none of them.
            let bars = |claim: &&Claim<'_>| {
                claim.domain != tenant
                    && (claim.role != Role::CallerId || (self.is_bounded() && !is_own))
            };
            if claims.iter().any(bars) {
                return Err(UserRefusal::OfTenant(number.to_owned()));
            }
        }
        Ok(())
    }

    /// A user has no class, so the numbers of any class count.
    fn check_user_number(&self, written: &str, table: &Table) -> Result<(), UserRefusal> {
        let number =
            written.parse::<NumberPattern>().map_or_else(|_| "?".to_owned(), |it| it.to_string());
        // Many carriers read a number without `+` as an international one.
        let spellings = [format!("+{number}"), number];
        let is_within =
            |number: &String| self.classes.values().any(|it| it.check_number(number, "").is_ok());
        if !spellings.iter().any(is_within) {
            return Err(UserRefusal::BeyondBounds(written.to_owned()));
        }
        let rows = overlapping_rows(written, table);
        if rows
            .iter()
            .any(|row| !self.targets.contains_key(&row.to) && !table.leads_to_phones(&row.to))
        {
            return Err(UserRefusal::OfOperator(written.to_owned()));
        }
        Ok(())
    }
}
