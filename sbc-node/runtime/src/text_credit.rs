//! The path by which the SMS gateway pays for a text of a prepaid trunk, and gets the price back.
//!
//! The component of prepaid calls offers it as the part `Arc<dyn TextCredit>`. The gateway debits a text before
//! it accepts it, keeps the [`TextDebit`] in the text's row, and refunds the parts that do not arrive.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sbc_contract::consult::Payer;
use serde::{Deserialize, Serialize};

/// A text that a party wants to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TextCharge {
    /// The id in the text's record.
    pub id: String,
    /// The prepaid trunk of the party that pays.
    pub trunk: Arc<str>,
    /// Its verified names, from the core.
    pub payer: Payer,
    /// The number of the recipient.
    pub called: String,
    /// The short messages that the text takes.
    pub parts: u32,
}

/// The proof of a payment, with all that its refund needs on any node. Only the issuer reads its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TextDebit {
    pub id: String,
    pub trunk: String,
    pub user: String,
    pub caller: String,
    pub called: String,
    pub parts: u32,
    /// The server that has taken the payment, and the peer that leads to it.
    pub server: String,
    pub peer: String,
    /// The server's own reference (TS 32.299 §7.2.171).
    pub refund_information: Vec<u8>,
}

pub trait TextCredit: Send + Sync {
    /// Pays for a text, within a bounded time. `None` lets it go free of charge, and the error is the SIP
    /// status that refuses it. A payment whose future was dropped is given back.
    fn debit(&self, text: TextCharge) -> BoxFuture<'static, Result<Option<TextDebit>, u16>>;

    /// Gives back the price of so many parts. It does not wait, and outlasts an absent server.
    ///
    /// Each call is a refund. So make it once: when the write that removes the debit from its row is applied,
    /// or when the text could not be stored.
    fn refund(&self, debit: TextDebit, parts: u32);
}
