//! Reads the rows of a list or table with their lines: separators, quotes, headers, titles,
//! comments.

use csv::{ReaderBuilder, StringRecord};

use super::faults::{Fault, Faults};
use super::text::{Text, trim};

/// The separators of spreadsheets. If several are equally common in a file, the first one counts: a
/// comma may also be part of a number.
const SEPARATORS: [char; 4] = ['\t', ';', '|', ','];
/// Maximum number of lines that are examined to find the separator.
const SAMPLE_LINES: usize = 200;
/// Maximum number of rows above a header.
const TITLE_ROWS: usize = 20;
/// Maximum number of lines that [`Table::doubtful_lines`] returns.
const DOUBTFUL_MAX: usize = 10;

/// The form of one kind of file.
pub struct Form {
    /// The names that a header may give each column, in lower case. Without a header, the columns
    /// come in this order.
    pub columns: &'static [&'static [&'static str]],
    /// Whether a row's first cell belongs to an entry, valid or not, and not to a title or comment.
    pub is_entry: fn(&str) -> bool,
    /// The number of columns, from the first, that a header has to name.
    pub needs: usize,
}

/// Reads the rows of a text one after the other.
pub struct Table<'t> {
    text: &'t Text,
    form: &'t Form,
    reader: csv::Reader<&'t [u8]>,
    record: StringRecord,
    /// The position of each column, once a header has named them.
    positions: Option<Vec<Option<usize>>>,
    /// The header that has named them.
    names: StringRecord,
    /// The names that win if a header has several for one column.
    preferred: &'t [&'t str],
    doubtful: Vec<usize>,
    /// Title rows that are still to be skipped.
    titles: usize,
    /// A header or an entry has been read.
    begun: bool,
    over: bool,
}

/// One entry.
pub struct Row<'r> {
    pub line: usize,
    record: &'r StringRecord,
    names: &'r StringRecord,
    positions: Option<&'r [Option<usize>]>,
    columns: usize,
}

impl Row<'_> {
    /// The cell of a column; empty where there is none.
    pub fn get(&self, column: usize) -> &str {
        let position = self
            .positions
            .map_or(Some(column), |positions| positions.get(column).copied().flatten());
        trim(position.and_then(|position| self.record.get(position)).unwrap_or(""))
    }

    /// Whether a header named the columns.
    pub fn has_header(&self) -> bool {
        self.positions.is_some()
    }

    /// The names of the header's columns that are not used.
    pub fn unused(&self) -> impl Iterator<Item = &str> {
        let used =
            |at: usize| self.positions.is_some_and(|positions| positions.contains(&Some(at)));
        (0..).zip(self.names).filter(move |(at, _)| !used(*at)).map(|(_, name)| trim(name))
    }

    /// The header's cell at a position of the file. A header that gives only the first column a
    /// known name counts too.
    pub fn name_at(&self, position: usize) -> Option<&str> {
        self.names.get(position).map(trim)
    }

    /// The cells that are not empty and belong to no column of the form, with their positions.
    pub fn unread(&self) -> impl Iterator<Item = (usize, &str)> {
        let is_read = |at: usize| match self.positions {
            Some(positions) => positions.contains(&Some(at)),
            None => at < self.columns,
        };
        let cells = self.record.iter().map(trim).enumerate();
        cells.filter(move |(at, cell)| !cell.is_empty() && !is_read(*at))
    }

    /// Every cell that is not empty.
    pub fn all(&self) -> impl Iterator<Item = &str> {
        self.record.iter().map(trim).filter(|cell| !cell.is_empty())
    }

    /// Whether the row has more than the known columns and no header says what they are.
    pub fn has_unnamed(&self) -> bool {
        self.positions.is_none() && self.unread().next().is_some()
    }
}

/// Passes every entry of a table to `read`. Returns the faults of the rows, those that `read` finds
/// included.
pub fn read_rows(
    text: &Text,
    form: &Form,
    mut read: impl FnMut(&Row<'_>) -> Result<(), String>,
) -> Faults {
    let mut faults = Faults::default();
    let mut table = Table::new(text, form);
    while let Some(row) = table.next_row() {
        let (line, result) = match row {
            Ok(row) => (row.line, read(&row)),
            Err(fault) => (fault.line, Err(fault.message)),
        };
        if let Err(message) = result {
            faults.add(line, message);
        }
    }
    faults
}

impl<'t> Table<'t> {
    pub fn new(text: &'t Text, form: &'t Form) -> Table<'t> {
        let separator = separator(&text.text);
        let titles = titles(&text.text, separator, form);
        Table {
            text,
            form,
            reader: reader(&text.text, separator),
            record: StringRecord::new(),
            positions: None,
            names: StringRecord::new(),
            preferred: &[],
            doubtful: Vec::new(),
            titles,
            begun: false,
            over: false,
        }
    }

    /// If a header has several names for one column, one of `names` wins, and not the first.
    #[must_use]
    pub fn preferring(self, names: &'t [&'t str]) -> Table<'t> {
        Table { preferred: names, ..self }
    }

    /// The first lines that were taken for a title, a further header or a comment, although they
    /// may be entries.
    pub fn doubtful_lines(&self) -> &[usize] {
        &self.doubtful
    }

    /// The next entry, or the fault of a row that cannot be read; `None` at the end.
    pub fn next_row(&mut self) -> Option<Result<Row<'_>, Fault>> {
        loop {
            if self.over || !self.reader.read_record(&mut self.record).ok()? {
                return None;
            }
            let (line, raw) = self.position();
            if raw.contains('\n') && raw.bytes().filter(|b| *b == b'"').count() % 2 == 1 {
                self.over = true;
                let message = "a quotation mark is opened here and never closed".to_owned();
                return Some(Err(Fault { line, message }));
            }
            if self.titles > 0 {
                self.titles -= 1;
                if !is_passed_over(&self.record, self.form) && self.begins_entry() {
                    self.doubt(line);
                }
                continue;
            }
            if let Some(positions) = header(&self.record, self.form)
                && (positions.is_some() || !self.begun || !self.begins_entry())
            {
                if self.begun && self.record != self.names {
                    self.doubt(line);
                }
                if positions.is_some() || !self.begun {
                    self.positions = positions.map(|positions| self.with_preferred(positions));
                    self.names = self.record.clone();
                }
                self.begun = true;
                continue;
            }
            if is_passed_over(&self.record, self.form) {
                if self.has_later_key() {
                    self.doubt(line);
                }
                continue;
            }
            self.begun = true;
            if let Some(message) = self.unreadable() {
                return Some(Err(Fault { line, message }));
            }
            let positions = self.positions.as_deref();
            let columns = self.form.columns.len();
            let (record, names) = (&self.record, &self.names);
            return Some(Ok(Row { line, record, names, positions, columns }));
        }
    }

    fn doubt(&mut self, line: usize) {
        if self.doubtful.len() < DOUBTFUL_MAX {
            self.doubtful.push(line);
        }
    }

    /// Moves each column to the cell of the header that has a preferred name for it.
    fn with_preferred(&self, mut positions: Vec<Option<usize>>) -> Vec<Option<usize>> {
        let names: Vec<String> =
            self.record.iter().map(|cell| plain_name(&trim(cell).to_lowercase())).collect();
        for (position, column) in positions.iter_mut().zip(self.form.columns) {
            let wins = |name: &str| self.preferred.contains(&name) && column.contains(&name);
            *position = names.iter().position(|name| wins(name)).or(*position);
        }
        positions
    }

    /// Whether the form's first column comes later in the file and has an entry. A `#` at the
    /// beginning of the row may then be part of a note or a password.
    fn has_later_key(&self) -> bool {
        let position = self.positions.as_ref().and_then(|positions| *positions.first()?);
        let key = position.filter(|at| *at > 0).and_then(|at| self.record.get(at)).map(trim);
        key.is_some_and(|key| !key.is_empty() && (self.form.is_entry)(key))
    }

    /// Whether the first cell may belong to an entry: an account can be called "user".
    fn begins_entry(&self) -> bool {
        (self.form.is_entry)(trim(self.record.get(0).unwrap_or("")))
    }

    /// The line that the record begins on, and its text.
    fn position(&self) -> (usize, &'t str) {
        let begin = self.record.position().map_or(0, csv::Position::byte);
        let line = self.record.position().map_or(0, csv::Position::line);
        let at = |byte| usize::try_from(byte).unwrap_or(usize::MAX);
        let raw = self.text.text.get(at(begin)..at(self.reader.position().byte())).unwrap_or("");
        // The position of a record is the end of the one before, so line ends may come first.
        let record = raw.trim_start_matches(['\r', '\n']);
        let skipped = raw[..raw.len() - record.len()].matches('\n').count();
        (at(line) + skipped, record.trim_end_matches(['\r', '\n']))
    }

    /// The reason why a cell of a known column cannot be used, if there is a reason.
    fn unreadable(&self) -> Option<String> {
        let row = Row {
            line: 0,
            record: &self.record,
            names: &self.names,
            positions: self.positions.as_deref(),
            columns: self.form.columns.len(),
        };
        self.form.columns.iter().enumerate().find_map(|(column, names)| {
            let cell = row.get(column);
            let is_secret = names.contains(&"password");
            if cell.contains('\n') {
                let shown = if is_secret { "of the password" } else { &format!("{cell:?}") };
                return Some(format!("the cell {shown} has several lines"));
            }
            if !self.text.guessed || cell.is_ascii() {
                return None;
            }
            let shown = if is_secret { "the password" } else { &format!("\"{cell}\"") };
            Some(format!("{shown} is in an unknown code page: save the file as UTF-8"))
        })
    }
}

fn reader(text: &str, separator: char) -> csv::Reader<&[u8]> {
    ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(u8::try_from(separator).unwrap_or(b','))
        .from_reader(text.as_bytes())
}

/// The separator of a file: the one that `sep=;` in its first line sets, or else the one in most
/// lines.
fn separator(text: &str) -> char {
    let first = text.lines().next().unwrap_or("");
    if let Some(said) =
        first.get(..4).filter(|s| s.eq_ignore_ascii_case("sep=")).and(first.chars().nth(4))
    {
        return said;
    }
    let mut lines = [0; SEPARATORS.len()];
    let entries = text.lines().filter(|line| !line.trim().is_empty() && !is_comment(line));
    for line in entries.take(SAMPLE_LINES) {
        let mut quoted = false;
        let mut seen = [false; SEPARATORS.len()];
        for c in line.chars() {
            quoted ^= c == '"';
            if let (false, Some(at)) = (quoted, SEPARATORS.iter().position(|s| *s == c)) {
                seen[at] = true;
            }
        }
        for (count, seen) in lines.iter_mut().zip(seen) {
            *count += usize::from(seen);
        }
    }
    let most = lines.iter().copied().max().unwrap_or(0);
    let found = lines.iter().position(|count| *count == most && most > 0);
    found.and_then(|at| SEPARATORS.get(at)).copied().unwrap_or(',')
}

fn is_comment(text: &str) -> bool {
    let text = trim(text).trim_start_matches('"');
    // The values that spreadsheets write into a cell that they cannot calculate.
    if ["#REF!", "#N/A", "#VALUE!", "#NAME?", "#DIV/0!", "#NUM!"]
        .iter()
        .any(|e| text.starts_with(e))
    {
        return false;
    }
    text.starts_with("//") || text.starts_with(';') || text.starts_with('#')
}

/// Number of rows above a header; 0 if no header follows, or if an entry comes first.
fn titles(text: &str, separator: char, form: &Form) -> usize {
    let mut reader = reader(text, separator);
    let mut record = StringRecord::new();
    for row in 0..TITLE_ROWS {
        if !reader.read_record(&mut record).unwrap_or(false) {
            return 0;
        }
        if header(&record, form).is_some() {
            return row;
        }
        let cells = record.iter().filter(|cell| !trim(cell).is_empty()).count();
        if (cells > 1 || form.columns.len() == 1)
            && (form.is_entry)(trim(record.get(0).unwrap_or("")))
        {
            return 0;
        }
    }
    0
}

/// The positions of the columns, if the row is a header. `Some(None)` means that only the first
/// name is known, so the columns come in the order of the form. A cell such as `md5=…` belongs to
/// an entry.
fn header(record: &StringRecord, form: &Form) -> Option<Option<Vec<Option<usize>>>> {
    // Each row is tried as a header. The name of a column has letters, and most rows have none.
    if !record.as_slice().contains(char::is_alphabetic) {
        return None;
    }
    let names: Vec<String> = record.iter().map(|cell| trim(cell).to_lowercase()).collect();
    let is = |name: &String, column: &[&str]| {
        column.contains(&name.as_str()) || column.contains(&plain_name(name).as_str())
    };
    let position = |column: &[&str]| names.iter().position(|name| is(name, column));
    let first = position(form.columns.first()?)?;
    let positions: Vec<Option<usize>> =
        form.columns.iter().map(|column| position(column)).collect();
    let named = positions.iter().flatten().count();
    if positions.iter().take(form.needs).any(Option::is_none) {
        return None;
    }
    if named >= 2 || form.columns.len() == 1 {
        return Some(Some(positions));
    }
    (first == 0 && !names.iter().any(|name| name.contains('='))).then_some(None)
}

/// A name without the currency or the form of dates that carriers write beside it: `Rate (EUR/min)` is
/// `rate`. Another unit is part of the name, because it changes what the column means.
pub fn plain_name(name: &str) -> String {
    const SIGNS: [&str; 8] = ["eur", "usd", "gbp", "chf", "€", "$", "£", "us$"];
    let words =
        name.split(|c: char| c.is_whitespace() || matches!(c, '(' | ')' | '[' | ']' | '_' | ','));
    let words = words.map(|word| word.trim_matches(['.', ':', '*']));
    let mut words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    words.retain(|word| {
        let sign = word.strip_suffix("/min").or(word.strip_suffix("/minute")).unwrap_or(word);
        let is_form = word.contains("yy") && word.chars().all(|c| "dmy/-.".contains(c));
        !SIGNS.contains(&sign) && !is_form
    });
    words.join(" ")
}

/// Whether a row is empty, a comment or `sep=;`.
fn is_passed_over(record: &StringRecord, form: &Form) -> bool {
    let first = trim(record.get(0).unwrap_or(""));
    let comment = is_comment(first) && !(first.starts_with('#') && (form.is_entry)(first));
    comment || first.eq_ignore_ascii_case("sep=") || record.iter().all(|cell| trim(cell).is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORM: Form = Form {
        columns: &[&["prefix"], &["target"], &["strip"]],
        is_entry: |cell| cell.contains(|c: char| c.is_ascii_digit()) && !cell.starts_with("# "),
        needs: 1,
    };

    fn rows(text: &str) -> Vec<String> {
        let text = Text::of(text.as_bytes().to_vec()).unwrap();
        let mut table = Table::new(&text, &FORM);
        let mut found = Vec::new();
        while let Some(row) = table.next_row() {
            found.push(match row {
                Ok(row) => format!("{}: {} {} {}", row.line, row.get(0), row.get(1), row.get(2)),
                Err(fault) => fault.to_string(),
            });
        }
        found
    }

    #[test]
    fn every_form_of_a_table_gives_the_same_rows() {
        for text in [
            "+49,de,1\n+1,us,",
            "prefix,target,strip\r\n\r\n+49,de,1\r\n+1,us,\r\n",
            "+49;de;1\n+1;us;\n",
            "+49\tde\t1\n\n+1\tus\n",
            "\"prefix\";\"Target\";\"STRIP\"\n\"+49\";\"de\";\"1\"\n\"+1\";\"us\";\"\"",
            "Plan 2026;;;\n;;;\nPreis;target;prefix;strip\n0,012;de;+49;1\n0,009;us;+1;\n",
            "sep=|\n+49|de|1\n+1|us|\n",
            "# Germany, \"and\"\n+49,de,1\n; more\n// more\n+1,us\nPrefix,Target\n",
        ] {
            let found = rows(text);
            let cells: Vec<&str> =
                found.iter().map(|r| r.split_once(' ').unwrap().1.trim()).collect();
            assert_eq!(cells, ["+49 de 1", "+1 us"], "{text:?}");
        }
    }

    #[test]
    fn a_header_may_name_currencies_and_must_name_what_counts() {
        let rates = Form { columns: &[&["code"], &["rate"]], is_entry: |_| false, needs: 2 };
        let positions =
            |names: &[&str]| header(&StringRecord::from(names.to_vec()), &rates).flatten();
        for rate in ["Rate", "Rate (EUR)", "USD Rate", "rate [€/min]", "Rate\nGBP"] {
            assert_eq!(positions(&["Zone", rate, "Code"]), Some(vec![Some(2), Some(1)]), "{rate}");
        }
        for rate in ["Rate (ct)", "Interval", ""] {
            assert_eq!(positions(&["Code", rate, "x"]), None, "{rate}");
        }
    }

    #[test]
    fn rows_keep_their_lines() {
        let text = "prefix,target\r\n\r\n+49,de\r\n# c\r\n\r\n+1,us\r\n";
        assert_eq!(rows(text), ["3: +49 de ", "6: +1 us "]);
        assert_eq!(rows("+49,de,1,\"a\nb\"\n+1,us\n"), ["1: +49 de 1", "3: +1 us "]);
    }

    #[test]
    fn unreadable_tables_are_refused_with_the_cause() {
        assert_eq!(
            rows("+49,de\n\"+1,us\n+2,fr\n"),
            ["1: +49 de ", "line 2: a quotation mark is opened here and never closed"]
        );
        assert_eq!(rows("\"+49\n30\",de\n"), ["line 1: the cell \"+49\\n30\" has several lines"]);
        let text = Text::of(b"+49,gr\xfcn\n".to_vec()).unwrap();
        let fault = Table::new(&text, &FORM).next_row().unwrap().err().unwrap();
        assert!(fault.message.ends_with("save the file as UTF-8"));
    }
}
