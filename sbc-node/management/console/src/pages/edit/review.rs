//! The second step of a form: the person reviews the plan of a change, and confirms it.
//!
//! The button that confirms carries a hash of the form. If a field is edited after the plan was made, the
//! hash no longer fits, and the change is planned again. A new password travels with the plan in
//! encrypted form, so that it is typed only once.

use tonic::Status;

use super::Refusal;
use super::field::{PASSWORD, Values};
use crate::pages::plan::Plan;
use crate::secret::{self, SessionKey};

/// The name of a form's buttons. Its value is `save` or `remove`, with `:HASH` in a confirmation.
const ACTION: &str = "action";
/// The hidden field of a plan that contains the encrypted password.
const SEALED_PASSWORD: &str = "sealed-password";

/// A plan that waits for its confirmation.
pub(crate) struct Review {
    pub(super) plan: Plan,
    /// The value of the button that confirms.
    pub(super) action: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consent {
    Missing,
    WithoutLosses,
    WithLosses,
}

pub(super) fn is_removal(typed: &Values) -> bool {
    typed.get(ACTION).starts_with("remove")
}

/// Fills an empty password field with the password that was typed before the plan.
pub(super) fn restore_password(typed: &mut Values, key: &SessionKey) -> Result<(), Refusal> {
    let sealed = typed.get(SEALED_PASSWORD);
    if sealed.is_empty() || !typed.exact(PASSWORD).is_empty() {
        return Ok(());
    }
    let Some(password) = key.open(sealed) else {
        return Err(Refusal::Field(PASSWORD, "type the new password again".to_owned()));
    };
    typed.set(PASSWORD, password);
    Ok(())
}

/// Makes and checks the confirmation of one form.
pub(super) struct Confirmation<'a> {
    typed: &'a Values,
    /// The position that the console has chosen for a route. It is confirmed with the fields.
    position: Option<String>,
}

impl<'a> Confirmation<'a> {
    pub(super) fn new(typed: &'a Values, position: Option<&str>) -> Confirmation<'a> {
        Confirmation { typed, position: position.map(str::to_owned) }
    }

    pub(super) fn consent(&self) -> Consent {
        match self.typed.get(ACTION) {
            action if action == self.action(true) => Consent::WithLosses,
            action if action == self.action(false) => Consent::WithoutLosses,
            _ => Consent::Missing,
        }
    }

    pub(super) fn request(&self, plan: Plan) -> Refusal {
        Refusal::Unconfirmed(Box::new(Review { action: self.action(plan.has_losses), plan }))
    }

    /// The request to accept the losses for which a node has refused a change; `None` for other errors.
    pub(super) fn of_losses(&self, status: &Status) -> Option<Refusal> {
        // A cell of an earlier release cannot accept the losses of an entry. Asking again would never end.
        if self.consent() == Consent::WithLosses {
            return None;
        }
        Plan::of_refusal(status.message()).map(|plan| self.request(plan))
    }

    fn action(&self, has_losses: bool) -> String {
        let verb = if is_removal(self.typed) { "remove" } else { "save" };
        let mut fields = Vec::new();
        for (name, value) in self.typed.filled() {
            if [ACTION, SEALED_PASSWORD].contains(&name) {
                continue;
            }
            // The hash is a part of the page, so it must not let anybody test guesses of a password.
            let value = if name == PASSWORD { "" } else { value };
            fields.push((name, value.replace("\r\n", "\n")));
        }
        let form = format!("{verb} {has_losses} {:?} {fields:?}", self.position);
        format!("{verb}:{}", secret::hash("confirmation", &form))
    }
}
