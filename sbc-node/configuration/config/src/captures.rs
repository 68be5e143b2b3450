//! The captures that a replacement for a regular expression names.

use regex::Regex;
use toml::Spanned;

use super::convert::Context;

/// Reports every capture in a replacement that the pattern does not have.
pub(super) fn check(cx: &mut Context<'_>, pattern: &Regex, replace: &Spanned<Box<str>>) {
    for name in references(replace.get_ref()) {
        let known = match name.parse::<usize>() {
            Ok(index) => index < pattern.captures_len(),
            Err(_) => pattern.capture_names().flatten().any(|n| n == name),
        };
        if !known {
            let message = format!(
                "the pattern has no capture \"{name}\"; write ${{1}} before letters and digits"
            );
            cx.problem(replace.span(), message);
        }
    }
}

/// The captures that a replacement names: `$1`, `${1}`, `$name`, `${name}`; `$$` is a dollar sign.
fn references(replace: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = replace;
    while let Some((_, after)) = rest.split_once('$') {
        if let Some(tail) = after.strip_prefix('$') {
            rest = tail;
            continue;
        }
        let name = match after.strip_prefix('{') {
            Some(braced) => braced.split_once('}').map_or("", |(name, _)| name),
            None => {
                let word = |b: &u8| b.is_ascii_alphanumeric() || *b == b'_';
                &after[..after.bytes().take_while(|b| word(b)).count()]
            }
        };
        if !name.is_empty() {
            found.push(name);
        }
        rest = after;
    }
    found
}
