//! The parts of a session's row that describe its call or its text to the server.

use sbc_contract::charging_vector::ChargingVector;
use sbc_contract::consult::{Charge, Payer};
use sbc_contract::sip::bare_user;
use sbc_diameter::{CallInformation, Vector};
use sbc_runtime::text_credit::{TextCharge, TextDebit};
use serde::{Deserialize, Serialize};

/// A longer number or Call-ID is cut, because it stays in the row.
const TEXT_CHARS_MAX: usize = 128;

/// Lets a row leave out the fields that earlier releases do not have.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn short(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Parties {
    /// The id of the call that has asked for credit, or of the text.
    pub(crate) call: String,
    pub(crate) trunk: String,
    pub(crate) user: String,
    /// The verified number of the party that pays.
    pub(crate) caller: String,
    pub(crate) called: String,
    /// A party may pay twice for a call that comes back to it, and that it forwards.
    pub(crate) is_forwarder: bool,
    #[serde(skip_serializing_if = "is_default")]
    call_id: String,
    #[serde(skip_serializing_if = "is_default")]
    outgoing_trunk: String,
    /// The ICID, and the originating, terminating and transit IOI.
    #[serde(skip_serializing_if = "is_default")]
    vector: [String; 4],
}

impl Parties {
    fn new(call: String, trunk: &str, payer: &Payer, called: &str) -> Parties {
        Parties {
            call,
            trunk: trunk.to_owned(),
            user: payer.user.as_ref().map(ToString::to_string).unwrap_or_default(),
            caller: short(&bare_user(payer.number.as_deref().unwrap_or(""), false)),
            called: short(&bare_user(called, false)),
            ..Parties::default()
        }
    }

    pub(crate) fn of(charge: &Charge) -> Parties {
        let mut parties =
            Parties::new(charge.id.to_string(), &charge.trunk, &charge.payer, &charge.called);
        parties.is_forwarder = charge.is_forwarder;
        if let Some(description) = &charge.description {
            parties.call_id = short(&description.call_id);
            parties.describe(Some(&description.outgoing_trunk), description.vector.as_deref());
        }
        parties
    }

    pub(crate) fn of_text(text: &TextCharge) -> Parties {
        Parties::new(text.id.clone(), &text.trunk, &text.payer, &text.called)
    }

    pub(crate) fn of_debit(debit: &TextDebit) -> Parties {
        let TextDebit { id, trunk, user, caller, called, .. } = debit.clone();
        Parties { call: id, trunk, user, caller, called, ..Parties::default() }
    }

    /// Takes the values that depend on the target of the call.
    pub(crate) fn describe(&mut self, trunk: Option<&str>, vector: Option<&ChargingVector>) {
        if let Some(trunk) = trunk {
            trunk.clone_into(&mut self.outgoing_trunk);
        }
        if let Some(ChargingVector { icid, orig_ioi, term_ioi, transit_ioi }) = vector {
            let values = [Some(icid), orig_ioi.as_ref(), term_ioi.as_ref(), transit_ioi.as_ref()];
            self.vector = values.map(|value| value.map(ToString::to_string).unwrap_or_default());
        }
    }

    /// Whether both are paid by one party for one call.
    pub(crate) fn has_payer_of(&self, other: &Parties) -> bool {
        (&self.call, &self.trunk, &self.user, self.is_forwarder)
            == (&other.call, &other.trunk, &other.user, other.is_forwarder)
    }

    pub(crate) fn information(&self) -> CallInformation {
        let Parties { call, trunk, user, caller, called, call_id, outgoing_trunk, vector, .. } =
            self.clone();
        let [icid, orig_ioi, term_ioi, transit_ioi] = vector;
        CallInformation {
            call,
            call_id,
            user,
            caller,
            called,
            trunks: [trunk, outgoing_trunk],
            vector: Vector { icid, orig_ioi, term_ioi, transit_ioi },
            ..CallInformation::default()
        }
    }
}

/// The part of a session that is for a text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Text {
    pub(crate) parts: u32,
    /// The server has debited it, so the next request gives the price back.
    pub(crate) is_paid: bool,
    /// It has left without an answer, so its debit is still owed, and stays.
    pub(crate) is_sent: bool,
    pub(crate) refund_information: Vec<u8>,
}
