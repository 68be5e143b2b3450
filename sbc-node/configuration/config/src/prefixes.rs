//! Prefix files: `prefix,target[,strip[,prepend]]`, as spreadsheets save them. A header may
//! name further columns, with the terms of each row.

use std::borrow::Cow;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use regex::Regex;
use sbc_contract::routing::{
    MAX_PREFIX_LEN, PrefixEntry, PrefixTable, PrefixTarget, RowTerms, Schedule, TargetList,
};
use sbc_files::tables::{Faults, Form, Row, Text, codes, is_list_separator, number, read_rows};

use super::schedule;

const FORM: Form = Form {
    columns: &[
        &["prefix"],
        &["target"],
        &["strip"],
        &["prepend"],
        &["if-days"],
        &["if-hours"],
        &["if-from"],
        &["if-ruri"],
        &["on-failure"],
    ],
    is_entry,
    needs: 1,
};
/// The columns with the terms of a row.
const TERMS: [usize; 5] = [4, 5, 6, 7, 8];

/// Longest number that counts as a short one, such as 112, and not as one that has lost its `+`.
const SHORT_MAX: usize = 3;

/// A prefix file that was read.
#[derive(Default)]
pub(super) struct Prefixes {
    pub(super) table: PrefixTable,
    /// Numbers that seem to have lost the `+` that others have, and cells that may be several numbers.
    pub(super) doubts: Faults,
    /// Whether all numbers consist of digits, as after a spreadsheet removed each `+`.
    pub(super) all_bare: bool,
}

/// With `bare_numbers`, a number without `+` raises no doubt.
pub(super) fn read(text: &Text, bare_numbers: bool) -> Result<Prefixes, Faults> {
    let mut numbers = Vec::new();
    let mut doubts = Faults::default();
    let mut shared = Shared::default();
    let mut faults = read_rows(text, &FORM, |row| {
        let entry = entry(row, &mut shared);
        let prefixes = prefixes(row, &mut doubts)?;
        let entry = entry?;
        numbers.extend(prefixes.into_iter().map(|p| (row.line, p.into_owned(), entry.clone())));
        Ok(())
    });
    let all_bare = !bare_numbers && bare(&numbers, &mut doubts);
    match PrefixTable::from_lines(numbers) {
        Ok(table) => faults.or(Prefixes { table, doubts, all_bare }),
        Err(errors) => {
            for error in errors {
                faults.add(error.line, error.reason.to_string());
            }
            Err(faults)
        }
    }
}

/// The prefixes of a row. A cell that may be one number or several counts as one and is a doubt,
/// so that a node still starts with a file that an earlier release accepted.
fn prefixes<'r>(row: &'r Row<'_>, doubts: &mut Faults) -> Result<Vec<Cow<'r, str>>, String> {
    let cell = row.get(0);
    let doubt = match codes(cell) {
        Ok(codes) => return Ok(codes),
        Err(doubt) => doubt,
    };
    let whole = number(cell).ok().filter(|whole| !whole.contains(is_list_separator));
    let Some(whole) = whole else { return Err(doubt) };
    // In `030 1234`, the second group cannot be another national prefix.
    let mut later_groups = cell.split(|c: char| !c.is_ascii_digit()).skip(1);
    if !cell.starts_with('0') || later_groups.any(|group| group.starts_with('0')) {
        doubts.add(row.line, doubt);
    }
    Ok(vec![whole])
}

/// Whether a cell holds a number, valid or damaged. `# Germany` is a comment, `#9` is a number.
fn is_entry(cell: &str) -> bool {
    let symbol =
        |c: char| c.is_ascii_hexdigit() || matches!(c, '+' | '*' | '#') || is_list_separator(c);
    match number(cell) {
        Err(_) => true,
        Ok(number) => {
            !cell.starts_with("# ")
                && !number.starts_with("#+")
                && number.chars().all(symbol)
                && number.contains(|c: char| c.is_ascii_digit() || c == '+')
        }
    }
}

/// The values that many rows of a file have in common.
#[derive(Default)]
struct Shared {
    names: HashSet<Arc<str>>,
    /// By the cells that they were read from.
    terms: HashMap<String, Arc<RowTerms>>,
    patterns: HashMap<String, Regex>,
}

impl Shared {
    fn name(&mut self, name: &str) -> Arc<str> {
        self.names.get_or_insert_with(name, |name| name.into()).clone()
    }

    fn terms(&mut self, cells: [&str; 5]) -> Result<Option<Arc<RowTerms>>, String> {
        if cells.iter().all(|cell| cell.is_empty()) {
            return Ok(None);
        }
        // No cell has several lines.
        let key = cells.join("\n");
        if let Some(known) = self.terms.get(&key) {
            return Ok(Some(known.clone()));
        }
        let [days, hours, from, ruri, on_failure] = cells;
        let continues = on_failure.eq_ignore_ascii_case("continue");
        if !continues && !on_failure.is_empty() {
            return Err(format!("on-failure is \"continue\" or empty, not \"{on_failure}\""));
        }
        let terms = Arc::new(RowTerms {
            schedule: times(days, hours)?,
            from: self.pattern(from)?,
            ruri: self.pattern(ruri)?,
            continues,
        });
        self.terms.insert(key, terms.clone());
        Ok(Some(terms))
    }

    fn pattern(&mut self, text: &str) -> Result<Option<Regex>, String> {
        if !text.is_empty() && !self.patterns.contains_key(text) {
            let wrong = |_| format!("\"{text}\" is not a regular expression");
            self.patterns.insert(text.to_owned(), Regex::new(text).map_err(wrong)?);
        }
        Ok(self.patterns.get(text).cloned())
    }
}

fn times(days: &str, hours: &str) -> Result<Option<Schedule>, String> {
    if days.is_empty() && hours.is_empty() {
        return Ok(None);
    }
    // `mon-fri` would pass for Monday.
    if days.contains(|c: char| !c.is_alphabetic() && !c.is_whitespace()) {
        return Err(format!("\"{days}\": days are written as \"mon tue wed\""));
    }
    let mut bits = if days.is_empty() { Schedule::ALL_DAYS } else { 0 };
    for day in days.split_whitespace() {
        bits |= schedule::day(day)?;
    }
    let (from, until) =
        if hours.is_empty() { schedule::WHOLE_DAY } else { schedule::hours(hours)? };
    Ok(Some(Schedule { days: bits, from, until }))
}

fn entry(row: &Row<'_>, shared: &mut Shared) -> Result<PrefixEntry, String> {
    let target = match row.get(1) {
        "" => {
            return Err("there is no target: a line is prefix,target[,strip[,prepend]]".to_owned());
        }
        reject if reject.eq_ignore_ascii_case("reject") => PrefixTarget::Reject,
        list if TargetList::is_list(list) => {
            let list = TargetList::parse(list, |name| shared.name(name));
            PrefixTarget::List(list.map_err(|error| error.to_string())?)
        }
        name => PrefixTarget::To(shared.name(name)),
    };
    let strip = match row.get(2) {
        "" => Some(0),
        strip => strip
            .strip_suffix(".0")
            .unwrap_or(strip)
            .parse::<u8>()
            .ok()
            .filter(|strip| usize::from(*strip) <= MAX_PREFIX_LEN),
    };
    let terms = TERMS.map(|column| row.get(column));
    let has_terms = terms.iter().any(|cell| !cell.is_empty());
    let has_unnamed = row.has_unnamed() || (has_terms && !row.has_header());
    let Some(strip) = strip.filter(|_| !has_unnamed) else {
        return Err(format!(
            "strip is not a number from 0 to {MAX_PREFIX_LEN}. Where a file has other columns, its first \
             line names them all, as prefix,target,country"
        ));
    };
    Ok(PrefixEntry {
        target,
        strip,
        prefix: number(row.get(3))?.into(),
        terms: shared.terms(terms)?,
    })
}

/// Reports numbers without a `+` among others that have it, and says whether none has it. A file
/// that lists one number in both forms does so on purpose, and nothing is reported.
fn bare(numbers: &[(usize, String, PrefixEntry)], faults: &mut Faults) -> bool {
    // No international number begins with 10 or 11: these are services, such as 116117.
    let is_service = |number: &str| number.starts_with("10") || number.starts_with("11");
    let is_bare = |number: &str| {
        let digits = number.bytes().all(|b| b.is_ascii_digit());
        digits && !is_service(number) && !number.starts_with('0')
    };
    let with_plus: HashSet<&str> = numbers.iter().filter_map(|n| n.1.strip_prefix('+')).collect();
    let bare = || numbers.iter().filter(|n| is_bare(&n.1));
    if with_plus.is_empty() {
        let fits = |number: &str| is_bare(number) || is_service(number);
        return bare().next().is_some() && numbers.iter().all(|n| fits(&n.1));
    }
    if bare().any(|n| with_plus.contains(n.1.as_str())) {
        return false;
    }
    for (line, number, _) in bare().filter(|n| n.1.len() > SHORT_MAX) {
        if (1..number.len()).any(|end| with_plus.contains(&number[..end])) {
            faults.add(
                *line,
                format!(
                    "\"{number}\" lacks the + that the others have: did a spreadsheet remove it?"
                ),
            );
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn problems_in(text: &str) -> Vec<String> {
        let text = Text::of(text.as_bytes().to_vec()).unwrap();
        read(&text, false).map_or_else(|f| f.lines().collect(), |p| p.doubts.lines().collect())
    }

    #[test]
    fn a_file_is_read_as_spreadsheets_save_it() {
        let clean =
            "prefix,target,strip,prepend\n+49,de\n+4930,berlin,3,0\n#9,hash\n+1900,reject\n";
        let table = |text: &str| {
            let text = Text::of(text.as_bytes().to_vec()).unwrap();
            read(&text, false).unwrap_or_else(|faults| panic!("{text:?}: {faults}")).table
        };
        let want = table(clean);
        assert_eq!((want.len(), want.entries().len()), (4, 4));
        for text in [
            "\u{feff}+49,de\n+4930,berlin,3,0\n#9,hash\n+1900,reject\n",
            "Plan;;;;\nPREFIX;Preis;Target;Strip;Prepend\n+49;0,012;de;;\n+49 30;0,1;berlin;3;0\n#9;;hash;;\n+1-900;;Reject;;\n",
            "# Germany\n+49\tde\n+4930\tberlin\t3\t0\n#9\thash\n+1900\treject\n",
        ] {
            assert_eq!(table(text), want, "{text}");
        }
    }

    #[test]
    fn rows_have_lists_and_terms_and_then_may_share_a_prefix() {
        let header = "prefix,target,if-days,if-hours,if-from,on-failure\n";
        let good = "+49,a b=2/c,sat sun,22:00-06:00,,\n+49,d,,,^sip:1@,continue\n+49,e\nany,f\n";
        let table = read(&Text::of([header, good].concat().into()).unwrap(), false).unwrap().table;
        assert_eq!((table.len(), table.names().len()), (4, 6));
        let weekend = Schedule { days: 0b110_0000, from: 22 * 60, until: 6 * 60 };
        assert_eq!(table.entries()[0].terms.as_ref().unwrap().schedule, Some(weekend));
        assert_eq!(["+491", "alice"].map(|number| table.lookup(number)), [Some(2), Some(3)]);
        let bad = "1,a/\n2,a,mon-fri\n3,a,,8-18\n4,a,,,(\n5,a,,,,yes\n6,a b\n6,c,mon\n";
        assert_eq!(
            problems_in(&[header, bad].concat()),
            [
                "line 2: \"a/\" is not a target: a list is written as \"first second=3/third=1\"",
                "line 3: \"mon-fri\": days are written as \"mon tue wed\"",
                "line 4: hours are written as \"08:00-18:00\"",
                "line 5: \"(\" is not a regular expression",
                "line 6: on-failure is \"continue\" or empty, not \"yes\"",
                "line 8: the prefix was given before",
            ]
        );
    }

    #[test]
    fn bare_numbers_on_purpose_raise_no_doubt() {
        for text in ["+49,de\n4930,berlin\n", "49,de\n"] {
            let read = read(&Text::of(text.into()).unwrap(), true).unwrap();
            assert!(!read.all_bare && read.doubts.lines().next().is_none(), "{text}");
        }
    }

    #[test]
    fn wrong_lines_are_reported_with_their_cause() {
        assert_eq!(
            problems_in(
                "+49,de\nabc\n4x,de\n1,de,x\n+49,at\n1,a,1,2,3\n2,\n4.94E+11,de\n+49,gb,25\n"
            ),
            [
                "line 2: there is no target: a line is prefix,target[,strip[,prepend]]",
                "line 3: a prefix is 1 to 24 of 0-9 + * # a-f",
                "line 4: strip is not a number from 0 to 24. Where a file has other columns, its first line names them all, as prefix,target,country",
                "line 5: the prefix was given before",
                "line 6: strip is not a number from 0 to 24. Where a file has other columns, its first line names them all, as prefix,target,country",
                "line 7: there is no target: a line is prefix,target[,strip[,prepend]]",
                "line 8: \"4.94E+11\" is what a spreadsheet made of a number: make the column a text column and enter the number again",
                "line 9: strip is not a number from 0 to 24. Where a file has other columns, its first line names them all, as prefix,target,country",
            ]
        );
        let many = "x,de\n".repeat(2_000);
        assert_eq!(
            problems_in(&many).last().map(String::as_str),
            Some("1990 more lines are wrong")
        );
    }

    #[test]
    fn a_cell_with_several_codes_is_understood_or_named() {
        let table = |text: &str| read(&Text::of(text.into()).unwrap(), false).unwrap().table;
        for cell in ["+4930 +4940", "+4930/+4940", "\"+4930, +4940\"", "\"+4930;+4940\""] {
            assert_eq!(table(&format!("{cell},de\n")), table("+4930,de\n+4940,de\n"), "{cell}");
        }
        assert_eq!(table("4930 4940,de\n030 1234,de\n"), table("4930,de\n4940,de\n0301234,de\n"));
        assert!(problems_in("030 1234,de\n0049 30,de\n").is_empty());
        for cell in ["49 43", "49/43", "030 040", "+4930 4940", "\"+49, 43\"", "\"49,43\""] {
            let problems = problems_in(&format!("prefix,target\n{cell},de\n"));
            assert!(problems.len() == 1 && problems[0].contains("several"), "{cell}: {problems:?}");
        }
    }

    proptest! {
        #[test]
        fn every_prefix_of_a_table_leads_to_its_target(
            rows in prop::collection::btree_map("\\+[1-9][0-9]{0,8}", ("t[a-z]{1,5}", 0..9_u8), 1..8),
            separator in "[,;\t]",
            quote in "\"?",
            header: bool,
        ) {
            let line = |cells: [&str; 3]| cells.map(|c| format!("{quote}{c}{quote}")).join(&separator) + "\r\n";
            let mut text = if header { line(["Prefix", "Target", "Strip"]) } else { String::new() };
            for (prefix, (target, strip)) in &rows {
                text.push_str(&line([prefix, target, &strip.to_string()]));
            }
            let table = read(&Text::of(text.into()).unwrap(), false).unwrap().table;
            prop_assert_eq!(table.len(), rows.len());
            for (prefix, (target, strip)) in rows {
                let entry = &table.entries()[table.lookup(&prefix).unwrap()];
                prop_assert_eq!((&entry.target, entry.strip), (&PrefixTarget::To(target.into()), strip));
            }
        }

        #[test]
        fn any_text_is_read_or_has_a_named_fault(text in "(prefix|target|de|49|[0-9+*#,;\t\n\n \"./(Eä-]){0,30}") {
            match read(&Text::of(text.clone().into()).unwrap(), false) {
                Ok(read) => prop_assert!(read.table.len() <= text.len()),
                Err(faults) => prop_assert!(faults.lines().next().is_some()),
            }
        }
    }

    #[test]
    fn a_lost_plus_is_noticed_among_numbers_that_have_it() {
        assert_eq!(
            problems_in("+49,de\n+1,us\n4930,berlin\n112,pbx\n116117,pbx\n"),
            ["line 3: \"4930\" lacks the + that the others have: did a spreadsheet remove it?"]
        );
        assert!(problems_in("+49,de\n49,de\n4930,berlin\n").is_empty());
        for (text, all_bare) in [
            ("49,de\n4930,berlin\n", true),
            ("49,de\n112,pbx\n116117,pbx\n", true),
            ("112,pbx\n", false),
            ("49,de\n030,berlin\n", false),
        ] {
            let text = Text::of(text.as_bytes().to_vec()).unwrap();
            assert_eq!(read(&text, false).unwrap().all_bare, all_bare, "{}", text.text);
        }
    }
}
