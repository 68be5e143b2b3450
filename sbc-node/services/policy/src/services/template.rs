//! The texts of a query and of its answer, for all kinds of look-ups.

/// Puts the arguments into a text, each escaped.
pub(super) fn fill(text: &str, arguments: &[Box<str>], escape: impl Fn(&str) -> String) -> String {
    let mut out = String::with_capacity(text.len() + 32);
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        out.push_str(before);
        let position = after.split_once('}').and_then(|(position, after)| {
            Some((position.parse::<usize>().ok()?.checked_sub(1)?, after))
        });
        match position {
            Some((position, after)) => {
                out.push_str(&escape(arguments.get(position).map_or("", |text| &**text)));
                rest = after;
            }
            None => {
                out.push('{');
                rest = after;
            }
        }
    }
    out.push_str(rest);
    out
}

/// An answer without the blanks around it. Services answer with an empty text if there is nothing.
pub(super) fn value(text: &str) -> Option<Box<str>> {
    let text = text.trim();
    (!text.is_empty()).then(|| text.into())
}
