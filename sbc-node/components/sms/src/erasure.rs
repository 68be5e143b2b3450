//! Erases a person's number from the rows of all SMSCs, also from those of an SMSC that is gone.

use std::collections::BTreeMap;

use bytes::Bytes;
use sbc_contract::sip::percent_decode;
use sbc_history::PersonalNumber;
use sbc_store::feed::Feed;
use sbc_table::item_kinds::{SMS_CLOSED, SMS_JOINED, SMS_TALLIES};
use sbc_table::{JsonRow, Row, Terms, Write};

use crate::receipt::Receipt;
use crate::shared::{Closed, Parts, Report};
use crate::short_message::{Incoming, Outgoing, Submitted};
use crate::turns::recipient;

/// A gateway may change a row between its search and its deletion.
const ROUNDS_MAX: usize = 4;
const WRITES_MAX: usize = 256;

/// All nodes do this at once. Each counts the messages that its own compare-and-set has deleted.
pub(crate) async fn erase(
    mut feed: Feed,
    number: &PersonalNumber,
    dry_run: bool,
) -> Result<u64, String> {
    let mut count = 0;
    for round in 0..=ROUNDS_MAX {
        let found = search(&mut feed, number).await;
        if dry_run {
            let is_first = feed.live_nodes().iter().all(|node| *node >= feed.node());
            let messages = found.iter().filter(|(name, _)| is_message(name)).count();
            return Ok(if is_first { messages as u64 } else { 0 });
        }
        if found.is_empty() {
            return Ok(count);
        }
        for rows in found.chunks(WRITES_MAX).filter(|_| round < ROUNDS_MAX) {
            count += delete(&mut feed, rows).await;
        }
    }
    Err("the deletions are not confirmed".to_owned())
}

async fn search(feed: &mut Feed, number: &PersonalNumber) -> Vec<(String, Bytes)> {
    feed.rewind();
    let mut updates = feed.updates();
    while !updates.are_all {
        feed.changed().await;
        updates = feed.updates();
    }
    // A later change of a name counts.
    let rows: BTreeMap<_, _> = updates.changes.into_iter().collect();
    let rows = rows.into_iter().filter_map(|(name, value)| Some((name, value?)));
    rows.filter(|(name, value)| has_number(name, value, number)).collect()
}

async fn delete(feed: &mut Feed, rows: &[(String, Bytes)]) -> u64 {
    for (name, value) in rows {
        feed.write(Write {
            name: name.clone(),
            value: None,
            terms: Terms::InPlaceOf(value.clone()),
        });
    }
    let mut ends = Vec::new();
    while ends.len() < rows.len() {
        feed.changed().await;
        ends.extend(feed.updates().written);
    }
    ends.iter().filter(|(name, is_applied)| *is_applied && is_message(name)).count() as u64
}

/// The other rows only remember a message.
fn is_message(name: &str) -> bool {
    [SMS_CLOSED, SMS_JOINED, SMS_TALLIES].iter().all(|kind| !name.starts_with(kind.prefix))
}

fn read<R: JsonRow>(name: &str, value: &[u8]) -> Option<R> {
    name.starts_with(<R as JsonRow>::KIND.prefix).then(|| R::decode(value))?
}

fn has_number(name: &str, value: &[u8], number: &PersonalNumber) -> bool {
    let is_in_path = |path: &Option<String>| {
        path.iter().flat_map(|it| it.split(':').skip(1)).any(|it| number.is(&percent_decode(it)))
    };
    let outgoing = read::<Outgoing>(name, value)
        .or_else(|| read::<Submitted>(name, value).map(|row| row.message))
        .or_else(|| read::<Closed>(name, value).map(|row| row.0.message));
    if let Some(Outgoing { from, to, text, return_path, owner, debit, .. }) = &outgoing {
        let mut parties = [from, to].into_iter().chain(owner.as_ref().map(|it| &it.user));
        return parties.any(|party| number.is(party))
            || debit.as_ref().is_some_and(|debit| number.is(&debit.caller))
            || number.is_in_text(text)
            || is_in_path(return_path);
    }
    let incoming = read::<Incoming>(name, value).or_else(|| Some(read::<Report>(name, value)?.0));
    if let Some(Incoming { from, to, body, return_path, .. }) = &incoming {
        return number.is(from)
            || number.is(to)
            || number.is_in_text(body)
            || is_in_path(return_path);
    }
    if let Some(Parts { from, to, .. }) = read(name, value) {
        return number.is(&from) || number.is(&to);
    }
    if let Some(Receipt { addresses, .. }) = read(name, value) {
        return addresses.iter().any(|party| number.is(party));
    }
    let key = name.splitn(4, '/').last().unwrap_or("");
    if name.starts_with(SMS_JOINED.prefix) {
        // The reference and the number of parts end the key.
        return key.rsplit(' ').skip(2).any(|party| number.is(party));
    }
    name.starts_with(SMS_TALLIES.prefix)
        && recipient(key).split(' ').take(1).any(|to| number.is(to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_with_a_party_is_found_and_no_other() {
        let rows = include_str!("tests/rows.txt").replace(":R,", ":7,");
        let kinds = |typed: &str| {
            let number = typed.parse().unwrap();
            let rows = rows.lines().filter_map(|row| row.split_once(" = "));
            let found = rows.filter(|(name, value)| has_number(name, value.as_bytes(), &number));
            let mut kinds = Vec::from_iter(found.filter_map(|(name, _)| name.split('/').nth(1)));
            kinds.sort_unstable();
            kinds.dedup();
            kinds.join(" ")
        };
        assert_eq!(kinds("0151 00001"), "closed in joined out parts receipts submitted tallies");
        assert_eq!(kinds("10@a.example"), "out submitted");
        assert_eq!([kinds("+4915100002"), kinds("10@b.example"), kinds("2")], ["", "", ""]);
    }
}
