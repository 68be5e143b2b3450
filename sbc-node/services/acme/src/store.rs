//! The records in a store whose last write wins, kept safe from a deposed leader.
//!
//! Each write is a new item `KIND/ID/REVISION-TERM`, one revision after the item that the writer
//! has read. Readers take the greatest name. So the late write of a deposed leader hides nothing that
//! its successor has written: its revision is smaller, or else its term.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::record::Record;

/// The names of all items begin with this.
pub const PREFIX: &str = "acme/";
const CERTIFICATES: &str = sbc_table::item_kinds::CERTIFICATES.prefix;
const ACCOUNTS: &str = sbc_table::item_kinds::ACME_ACCOUNTS.prefix;
/// Follows the id of an account in the name of the key with which it is being registered.
const NEXT_KEY: &str = "-next-key";
/// The requests of operators. Any node writes them, and the last one counts.
const REQUESTS: &str = sbc_table::item_kinds::ACME_REQUESTS.prefix;
const REQUEST_LASTS: Duration = Duration::from_secs(86_400);

/// The items that all nodes share, and the nodes that share them.
pub trait Store: Send + Sync {
    /// The items whose names begin with a prefix that has two `/`.
    fn list(&self, prefix: &str) -> Vec<(String, Arc<[u8]>)>;

    /// Ends when the item is durable and [`Store::list`] shows it, with all earlier writes. After an
    /// error it may still be written.
    fn put(
        &self,
        name: String,
        value: Vec<u8>,
        ttl: Option<Duration>,
    ) -> BoxFuture<'_, Result<(), String>>;

    /// Like [`Store::put`]. The item need not exist.
    fn delete(&self, name: String) -> BoxFuture<'_, Result<(), String>>;

    /// The term of this node's leadership; `None` unless a majority confirms it.
    fn term(&self) -> Option<u64>;

    /// The reason why the store takes no items at all.
    fn obstacle(&self) -> Option<String>;

    /// A sentence about another living node that does not answer all these HTTP challenges yet.
    fn laggard<'a>(&'a self, tokens: &'a [String]) -> BoxFuture<'a, Option<String>>;
}

/// The stored account. It holds a private key: no `Debug`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredAccount {
    /// In the form of `instant_acme::AccountCredentials`.
    pub(crate) credentials: Value,
    /// The contacts that the authority has.
    pub(crate) contacts: Vec<String>,
}

/// The private key of an account, PKCS #8 in base64url: no `Debug`.
#[derive(Serialize, Deserialize)]
pub(crate) struct AccountKey(pub(crate) String);

/// A value with the revision from which it was read; 0 if it was never written.
#[derive(Clone, Default)]
pub(crate) struct Revised<T> {
    pub(crate) revision: u64,
    pub(crate) value: T,
}

/// The records of all nodes' configurations, by their ids.
pub(crate) type Records = BTreeMap<String, Revised<Arc<Record>>>;

/// A record with the bytes that it was read from.
type Parsed = (Arc<[u8]>, Arc<Record>);

/// Reads and writes the records in a [`Store`].
pub(crate) struct Ledger {
    pub(crate) store: Arc<dyn Store>,
    parsed: Mutex<BTreeMap<String, Parsed>>,
}

impl Ledger {
    pub(crate) fn new(store: Arc<dyn Store>) -> Ledger {
        Ledger { store, parsed: Mutex::default() }
    }

    /// A record that cannot be read counts as empty, so its certificate is ordered again.
    pub(crate) fn records(&self) -> Records {
        let mut parsed = self.parsed.lock();
        let mut known = std::mem::take(&mut *parsed);
        let mut records = Records::new();
        for (id, Revised { revision, value: bytes }) in self.newest(CERTIFICATES) {
            let record = match known.remove(&id) {
                Some((old, record)) if Arc::ptr_eq(&old, &bytes) => record,
                Some(_) | None => Arc::new(serde_json::from_slice(&bytes).unwrap_or_else(|_| {
                    tracing::error!(%id, "the record of a certificate cannot be read");
                    Record::default()
                })),
            };
            parsed.insert(id.clone(), (bytes, Arc::clone(&record)));
            records.insert(id, Revised { revision, value: record });
        }
        records
    }

    pub(crate) async fn put_record(
        &self,
        id: &str,
        successor: Successor,
        record: &Record,
    ) -> Result<(), String> {
        self.write(format!("{CERTIFICATES}{id}/"), successor, record).await
    }

    pub(crate) async fn delete_record(&self, id: &str) -> Result<(), String> {
        self.delete_all(&format!("{CERTIFICATES}{id}/")).await
    }

    async fn delete_all(&self, key_prefix: &str) -> Result<(), String> {
        for (name, _) in self.store.list(key_prefix) {
            self.store.delete(name).await?;
        }
        Ok(())
    }

    pub(crate) fn account(&self, id: &str) -> Revised<Option<StoredAccount>> {
        let Revised { revision, value } = self.newest(ACCOUNTS).remove(id).unwrap_or_default();
        Revised { revision, value: serde_json::from_slice(&value).ok() }
    }

    pub(crate) async fn put_account(
        &self,
        id: &str,
        successor: Successor,
        account: &StoredAccount,
    ) -> Result<(), String> {
        self.write(format!("{ACCOUNTS}{id}/"), successor, account).await
    }

    /// The key that an earlier attempt has drawn for the account that follows the revision `of`.
    pub(crate) fn next_key(&self, id: &str, of: u64) -> Option<AccountKey> {
        let Revised { revision, value } =
            self.newest(ACCOUNTS).remove(&format!("{id}{NEXT_KEY}"))?;
        if revision != of.saturating_add(1) {
            return None;
        }
        serde_json::from_slice(&value).ok()
    }

    /// `successor` is that of the account's own write.
    pub(crate) async fn put_next_key(
        &self,
        id: &str,
        successor: Successor,
        key: &AccountKey,
    ) -> Result<(), String> {
        self.write(format!("{ACCOUNTS}{id}{NEXT_KEY}/"), successor, key).await
    }

    pub(crate) async fn delete_next_key(&self, id: &str) -> Result<(), String> {
        self.delete_all(&format!("{ACCOUNTS}{id}{NEXT_KEY}/")).await
    }

    /// The last request to renew each certificate, by its id.
    pub(crate) fn requests(&self) -> BTreeMap<String, u64> {
        let requests = self.store.list(REQUESTS).into_iter().filter_map(|(name, value)| {
            Some((name.strip_prefix(REQUESTS)?.to_owned(), serde_json::from_slice(&value).ok()?))
        });
        requests.collect()
    }

    pub(crate) async fn put_request(&self, id: &str, request: u64) -> Result<(), String> {
        let value = request.to_string().into_bytes();
        self.store.put(format!("{REQUESTS}{id}"), value, Some(REQUEST_LASTS)).await
    }

    /// Ends when this node sees all that earlier leaders have committed.
    pub(crate) async fn catch_up(&self) -> Result<(), String> {
        self.store.delete(format!("{REQUESTS}none")).await
    }

    fn newest(&self, kind: &str) -> BTreeMap<String, Revised<Arc<[u8]>>> {
        let mut items = self.store.list(kind);
        items.sort_by(|a, b| a.0.cmp(&b.0));
        let mut newest = BTreeMap::new();
        for (name, value) in items {
            if let Some((id, stamp)) = name.strip_prefix(kind).and_then(|own| own.split_once('/'))
                && let Some((revision, _)) = stamp.split_once('-')
                && let Ok(revision) = u64::from_str_radix(revision, 16)
            {
                newest.insert(id.to_owned(), Revised { revision, value });
            }
        }
        newest
    }

    async fn write(
        &self,
        key_prefix: String,
        Successor { of, term }: Successor,
        value: &(impl Serialize + Sync),
    ) -> Result<(), String> {
        if self.store.term() != Some(term) {
            return Err("this node no longer leads".to_owned());
        }
        let name = format!("{key_prefix}{:016x}-{term:016x}", of.saturating_add(1));
        let value = serde_json::to_vec(value).map_err(|error| error.to_string())?;
        self.store.put(name.clone(), value, None).await?;
        for (old, _) in self.store.list(&key_prefix).into_iter().filter(|(other, _)| *other < name)
        {
            // If this fails, the next write deletes it.
            if self.store.delete(old).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Names a write: the revision that it follows, and the writer's term.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Successor {
    pub(crate) of: u64,
    pub(crate) term: u64,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::directory::Directory;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]
        #[test]
        fn the_late_write_of_a_deposed_leader_hides_nothing(writes in 1..4_u64, late in 0..4_u64) {
            let dir = tempfile::tempdir().unwrap();
            let open = || Ledger::new(Arc::new(Directory::open(dir.path()).unwrap()));
            let ledger = open();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            // The deposed leader of term 0 has read revision 7, like its successor.
            let stale = format!("{CERTIFICATES}a/{:016x}-{:016x}", 8, 0);
            for done in 0..=writes {
                if done == late.min(writes) {
                    let value = b"{\"name\":\"stale\"}".to_vec();
                    runtime.block_on(ledger.store.put(stale.clone(), value, None)).unwrap();
                }
                if done < writes {
                    let record = Record { name: format!("write {done}"), ..Record::default() };
                    let successor = Successor { of: 7 + done, term: 1 };
                    let write = ledger.put_record("a", successor, &record);
                    runtime.block_on(write).unwrap();
                }
            }
            for ledger in [ledger, open()] {
                prop_assert_eq!(&ledger.records()["a"].value.name, &format!("write {}", writes - 1));
                prop_assert!(ledger.store.list(CERTIFICATES).len() <= 2);
            }
        }
    }
}
