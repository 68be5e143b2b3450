//! The changes that a gateway of drouting or lcr makes to the called number.

use sbc_contract::sip::percent_decode;

use crate::plan::Keys;
use crate::row::{Row, Skip};

/// The keys of a trunk that strips and prefixes the user of the Request-URI, as the columns `strip`
/// and `prefix_column` say. The old servers leave To as it is.
pub(super) fn strip_and_prefix(row: &Row<'_>, prefix_column: &'static str) -> Result<Keys, Skip> {
    let strip: u8 = row.number("strip")?.unwrap_or(0);
    let written = row.text(prefix_column);
    // The SBC escapes a number when it writes it.
    let prefix = percent_decode(written);
    // RFC 3261 §25.1, and the `#` that carriers use in their technical prefixes.
    if !prefix.chars().all(|c| c.is_ascii_alphanumeric() || "-_.!~*'()&=+$,;?/%#".contains(c)) {
        return Err(Skip::new(prefix_column, "a number cannot have these characters"));
    }
    if written.contains('#') {
        row.note(prefix_column, "the gateway gets # as %23, as RFC 3261 demands");
    }
    let pattern = match strip {
        0 if prefix.is_empty() => return Ok(Keys::new()),
        0 => "^".to_owned(),
        _ => format!("^.{{0,{strip}}}"),
    };
    let rule = Keys::new()
        .with_list("fields", ["ruri"])
        .with("match", pattern)
        .with("replace", prefix.replace('$', "$$"));
    Ok(Keys::new().with_list("translate-out", [rule]))
}
