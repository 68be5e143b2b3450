//! The second step of a form: the person reviews the plan of a change, and confirms it.
//!
//! The button that confirms carries a hash of the form. If a field is edited after the plan was made, the
//! hash no longer fits, and the change is planned again.

use tonic::Status;

use super::Refusal;
use super::field::Values;
use crate::pages::plan::Plan;
use crate::secret;

/// The name of a form's buttons. Its value is `save` or `remove`, with `:HASH` in a confirmation.
const ACTION: &str = "action";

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
        Plan::of_refusal(status.message()).map(|plan| self.request(plan))
    }

    fn action(&self, has_losses: bool) -> String {
        let verb = if is_removal(self.typed) { "remove" } else { "save" };
        let mut fields = Vec::new();
        for (name, value) in self.typed.filled().filter(|(name, _)| *name != ACTION) {
            // The hash is a part of the page, so it must not let anybody test guesses of a password.
            let value = if name == "password" { "" } else { value };
            fields.push((name, value.replace("\r\n", "\n")));
        }
        let form = format!("{verb} {has_losses} {:?} {fields:?}", self.position);
        format!("{verb}:{}", secret::hash("confirmation", &form))
    }
}
