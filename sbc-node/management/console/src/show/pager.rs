//! Long lists, a page at a time.

use askama::Template;
use askama::filters::HtmlSafe;

use super::{address, words};

pub(crate) const PAGE_ROWS: u32 = 100;

/// The position of a page in its list, with links to its neighbours.
#[derive(Template)]
#[template(path = "parts/pager.html")]
pub(crate) struct Pager {
    /// Like `101 to 200 of 12,345`; empty if the list has only one page.
    position: String,
    previous: String,
    /// The label of `previous`.
    back: &'static str,
    next: String,
}

impl HtmlSafe for Pager {}

impl Pager {
    /// `page` is the parameter of the address, and counts from 1.
    pub(crate) fn offset(page: &str) -> u32 {
        page.parse::<u32>().unwrap_or(1).saturating_sub(1).saturating_mul(PAGE_ROWS)
    }

    /// `total` counts the rows that fit the `filters`.
    pub(crate) fn new(path: &str, filters: &[(&str, &str)], offset: u32, total: u64) -> Pager {
        let (offset, rows) = (u64::from(offset), u64::from(PAGE_ROWS));
        let address = |page: u64| {
            address::with_query(path, &[filters, &[("page", page.to_string().as_str())]].concat())
        };
        let (page, last) = (offset / rows + 1, total.div_ceil(rows).max(1));
        let [from, to, all] = [offset + 1, total.min(offset + rows), total].map(words::count);
        Pager {
            position: match page {
                1 if last == 1 => String::new(),
                _ if page > last => format!("The list ends at {all}"),
                _ => format!("{from} to {to} of {all}"),
            },
            back: "Previous",
            previous: if page > 1 { address(last.min(page - 1)) } else { String::new() },
            next: if page < last { address(page + 1) } else { String::new() },
        }
    }

    /// For a list whose pages begin `after` a key. `next` is empty on the last page.
    pub(crate) fn by_key(
        path: &str,
        filters: &[(&str, &str)],
        after: &str,
        next: &str,
        total: u64,
    ) -> Pager {
        let address = |after| address::with_query(path, &[filters, &[("after", after)]].concat());
        Pager {
            position: match (after, next) {
                ("", "") => String::new(),
                ("", _) => format!("The first {PAGE_ROWS} of {}", words::count(total)),
                (after, _) => format!("After {after}"),
            },
            back: "First",
            previous: if after.is_empty() { String::new() } else { address("") },
            next: if next.is_empty() { String::new() } else { address(next) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_leads_to_the_neighbours_that_exist() {
        for (page, total, expected) in [
            ("", 100, ["", "", ""]),
            ("x", 101, ["1 to 100 of 101", "", "/x?q=a&page=2"]),
            ("2", 101, ["101 to 101 of 101", "/x?q=a&page=1", ""]),
            ("4294967295", 150, ["The list ends at 150", "/x?q=a&page=2", ""]),
        ] {
            let pager = Pager::new("/x", &[("q", "a")], Pager::offset(page), total);
            assert_eq!([pager.position, pager.previous, pager.next], expected);
        }
    }
}
