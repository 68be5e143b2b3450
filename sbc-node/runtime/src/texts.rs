//! The gateway to SMS as management uses it. Not every build has one.

use futures_util::future::BoxFuture;
use sbc_history::PersonalNumber;

pub trait WaitingTexts: Send + Sync {
    /// Deletes the texts, parts and receipts that have a number. Returns how many this node has deleted.
    fn erase(&self, number: PersonalNumber, dry_run: bool) -> BoxFuture<'_, Result<u64, String>>;
}
