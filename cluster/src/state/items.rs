//! Items: small records that belong to no node and are found by name. The last write wins.

use std::fmt;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use sbc_proto::cluster::v1 as pb;

use super::changes::ChangeCursor;
use super::cow::CowMap;
use super::record::{Item, ItemKey};
use super::tables::Tables;
use super::{ITEMS, Writer};
use crate::types::{CommandResult, Rejection, Table};

const KEY_BYTES_MAX: usize = 128;
const VALUE_BYTES_MAX: usize = 64 * 1024;

type Result = std::result::Result<CommandResult, Rejection>;

/// The most rows of one command.
pub const ROWS_MAX: usize = 1_000;
/// The most bytes in the names and values of the rows of one command.
pub const ROWS_BYTES_MAX: usize = 1024 * 1024;

/// A write of an item that stays until it is deleted.
#[derive(Clone, PartialEq, Eq)]
pub struct RowWrite {
    pub name: Bytes,
    /// `None` deletes the item.
    pub value: Option<Bytes>,
    /// The digest of the value that the item must have: see [`RowWrite::in_place_of`].
    pub expected: Option<Bytes>,
}

impl RowWrite {
    pub fn new(name: Bytes, value: Option<Bytes>) -> RowWrite {
        RowWrite { name, value, expected: None }
    }

    /// The whole command is rejected with [`Rejection::Conflict`] unless the item has the value `old`.
    /// No bytes stand for no item.
    #[must_use]
    pub fn in_place_of(self, old: &[u8]) -> RowWrite {
        RowWrite { expected: Some(Bytes::copy_from_slice(digest(&SHA256, old).as_ref())), ..self }
    }

    /// The bytes that count against [`ROWS_BYTES_MAX`].
    pub fn size(&self) -> usize {
        self.name.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    pub(crate) fn into_pb(self) -> pb::RowWrite {
        pb::RowWrite { key: self.name, value: self.value, expected: self.expected }
    }
}

impl fmt::Debug for RowWrite {
    /// Leaves out the value, which may be a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowWrite").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The items as they were at one moment.
#[derive(Clone)]
pub struct ItemRows {
    items: CowMap<ItemKey, Item>,
    clock_ms: u64,
}

impl ItemRows {
    /// The items whose names begin with `prefix`, as [`Tables::items`] finds them.
    pub fn items<'a>(
        &'a self,
        prefix: &'a [u8],
    ) -> Box<dyn Iterator<Item = (&'a [u8], &'a Item)> + 'a> {
        with_prefix(&self.items, self.clock_ms, prefix)
    }
}

fn with_prefix<'a>(
    items: &'a CowMap<ItemKey, Item>,
    now_ms: u64,
    prefix: &'a [u8],
) -> Box<dyn Iterator<Item = (&'a [u8], &'a Item)> + 'a> {
    let named = move |(key, _): &(&ItemKey, &Item)| key.0.starts_with(prefix);
    let alive = move |(key, item): (&'a ItemKey, &'a Item)| {
        (!item.is_over(now_ms)).then_some((&*key.0, item))
    };
    if ItemKey::family(prefix).is_some() {
        let adjacent = items.range_from(ItemKey(prefix.into())).take_while(named);
        Box::new(adjacent.filter_map(alive))
    } else {
        Box::new(items.iter().filter(named).filter_map(alive))
    }
}

fn is_well_formed(key: &[u8], value: &[u8]) -> bool {
    !key.is_empty() && key.len() <= KEY_BYTES_MAX && value.len() <= VALUE_BYTES_MAX
}

impl Tables {
    /// An item that has not expired.
    pub fn item(&self, name: &[u8]) -> Option<&Item> {
        let item = self.rows.items.get(&ItemKey(name.into()))?;
        (!item.is_over(self.rows.clock_ms)).then_some(item)
    }

    /// Items whose names begin with `prefix`. If the prefix contains two `/`, this is a range scan
    /// in the order of the names. Any other prefix scans the whole table.
    pub fn items<'a>(
        &'a self,
        prefix: &'a [u8],
    ) -> Box<dyn Iterator<Item = (&'a [u8], &'a Item)> + 'a> {
        with_prefix(&self.rows.items, self.rows.clock_ms, prefix)
    }

    /// All items as they are now, to be read without the lock. Costs a few thousand references.
    pub fn freeze_items(&self) -> ItemRows {
        ItemRows { items: self.rows.items.clone(), clock_ms: self.rows.clock_ms }
    }

    /// Names of items that were written, deleted or expired since `cursor`, oldest first and at most
    /// `max`, and advances `cursor`. `None` if the reader must look at all items.
    pub fn items_since(&self, cursor: &mut ChangeCursor, max: usize) -> Option<Vec<ItemKey>> {
        self.item_changes.since(cursor, max)
    }

    pub(super) fn exec_put_item(&mut self, writer: Writer, op: &pb::PutItem) -> Result {
        if writer.version < ITEMS {
            return Err(Rejection::Unknown);
        }
        if !is_well_formed(&op.key, &op.value) {
            return Err(Rejection::Malformed);
        }
        let key = ItemKey((&*op.key).into());
        let known = self.rows.items.get(&key).is_some();
        if !known && self.len(Table::Items) >= Table::Items.rows_max() {
            return Err(Rejection::Full);
        }
        let expires_ms = match op.ttl_ms {
            0 => 0,
            ttl_ms => self.rows.clock_ms.saturating_add(ttl_ms),
        };
        self.put_item(key, Item { expires_ms, value: (&*op.value).into() });
        Ok(CommandResult::Done { changed: true })
    }

    pub(super) fn exec_delete_item(&mut self, writer: Writer, op: &pb::DeleteItem) -> Result {
        if writer.version < ITEMS {
            return Err(Rejection::Unknown);
        }
        let changed = self.remove_item(&ItemKey((&*op.key).into()));
        Ok(CommandResult::Done { changed })
    }

    pub(super) fn exec_write_rows(&mut self, writer: Writer, op: &pb::WriteRows) -> Result {
        self.check_members(writer)?;
        self.check_rows(&op.rows)?;
        if let Some(version) = op.version {
            if version != self.rows.versions.number() {
                return Err(Rejection::Conflict);
            }
            self.rows.versions.row_writes += 1;
        }
        self.write_rows(&op.rows);
        Ok(CommandResult::Done { changed: true })
    }

    /// Checks that [`Tables::write_rows`] can write all of `rows`.
    pub(super) fn check_rows(&self, rows: &[pb::RowWrite]) -> std::result::Result<(), Rejection> {
        if rows.len() > ROWS_MAX {
            return Err(Rejection::Malformed);
        }
        let (mut bytes, mut added) = (0, 0);
        for row in rows {
            let value = row.value.as_deref().unwrap_or_default();
            if !is_well_formed(&row.key, value) {
                return Err(Rejection::Malformed);
            }
            bytes += row.key.len() + value.len();
            let old = self.item(&row.key).map_or(&[][..], |item| &item.value);
            if row.expected.as_deref().is_some_and(|sum| sum != digest(&SHA256, old).as_ref()) {
                return Err(Rejection::Conflict);
            }
            if row.value.is_some() && self.rows.items.get(&ItemKey((&*row.key).into())).is_none() {
                added += 1;
            }
        }
        if bytes > ROWS_BYTES_MAX {
            return Err(Rejection::Malformed);
        }
        if self.len(Table::Items) + added > Table::Items.rows_max() {
            return Err(Rejection::Full);
        }
        Ok(())
    }

    pub(super) fn write_rows(&mut self, rows: &[pb::RowWrite]) {
        for row in rows {
            let key = ItemKey((&*row.key).into());
            if let Some(value) = &row.value {
                self.put_item(key, Item { expires_ms: 0, value: (&**value).into() });
            } else {
                self.remove_item(&key);
            }
        }
    }

    pub(super) fn put_item(&mut self, key: ItemKey, item: Item) {
        self.take_item(&key);
        self.rows.digest = self.rows.digest.wrapping_add(item.fingerprint(&key));
        self.rows.items.insert(key.clone(), item);
        self.item_changes.note(key);
    }

    fn remove_item(&mut self, key: &ItemKey) -> bool {
        let removed = self.take_item(key);
        if removed {
            self.item_changes.note(key.clone());
        }
        removed
    }

    fn take_item(&mut self, key: &ItemKey) -> bool {
        let Some(old) = self.rows.items.remove(key) else {
            return false;
        };
        self.rows.digest = self.rows.digest.wrapping_sub(old.fingerprint(key));
        true
    }

    /// Removes expired items of one chunk.
    pub(super) fn expire_items(&mut self, chunk: usize, now_ms: u64) {
        let items = self.rows.items.chunk(chunk);
        let over: Vec<ItemKey> =
            items.filter(|(_, item)| item.is_over(now_ms)).map(|(key, _)| key.clone()).collect();
        for key in over {
            self.remove_item(&key);
        }
    }

    /// Drops all items, because a member now reads only formats without items.
    pub(super) fn forget_items(&mut self) {
        let all: Vec<ItemKey> = self.rows.items.iter().map(|(key, _)| key.clone()).collect();
        for key in all {
            self.remove_item(&key);
        }
    }
}
