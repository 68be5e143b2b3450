//! Files of rates: `prefix,price[,from[,until]]`, as carriers and spreadsheets write them.

use std::path::Path;

use sbc_contract::routing::{Price, Rate, RateTable};
use sbc_files::tables::{Faults, Form, Row, Text, number, period, plain_name, read_rows, whole};

use super::codes::{codes, without_dialled};
use super::{Digest, digest};

const FORM: Form = Form {
    columns: &[
        &[
            "prefix",
            "code",
            "codes",
            "dial code",
            "dialcode",
            "dial codes",
            "dialing code",
            "dialling code",
            "destination code",
            "dial prefix",
            "prefixes",
            "breakout",
            "vorwahl",
        ],
        &[
            "price",
            "rate",
            "cost",
            "price per minute",
            "rate per minute",
            "cost per minute",
            "rate/min",
            "price/min",
            "rate per min",
            "price per min",
            "new rate",
            "new price",
            "preis",
        ],
        &[
            "from",
            "valid from",
            "effective date",
            "effective from",
            "effective",
            "start",
            "start date",
            "begin",
            "gültig ab",
        ],
        &[
            "until",
            "valid until",
            "valid to",
            "effective to",
            "to",
            "end date",
            "end",
            "expires",
            "gültig bis",
        ],
    ],
    is_entry,
    needs: 2,
};

/// Currencies that stand beside prices.
const CURRENCIES: [&str; 9] = ["€", "$", "£", "eur", "usd", "gbp", "chf", "us$", "/min"];
/// The texts by which decks block a destination.
const BLOCKED: [&str; 5] = ["blocked", "block", "reject", "closed", "n/a"];

/// Reads a file of rates.
pub(super) fn read(path: &Path) -> Result<(Digest, RateTable), Faults> {
    let content = std::fs::read(path);
    decode(content.map_err(|e| Faults::whole(format!("cannot read {}: {e}", path.display())))?)
}

pub(super) fn decode(content: Vec<u8>) -> Result<(Digest, RateTable), Faults> {
    let digest = digest(&content);
    Ok((digest, parse(&Text::of(content).map_err(Faults::whole)?)?))
}

pub(crate) fn parse(text: &Text) -> Result<RateTable, Faults> {
    let (mut lines, mut begun) = (Vec::new(), false);
    let mut faults = read_rows(text, &FORM, |row| {
        let is_first = !std::mem::replace(&mut begun, true);
        if is_first && let Some(name) = row.unused().find(|name| may_count(name)) {
            let message =
                format!("it is not clear what the column \"{name}\" means: rename or remove it");
            return Err(message);
        }
        if is_note(row) {
            return Ok(());
        }
        if is_first && !row.has_header() && is_text(row.get(0)) {
            let message = "the first line names no column \"prefix\" and \"price\"";
            return Err(message.to_owned());
        }
        add(&mut lines, row.line, [0, 1, 2, 3].map(|column| row.get(column)))
    });
    if lines.is_empty() && faults.lines().next().is_none() {
        return Err(Faults::whole("the file has no rates".to_owned()));
    }
    match table(lines) {
        Ok(table) => faults.or(table),
        Err(wrong) => {
            for (line, reason) in wrong {
                faults.add(line, reason);
            }
            Err(faults)
        }
    }
}

/// Lines with one code each.
pub(super) type Lines = Vec<(usize, String, Rate)>;

/// Adds the rates of a row: code, price, beginning and end.
///
/// # Errors
/// The fault of the row.
pub(super) fn add(lines: &mut Lines, line: usize, row: [&str; 4]) -> Result<(), String> {
    let [code, cost, from, until] = row;
    let codes = codes(code)?;
    let price = price(cost)?;
    let from_s = period(from)?.map_or(0, |period| period.start);
    // The last day is included.
    let until_s = period(until)?.map_or(u64::MAX, |period| period.end);
    if until_s <= from_s {
        return Err("the price ends before it begins".to_owned());
    }
    let rate = Rate { from_s, until_s, price };
    lines.extend(codes.into_iter().map(|code| (line, code, rate)));
    Ok(())
}

/// Makes the table of all lines.
///
/// # Errors
/// The lines that are wrong, and why.
pub(super) fn table(mut lines: Lines) -> Result<RateTable, Vec<(usize, &'static str)>> {
    without_dialled(&mut lines);
    RateTable::from_lines(lines)
        .map_err(|wrong| wrong.into_iter().map(|error| (error.line, error.reason)).collect())
}

fn is_entry(cell: &str) -> bool {
    number(cell).map_or(true, |number| {
        let digits = number.strip_prefix('+').unwrap_or(&number);
        !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit())
    })
}

/// Whether an unread column may change the meaning of the others: a second price, or a period of
/// validity.
fn may_count(name: &str) -> bool {
    let name = plain_name(&name.to_lowercase());
    FORM.columns.iter().any(|column| column.contains(&name.as_str()))
        || ["valid", "effective", "expir", "until"].iter().any(|word| name.contains(word))
}

/// Whether a row is a remark or the heading of a country. A price, or a code, makes it an entry.
fn is_note(row: &Row<'_>) -> bool {
    let (code, price) = (row.get(0), row.get(1));
    let priced = price.contains(|c: char| c.is_ascii_digit())
        || BLOCKED.iter().any(|word| price.eq_ignore_ascii_case(word));
    let remark = row.all().count() == 1 || row.has_header();
    remark && !priced && (code.is_empty() || is_text(code))
}

/// Whether a cell has words. A damaged number has single letters.
fn is_text(cell: &str) -> bool {
    cell.chars().filter(|c| c.is_alphabetic()).count() > 2
}

/// A price with up to six places: `0.0125`, `0,0125 €`, or `blocked`.
fn price(cell: &str) -> Result<Price, String> {
    if BLOCKED.iter().any(|word| cell.eq_ignore_ascii_case(word)) {
        return Ok(Price::Blocked);
    }
    let wrong = || match cell {
        "" => "there is no price: a line is prefix,price[,from[,until]]".to_owned(),
        cell => format!("\"{cell}\" is not a price such as 0.0125"),
    };
    let bare = without_currency(cell);
    whole(&bare)?;
    let (units, decimals) = bare.split_once(['.', ',']).unwrap_or((&bare, ""));
    let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    if units.is_empty() && decimals.is_empty()
        || !digits(units)
        || !digits(decimals)
        || units.len() > 9
    {
        return Err(wrong());
    }
    // Decimal places after the sixth are dropped.
    let decimals: String = decimals.chars().chain("000000".chars()).take(6).collect();
    let units: u64 = if units.is_empty() { 0 } else { units.parse().map_err(|_| wrong())? };
    let decimals: u64 = decimals.parse().map_err(|_| wrong())?;
    Ok(Price::Millionths(units * 1_000_000 + decimals))
}

/// The number of a price, without the currency before or after it.
fn without_currency(cell: &str) -> String {
    let mut text = cell.trim().to_lowercase();
    for _ in 0..2 {
        for sign in CURRENCIES {
            let rest = text.strip_prefix(sign).or_else(|| text.strip_suffix(sign));
            if let Some(rest) = rest {
                text = rest.trim().to_owned();
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> Result<RateTable, Vec<String>> {
        let text = Text::of(text.as_bytes().to_vec()).unwrap();
        parse(&text).map_err(|faults| faults.lines().collect())
    }

    #[test]
    fn a_deck_is_read_as_carriers_and_spreadsheets_write_it() {
        let clean =
            table("prefix,price\n49,0.01\n4930,0.0125\n4933,0.0125\n49900,blocked\n").unwrap();
        for text in [
            "49,0.01\n4930,0.0125\n4933,0.0125\n49900,blocked\n",
            "Rates of January\n\nDestination;Dial Code;Rate\nGermany;49;0,010\nBerlin;4930, 4933;0,0125\nX;49900;blocked\n",
            "\u{feff}Code\tRate\r\n+49\t.01\r\n+49 30\t0.0125\r\n+49 33\t0.0125\r\n+49-900\tBLOCKED\r\n",
            "Code,Rate (EUR/min)\n0049,€0.01\n004930/004933,\"0,0125 EUR\"\n0049900,n/a\n* without VAT,\n",
            "Country;Codes;USD Rate;Increment\nGermany;;;\n;01149;$ 0.01;1/1\n;0114930 0114933;0.0125/min;60/60\n;01149900;closed;\nAll prices;in USD;;\n",
        ] {
            assert_eq!(table(text).as_ref(), Ok(&clean), "{text}");
        }
    }

    #[test]
    fn prices_have_their_time() {
        // 2026-02-01 00:00 UTC.
        let february = 1_769_904_000;
        for text in [
            "49,0.01,,2026-02-01\n49,0.02,01.02.2026\n",
            "49,0.01,,2026-01-31\n49,0.02,1 Feb 2026\n",
            "49,0.01,,31/01/2026 23:59:59\n49,0.02,2026-02-01 00:00:00\n",
        ] {
            let table = table(text).unwrap();
            let cents = |cents: u64| Some(Price::Millionths(cents * 10_000));
            assert_eq!(table.price("+49", february - 1), cents(1), "{text}");
            assert_eq!(table.price("+49", february), cents(2), "{text}");
        }
    }

    #[test]
    fn a_wrong_line_is_named() {
        let lines = table(
            "49,\n50,1e3\n51,0.01,1/2/2026\n52,0.01,2026-02-01,2026-01-01\n53,cheap\n54,1.2 ct\n55 56,1\nBerlin,1\n#REF!,1\n",
        );
        let lines = lines.unwrap_err();
        for (line, text) in [
            (1, "there is no price"),
            (3, "two ways"),
            (4, "ends before"),
            (5, "not a price"),
            (6, "not a price"),
            (7, "one code or several"),
            (8, "not a code"),
            (9, "#REF!"),
        ] {
            let wanted = format!("line {line}: ");
            assert!(
                lines.iter().any(|l| l.starts_with(&wanted) && l.contains(text)),
                "{line} {lines:?}"
            );
        }
    }

    #[test]
    fn a_column_that_is_not_known_never_counts_as_the_price() {
        for text in [
            "Code;Interval;Tariff\n49;60;0,01\n",
            "Code;Rate (ct)\n49;1,2\n",
            "Zone;Area;Fee\nDE;49;1\n",
        ] {
            assert!(table(text).unwrap_err()[0].starts_with("line 1: "), "{text}");
        }
        for text in ["Code;Rate;New Rate\n49;1;2\n", "Code;Rate;Effective since\n49;1;1.1.2030\n"] {
            assert!(table(text).unwrap_err()[0].contains("line 2: it is not clear"), "{text}");
        }
        let dated = table("Code;Rate;Effective Date (DD/MM/YYYY);Zone\n49;1;31/12/2099;x\n");
        assert_eq!(dated.unwrap().price("49", 0), None);
    }
}
