//! Items: small records that belong to no node and are found by name. The last write wins.

use sbc_proto::cluster::v1 as pb;

use super::changes::ChangePlace;
use super::record::{Item, ItemKey};
use super::tables::Tables;
use super::{ITEMS, Writer};
use crate::types::{CommandResult, Rejection, Table};

const KEY_BYTES_MAX: usize = 128;
const VALUE_BYTES_MAX: usize = 64 * 1024;

type Result = std::result::Result<CommandResult, Rejection>;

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
        let now_ms = self.rows.clock_ms;
        let named = move |(key, _): &(&ItemKey, &Item)| key.0.starts_with(prefix);
        let alive = move |(key, item): (&'a ItemKey, &'a Item)| {
            (!item.is_over(now_ms)).then_some((&*key.0, item))
        };
        if ItemKey::family(prefix).is_some() {
            let adjacent = self.rows.items.range_from(ItemKey(prefix.into())).take_while(named);
            Box::new(adjacent.filter_map(alive))
        } else {
            Box::new(self.rows.items.iter().filter(named).filter_map(alive))
        }
    }

    /// Names of items that were written, deleted or expired since `place`, oldest first and at most
    /// `max`, and advances `place`. `None` if the reader must look at all items.
    pub fn items_since(&self, place: &mut ChangePlace, max: usize) -> Option<Vec<ItemKey>> {
        self.item_changes.since(place, max)
    }

    pub(super) fn exec_put_item(&mut self, writer: Writer, op: &pb::PutItem) -> Result {
        if writer.version < ITEMS {
            return Err(Rejection::Unknown);
        }
        if op.key.is_empty() || op.key.len() > KEY_BYTES_MAX || op.value.len() > VALUE_BYTES_MAX {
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
