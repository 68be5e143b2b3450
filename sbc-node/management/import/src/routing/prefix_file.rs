//! Writes the prefix files of drouting and lcr, and the routes that name them.

use std::fmt::Write as _;
use std::io;

use sbc_contract::routing::{ANY_PREFIX, MAX_PREFIX_LEN};

use crate::plan::{Keys, List, Plan};
use crate::row::{Row, Skip};

/// The target that refuses a call, and ends the rows that continue to it.
pub(super) const REJECT: &str = "reject";

/// The column `prefix` of a rule, with its letters in upper case.
pub(super) fn prefix(row: &Row<'_>) -> Result<Box<str>, Skip> {
    let prefix = row.text("prefix");
    let is_key = |byte: u8| byte.is_ascii_digit() || matches!(byte, b'*' | b'#');
    let fits = match prefix.strip_prefix('+') {
        Some(rest) => rest.bytes().all(is_key),
        None => prefix.bytes().all(|byte| is_key(byte) || byte.is_ascii_hexdigit()),
    };
    if !fits || prefix.len() > MAX_PREFIX_LEN {
        let reason = format!(
            "not a number of up to {MAX_PREFIX_LEN} digits; its calls take the rule of a shorter prefix"
        );
        return Err(Skip::new("prefix", reason));
    }
    Ok(prefix.to_ascii_uppercase().into())
}

/// Appends a step to the text of a list: targets with weights, whose order each call draws.
pub(super) fn add_step(list: &mut String, targets: &[(&str, u32)]) {
    let is_even = targets.windows(2).all(|pair| pair[0].1 == pair[1].1);
    for (at, (name, weight)) in targets.iter().enumerate() {
        if !list.is_empty() {
            list.push(if at == 0 { ' ' } else { '/' });
        }
        list.push_str(name);
        if !is_even {
            let _ = write!(list, "={weight}");
        }
    }
}

/// A prefix file with two columns of conditions. It is created with its first row, because a node
/// refuses an empty one.
pub(super) struct PrefixFile<'w> {
    preferred_name: &'w str,
    conditions: [&'static str; 2],
    list: Option<List>,
}

impl<'w> PrefixFile<'w> {
    pub(super) fn new(preferred_name: &'w str, conditions: [&'static str; 2]) -> PrefixFile<'w> {
        PrefixFile { preferred_name, conditions, list: None }
    }

    pub(super) fn add(
        &mut self,
        plan: &mut Plan,
        prefix: &str,
        target: &str,
        [first, second]: [&str; 2],
        continues: bool,
    ) -> io::Result<()> {
        let list = match &mut self.list {
            Some(list) => list,
            None => {
                let header =
                    ["prefix", "target", self.conditions[0], self.conditions[1], "on-failure"];
                self.list.insert(plan.list(self.preferred_name, &header)?)
            }
        };
        // A line that begins with `#` could be read as a comment.
        let quoted = prefix.starts_with('#').then(|| format!("'{prefix}"));
        let prefix =
            if prefix.is_empty() { ANY_PREFIX } else { quoted.as_deref().unwrap_or(prefix) };
        list.add(&[prefix, target, first, second, if continues { "continue" } else { "" }]);
        Ok(())
    }

    /// The keys of a route to the file, if it has a row.
    pub(super) fn finish(self) -> io::Result<Option<Keys>> {
        let name = self.list.map(List::finish).transpose()?;
        Ok(name.map(|name| Keys::new().with("prefixes", name).with("bare-numbers", true)))
    }
}
