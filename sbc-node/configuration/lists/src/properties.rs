//! Property tests of the readers of bans, scanners and users.

use std::net::IpAddr;

use proptest::prelude::*;
use sbc_base::cidr::Cidr;
use sbc_files::tables::Text;

use crate::users::{self, Edit, Row};
use crate::{bans, scanners};

/// A text as some editor saves it: UTF-8 or UTF-16, with or without a mark, with any line ends.
fn saved(text: &str, form: u8) -> Text {
    let text = text.replace('\n', ["\n", "\r\n", "\r"][usize::from(form % 3)]);
    let bytes = match form / 3 % 3 {
        0 => text.into_bytes(),
        1 => format!("\u{feff}{text}").into_bytes(),
        _ => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
    };
    Text::of(bytes).unwrap()
}

/// The words and signs of all three kinds of file, in any order.
const SOUP: &str = "(192\\.0\\.2\\.[0-9]{1,3}|/24|::1|from|user-agent|name|realm|md5|a{32}|\
                    [,;\t\n\n \"#=/(ä€-]){0,30}";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_list_of_bans_has_exactly_its_networks(
        nets in prop::collection::vec((any::<IpAddr>(), 8..=128_u8), 1..6),
        remark in "( # spam| ; SBL1| // seen)?",
        form: u8,
    ) {
        let mut nets: Vec<Cidr> = nets.into_iter().map(|(ip, len)| Cidr::new(ip, len)).collect();
        let text: String = nets.iter().flat_map(|net| [net.to_string(), format!("{remark}\n")]).collect();
        nets.sort();
        nets.dedup();
        prop_assert_eq!(bans::parse(&saved(&text, form)).ok(), Some(nets));
    }

    #[test]
    fn a_pattern_of_a_scanner_keeps_its_commas_and_quotes(
        field in "user-agent|from|to|call-id",
        pattern in "\\^[a-z][a-z,;\" ]{0,8}x(\\{1,2\\})?",
        separator in prop::option::of("[,;\t]"),
        form: u8,
    ) {
        let line = match separator {
            Some(separator) => format!("{field}{separator}\"{}\"\n", pattern.replace('"', "\"\"")),
            None => format!("{field} {pattern}\n"),
        };
        prop_assert_eq!(scanners::parse(&saved(&line, form)).ok(), Some(vec![(1, field, pattern)]));
    }

    #[test]
    fn an_added_user_is_read_as_it_was_given(
        name in "[a-zäü][a-z0-9._-]{0,8}",
        md5 in "[0-9a-f]{32}",
        aliases in prop::collection::vec("\\+[1-9][0-9]{2,8}", 0..3),
        caller_id in prop::option::of("\\+[1-9][0-9]{2,8}"),
        appearances in 0..=24u32,
        form: u8,
    ) {
        let realm = "example.com".to_owned();
        let user = Row { name, realm, md5: Some(md5), aliases, caller_id, appearances, ..Row::default() };
        let before = saved(&format!("# ours\n0 example.com md5={}\n", "a".repeat(32)), form);
        let after = users::edited(&before, &Edit::Add(user.clone())).unwrap();
        let (rows, faults) = users::rows(&saved(&after, form));
        prop_assert!(faults.is_empty() && rows.len() == 2 && rows[1].1 == user, "{after}");
    }

    #[test]
    fn any_text_gives_only_valid_entries(text in SOUP, form: u8) {
        let text = saved(&text, form);
        let nets = bans::parse(&text).unwrap_or_default();
        prop_assert!(nets.is_sorted() && nets.len() <= text.text.len() / 3);
        let patterns = scanners::parse(&text).unwrap_or_default();
        prop_assert!(patterns.iter().all(|(_, _, pattern)| !pattern.is_empty()));
        prop_assert!(users::rows(&text).0.iter().all(|(_, row)| row.check().is_ok()));
    }
}
