//! Addresses within the console.

use std::fmt::Write as _;

use sbc_files::time::Utc;

/// The pages of each cell are below this address, which itself leads from one cell to another.
pub(crate) const CELLS: &str = "/cells";

/// `page` as it is about one cell of a fleet.
pub(crate) fn in_cell(cell: &str, page: &str) -> String {
    format!("{CELLS}/{}{page}", encode(cell))
}

/// A way to `page` of a cell, or of all if `cell` is empty, that works from the pages of any cell.
pub(crate) fn to_cell(cell: &str, page: &str) -> String {
    with_query(CELLS, &[("name", cell), ("page", page)])
}

pub(crate) fn call(id: &str) -> String {
    format!("/calls/{}", encode(id))
}

/// The address below which a call is downloaded as `/pcap` or `/text`.
pub(crate) fn call_export(id: &str) -> String {
    format!("/export/calls/{}", encode(id))
}

/// The address below which a media capture is downloaded as `/headers` or `/audio`.
pub(crate) fn capture(id: &str) -> String {
    format!("/export/captures/{}", encode(id))
}

/// `part` is the position in `recordings` of the CDR, from 1.
pub(crate) fn recording(id: &str, part: usize) -> String {
    format!("/export/recordings/{}/{part}", encode(id))
}

pub(crate) fn trunk(name: &str) -> String {
    format!("/trunks/{}", encode(name))
}

pub(crate) fn node(name: &str) -> String {
    format!("/nodes/{}", encode(name))
}

pub(crate) fn search(filters: &[(&str, &str)]) -> String {
    with_query("/search", filters)
}

/// Leaves out the parameters that are empty. `path` may have a query already.
pub(crate) fn with_query(path: &str, parameters: &[(&str, &str)]) -> String {
    let mut address = path.to_owned();
    let mut separator = if path.contains('?') { '&' } else { '?' };
    for (name, value) in parameters.iter().filter(|(_, value)| !value.is_empty()) {
        let _ = write!(address, "{separator}{name}={}", encode(value));
        separator = '&';
    }
    address
}

/// `address` if it leads to a page of this console, and the overview otherwise.
pub(crate) fn local(address: &str) -> &str {
    // Browsers read `//host` and `/\host` as another site, and skip tabs and line breaks.
    let is_plain = address.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && address.starts_with('/') && !address.starts_with("//") { address } else { "/" }
}

/// A time in UTC as an `<input type="datetime-local">` has it: `2026-01-31T23:59`.
pub(crate) fn minute(ms: u64) -> String {
    Utc(ms).to_string().chars().take(16).collect()
}

/// Reads what [`minute`] has written.
pub(crate) fn parse_minute(text: &str) -> Option<u64> {
    let ms = Utc::parse(&format!("{text}:00.000Z"))?.0;
    (minute(ms) == text).then_some(ms)
}

fn encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~:@".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_addresses_of_this_console_are_followed() {
        assert_eq!(local("/search?q=%2B49"), "/search?q=%2B49");
        for foreign in ["", "//example.net", "/\\example.net", "/\t/example.net", "https://x"] {
            assert_eq!(local(foreign), "/", "{foreign:?}");
        }
    }

    #[test]
    fn a_time_that_does_not_exist_is_not_read() {
        assert_eq!(parse_minute("1970-01-02T00:01"), Some(86_460_000));
        for text in ["2026-02-30T10:00", "2026-01-01T25:00", "2026-01-01", "yesterday"] {
            assert_eq!(parse_minute(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_comes_back_from_a_query(text in "\\PC{1,30}") {
            let address = search(&[("q", &text), ("trunk", "")]);
            prop_assert_eq!(local(&address), &address);
            let url = sbc_http::Url::parse(&format!("http://localhost{address}")).unwrap();
            let pairs: Vec<_> = url.query_pairs().into_owned().collect();
            prop_assert_eq!(pairs, [("q".to_owned(), text)]);
        }

        #[test]
        fn a_time_is_read_only_as_it_is_written(text in "[0-9+]{4}-[0-9]{2}-\\PC{2}T[0-9]{2}:[0-9]{2}") {
            if let Some(ms) = parse_minute(&text) {
                prop_assert_eq!(minute(ms), text);
            }
        }
    }
}
