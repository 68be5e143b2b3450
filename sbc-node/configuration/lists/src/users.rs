//! The users file: one line per user. Each change replaces the whole file.
//!
//! ```text
//! # a comment
//! alice example.com md5=HEX sha256=HEX addresses=alice,a.smith aliases=+4930123
//! ```
//!
//! A line has the name and realm of the digest, one or two HA1 values (never a password), addresses
//! of record and aliases, and what applies to the calls of the user. The realm is in every line because
//! an HA1 is valid for one realm only.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use sbc_files::replace::{Access, directory, read_file, replace_file};
use sbc_files::tables::{self, Faults, Form, Text, is_entry, read_rows, unspoiled, whole};
use sbc_routing::registrar::{APPEARANCES_MAX, UserSettings};

/// The allowed ring times, in seconds.
pub const RING_S: std::ops::RangeInclusive<u64> = 5..=600;

/// One user as the file has it. No `Debug`: it holds credentials.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Row {
    pub name: String,
    pub realm: String,
    pub md5: Option<String>,
    pub sha256: Option<String>,
    pub addresses: Vec<String>,
    pub aliases: Vec<String>,
    /// The number that carriers and PBXs see when the user calls.
    pub caller_id: Option<String>,
    /// The number of line keys that its phones share. [`Row::check`] bounds it.
    pub appearances: u32,
    pub settings: UserSettings,
}

/// The reason why the file was not changed.
#[derive(Debug, thiserror::Error)]
pub enum EditError {
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    #[error("the user \"{0}\" is there already")]
    Taken(String),
    #[error("there is no user \"{0}\"")]
    Unknown(String),
    #[error("{0}")]
    Bad(String),
}

/// One change of a file.
pub enum Edit {
    Add(Row),
    /// New credentials; everything else stays.
    Passwd(Row),
    /// New settings of the user with this name and realm; everything else stays.
    Settings(String, String, UserSettings),
    /// A name, or `name@realm` if several realms have it.
    Remove(String),
}

/// The columns of a table of users, by the names that a header may give them.
pub const COLUMNS: [&[&str]; 14] = [
    &["name", "user", "username", "user name"],
    &["realm", "domain"],
    &["md5", "ha1-md5", "ha1_md5", "ha1"],
    &["sha256", "ha1-sha256", "ha1_sha256"],
    &["addresses", "address"],
    &["aliases", "alias", "numbers"],
    &["caller-id", "caller id", "callerid", "caller_id"],
    &["forward", "forward-always", "forward always", "forward_always"],
    &["forward-busy", "forward busy", "forward_busy"],
    &["forward-no-answer", "forward no answer", "forward_no_answer"],
    &["forward-offline", "forward offline", "forward_offline"],
    &["do-not-disturb", "do not disturb", "do_not_disturb", "dnd"],
    &["ring-time", "ring time", "ring_time"],
    &["appearances"],
];
/// The columns after the aliases, whose first names are also the keys of a line.
const DETAILS: std::ops::Range<usize> = 6..14;

/// A file that a spreadsheet has saved.
pub const FORM: Form = Form {
    columns: &COLUMNS,
    is_entry: |cell| !cell.starts_with('#') && !cell.contains(char::is_whitespace),
    needs: 1,
};

/// The users of a text, each with its line, and the faults of the text.
pub fn rows(text: &Text) -> (Vec<(usize, Row)>, Faults) {
    let (rows, faults) = lines(text);
    if !rows.is_empty() || faults.is_empty() {
        return (rows, faults);
    }
    // No line has the form of this file: perhaps they are rows of a table.
    let (table, wrong) = table(text, &FORM, of_cells);
    if table.is_empty() { (rows, faults) } else { (table, wrong) }
}

fn lines(text: &Text) -> (Vec<(usize, Row)>, Faults) {
    let (mut rows, mut faults) = (Vec::new(), Faults::default());
    for (line, words) in text.lines() {
        match words.and_then(row) {
            Ok(row) => rows.push((line, row)),
            Err(message) => faults.add(line, message),
        }
    }
    (rows, faults)
}

/// The users of a table, each with its line, and the faults of the table.
pub fn table(
    text: &Text,
    form: &Form,
    read: impl Fn(&tables::Row<'_>) -> Result<Row, String>,
) -> (Vec<(usize, Row)>, Faults) {
    let mut rows = Vec::new();
    let faults = read_rows(text, form, |cells| {
        rows.push((cells.line, read(cells)?));
        Ok(())
    });
    (rows, faults)
}

/// Converts a row. Below a header its cells are values, otherwise they are the words of a line.
fn of_cells(cells: &tables::Row<'_>) -> Result<Row, String> {
    if !cells.has_header() {
        return row(&cells.all().collect::<Vec<_>>().join(" "));
    }
    let text = |column, key: &str| {
        let cell = cells.get(column);
        let value = cell.strip_prefix(key).and_then(|c| c.strip_prefix('=')).unwrap_or(cell);
        Some(value.to_ascii_lowercase()).filter(|v| !v.is_empty())
    };
    let list = |column| {
        let entries = cells.get(column).split([',', ';', '|', ' ']).filter(|v| !v.is_empty());
        // An export has an apostrophe before the numbers that a spreadsheet would change.
        entries.map(|entry| entry.strip_prefix('\'').unwrap_or(entry).to_owned()).collect()
    };
    unspoiled(cells.get(0))?;
    let mut row = Row {
        name: cells.get(0).to_owned(),
        realm: cells.get(1).to_owned(),
        md5: text(2, "md5"),
        sha256: text(3, "sha256"),
        addresses: list(4),
        aliases: list(5),
        ..Row::default()
    };
    row.take_details(cells)?;
    row.check()?;
    Ok(row)
}

/// The name and realm of a line.
fn key_of(line: &str) -> Option<(&str, &str)> {
    let mut words = line.split_ascii_whitespace();
    let name = words.next().filter(|_| is_entry(line))?;
    Some((name, words.next().unwrap_or("")))
}

/// The user of a [line](Row::line).
///
/// # Errors
/// The first fault of the line.
pub fn row(line: &str) -> Result<Row, String> {
    let mut words = line.split_ascii_whitespace();
    let (Some(name), Some(realm)) = (words.next(), words.next()) else {
        return Err("a user has a name and a realm".to_owned());
    };
    let mut row = Row { name: name.to_owned(), realm: realm.to_owned(), ..Row::default() };
    for word in words {
        let (key, value) = word.split_once('=').ok_or(format!("\"{word}\" is not KEY=VALUE"))?;
        let list = || value.split(',').filter(|v| !v.is_empty()).map(str::to_owned).collect();
        match key.to_ascii_lowercase().as_str() {
            "md5" => row.md5 = Some(value.to_ascii_lowercase()),
            "sha256" => row.sha256 = Some(value.to_ascii_lowercase()),
            "addresses" => row.addresses = list(),
            "aliases" => row.aliases = list(),
            key => row.set(key, value)?,
        }
    }
    row.check()?;
    Ok(row)
}

impl Row {
    /// Takes the columns after the aliases from a table.
    ///
    /// # Errors
    /// The first value that is wrong.
    pub fn take_details(&mut self, cells: &tables::Row<'_>) -> Result<(), String> {
        for column in DETAILS {
            let key = COLUMNS.get(column).and_then(|names| names.first()).copied().unwrap_or("");
            unspoiled(cells.get(column))?;
            self.set(key, cells.get(column))?;
        }
        Ok(())
    }

    /// The columns after the aliases, as a table has them.
    pub fn details(&self) -> Vec<(&'static str, String)> {
        let text = |text: &Option<Box<str>>| text.as_deref().unwrap_or_default().to_owned();
        let UserSettings { always, busy, no_answer, offline, do_not_disturb, ring } =
            &self.settings;
        let values = [
            self.caller_id.clone().unwrap_or_default(),
            text(always),
            text(busy),
            text(no_answer),
            text(offline),
            if *do_not_disturb { "yes".to_owned() } else { String::new() },
            ring.map_or_else(String::new, |ring| ring.as_secs().to_string()),
            if self.appearances > 0 { self.appearances.to_string() } else { String::new() },
        ];
        let names = COLUMNS.iter().skip(DETAILS.start).filter_map(|names| names.first().copied());
        names.zip(values).collect()
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let target = || match value {
            "" => Ok(None),
            to if UserSettings::is_target(to) => Ok(Some(to.into())),
            other => Err(format!("\"{other}\" is neither a number nor a user")),
        };
        let settings = &mut self.settings;
        match key {
            "caller-id" => self.caller_id = target()?.map(String::from),
            "forward" => settings.always = target()?,
            "forward-busy" => settings.busy = target()?,
            "forward-no-answer" => settings.no_answer = target()?,
            "forward-offline" => settings.offline = target()?,
            "do-not-disturb" => {
                settings.do_not_disturb = match value.to_ascii_lowercase().as_str() {
                    "yes" | "true" | "on" | "1" | "x" => true,
                    "" | "no" | "false" | "off" | "0" => false,
                    _ => return Err(format!("do-not-disturb is yes or no, not \"{value}\"")),
                };
            }
            "ring-time" => {
                let seconds = value.trim_end_matches('s').parse().ok();
                let ring = seconds.filter(|seconds| RING_S.contains(seconds));
                if ring.is_none() && !value.is_empty() {
                    return Err(format!("ring-time is 5 to 600 seconds, not \"{value}\""));
                }
                settings.ring = ring.map(Duration::from_secs);
            }
            "appearances" if value.is_empty() => self.appearances = 0,
            "appearances" => {
                let wrong = |_| format!("appearances is a number, not \"{value}\"");
                self.appearances = value.parse().map_err(wrong)?;
            }
            _ => {
                let known: Vec<&str> =
                    COLUMNS.iter().skip(2).filter_map(|names| names.first().copied()).collect();
                return Err(format!("\"{key}\" is none of {}", known.join(", ")));
            }
        }
        Ok(())
    }

    /// # Errors
    /// The first value that a line of the file must not have.
    pub fn check(&self) -> Result<(), String> {
        let Row { name, realm, .. } = self;
        let plain = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic() || b >= 0x80)
        };
        if !plain(name) || name.starts_with('#') || name.contains(['@', '"', '\\', ':', '=', ',']) {
            return Err(format!("\"{name}\" is not a user name"));
        }
        if !plain(realm) || realm.contains(['"', '\\']) {
            return Err(format!("\"{realm}\" is not a realm of a users' file"));
        }
        for (hex, digits) in [(&self.md5, 32), (&self.sha256, 64)] {
            let good = |h: &String| h.len() == digits && h.bytes().all(|b| b.is_ascii_hexdigit());
            if !hex.as_ref().is_none_or(good) {
                return Err(format!("an HA1 of this kind has {digits} hexadecimal digits"));
            }
        }
        if self.md5.is_none() && self.sha256.is_none() {
            return Err(format!("user \"{name}\" has neither md5 nor sha256"));
        }
        if let Some(id) = self.caller_id.as_ref().filter(|id| !UserSettings::is_target(id)) {
            return Err(format!("the caller ID \"{id}\" is neither a number nor a user"));
        }
        if self.appearances > APPEARANCES_MAX.into() {
            return Err(format!("appearances is 0 to {APPEARANCES_MAX}"));
        }
        let mut all = self.addresses.iter().chain(&self.aliases);
        if let Some(bad) = all.clone().find(|a| !plain(a) || a.contains([',', ';'])) {
            return Err(format!("\"{bad}\" is not an address"));
        }
        all.try_for_each(|address| whole(address))
    }

    /// Its line in a users file.
    pub fn line(&self) -> String {
        let mut line = format!("{} {}", self.name, self.realm);
        let details = self.details();
        let details = details
            .into_iter()
            .map(|(key, value)| (key, Some(value).filter(|value| !value.is_empty())));
        let list = |all: &[String]| (!all.is_empty()).then(|| all.join(","));
        let parts = [
            ("md5", self.md5.clone()),
            ("sha256", self.sha256.clone()),
            ("addresses", list(&self.addresses)),
            ("aliases", list(&self.aliases)),
        ];
        for (key, value) in parts.into_iter().chain(details) {
            if let Some(value) = value {
                line.push_str(&format!(" {key}={value}"));
            }
        }
        line
    }
}

/// Returns the text after a change. Other lines stay as they are, comments included. A table that a
/// spreadsheet has saved becomes a file of lines.
///
/// # Errors
/// The user exists already or does not exist, or the new row is invalid. A table with faulty rows
/// is not changed, because the new file would lack their users.
pub fn edited(text: &Text, edit: &Edit) -> Result<String, EditError> {
    let text = as_lines(text)?;
    let (name, realm) = match edit {
        Edit::Add(row) | Edit::Passwd(row) => {
            row.check().map_err(EditError::Bad)?;
            (row.name.as_str(), Some(row.realm.as_str()))
        }
        Edit::Settings(name, realm, _) => (name.as_str(), Some(realm.as_str())),
        Edit::Remove(name) => match name.split_once('@') {
            Some((name, realm)) => (name, Some(realm)),
            None => (name.as_str(), None),
        },
    };
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let is = |line: &String| {
        key_of(line).is_some_and(|(own, of)| own == name && realm.is_none_or(|realm| realm == of))
    };
    let at = lines.iter().position(is);
    if realm.is_none() && lines.iter().filter(|line| is(line)).count() > 1 {
        return Err(EditError::Bad(format!(
            "several realms have the user \"{name}\": name it as {name}@REALM"
        )));
    }
    match (edit, at) {
        (Edit::Add(_), Some(_)) => return Err(EditError::Taken(name.to_owned())),
        (Edit::Add(new), None) => lines.push(new.line()),
        (Edit::Passwd(_) | Edit::Settings(..) | Edit::Remove(_), None) => {
            return Err(EditError::Unknown(name.to_owned()));
        }
        (Edit::Passwd(new), Some(at)) => {
            let Some(line) = lines.get_mut(at) else { return Ok(text) };
            let old = row(line).map_err(EditError::Bad)?;
            *line = Row { md5: new.md5.clone(), sha256: new.sha256.clone(), ..old }.line();
        }
        (Edit::Settings(_, _, settings), Some(at)) => {
            let Some(line) = lines.get_mut(at) else { return Ok(text) };
            let old = row(line).map_err(EditError::Bad)?;
            *line = Row { settings: settings.clone(), ..old }.line();
        }
        (Edit::Remove(_), Some(at)) => drop(lines.remove(at)),
    }
    let mut text = lines.join("\n");
    text.push('\n');
    Ok(text)
}

/// The text as a file of lines, even if it is a table.
fn as_lines(text: &Text) -> Result<String, EditError> {
    let (rows, faults) = rows(text);
    if rows.is_empty() || !lines(text).0.is_empty() {
        return Ok(text.text.clone());
    }
    if !faults.is_empty() {
        return Err(EditError::Bad(format!("first correct the rows of the file:\n{faults}")));
    }
    Ok(rows.iter().map(|(_, row)| row.line() + "\n").collect())
}

/// Changes a file atomically: a reader sees the old text or the new one. Owner and group stay, and
/// only the owner has access.
///
/// # Errors
/// See [`edited`]; or the file cannot be read or written. `accept` may refuse the new text.
pub fn change(
    path: &Path,
    edit: &Edit,
    accept: impl FnOnce(&Text) -> Result<(), String>,
) -> Result<(), EditError> {
    rewrite(path, matches!(edit, Edit::Add(_)), |text| {
        let new = Text { text: edited(text, edit)?, guessed: false };
        accept(&new).map_err(EditError::Bad)?;
        Ok(new.text)
    })
}

/// The user of a file with this name and realm.
///
/// # Errors
/// The file cannot be read.
pub fn find(path: &Path, name: &str, realm: &str) -> Result<Option<Row>, EditError> {
    let bytes = std::fs::read(path).map_err(|e| EditError::Io(path.to_owned(), e))?;
    let (rows, _) = rows(&Text::of(bytes).map_err(EditError::Bad)?);
    let mut rows = rows.into_iter().map(|(_, row)| row);
    Ok(rows.find(|row| row.name == name && row.realm == realm))
}

/// Adds users to a file in one change, except those whose name it has already. Returns the number
/// of users that were added.
///
/// # Errors
/// As [`change`]; nothing is added then.
pub fn import(path: &Path, rows: &[Row]) -> Result<usize, EditError> {
    let mut added = 0;
    rewrite(path, true, |text| {
        let mut lines: Vec<String> = as_lines(text)?.lines().map(str::to_owned).collect();
        let owned = |(name, realm): (&str, &str)| (name.to_owned(), realm.to_owned());
        let mut names: HashSet<(String, String)> =
            lines.iter().filter_map(|line| key_of(line)).map(owned).collect();
        for row in rows {
            row.check().map_err(EditError::Bad)?;
            if names.insert((row.name.clone(), row.realm.clone())) {
                lines.push(row.line());
                added += 1;
            }
        }
        Ok(lines.join("\n") + "\n")
    })?;
    Ok(added)
}

/// Puts each row in the place of the user with its name and realm, or adds it, in one change.
/// Returns the number of users that were added.
///
/// # Errors
/// As [`change`]; nothing changes then.
pub fn put(path: &Path, rows: &[Row]) -> Result<usize, EditError> {
    let mut added = 0;
    rewrite(path, true, |text| {
        let mut lines: Vec<String> = as_lines(text)?.lines().map(str::to_owned).collect();
        let mut positions = HashMap::new();
        for (position, line) in lines.iter().enumerate() {
            let key = key_of(line).map(|(name, realm)| (name.to_owned(), realm.to_owned()));
            positions.extend(key.map(|key| (key, position)));
        }
        for row in rows {
            row.check().map_err(EditError::Bad)?;
            let position =
                *positions.entry((row.name.clone(), row.realm.clone())).or_insert(lines.len());
            match lines.get_mut(position) {
                Some(line) => *line = row.line(),
                None => {
                    lines.push(row.line());
                    added += 1;
                }
            }
        }
        Ok(lines.join("\n") + "\n")
    })?;
    Ok(added)
}

/// The number of users that [`import`] or [`put`] would add. The file stays as it is.
///
/// # Errors
/// The file cannot be read, or has faults that forbid a change.
pub fn plan_import(path: &Path, rows: &[Row]) -> Result<usize, EditError> {
    let text = as_lines(&text_to_edit(path, true)?)?;
    let mut names: HashSet<(&str, &str)> = text.lines().filter_map(key_of).collect();
    Ok(rows.iter().filter(|row| names.insert((&row.name, &row.realm))).count())
}

/// Replaces the text of a file by what `edit` makes of it. `create` accepts a file that does not
/// exist.
fn rewrite(
    path: &Path,
    create: bool,
    edit: impl FnOnce(&Text) -> Result<String, EditError>,
) -> Result<(), EditError> {
    let io = |e| EditError::Io(path.to_owned(), e);
    let _alone = alone(path).map_err(io)?;
    let text = text_to_edit(path, create)?;
    // An HA1 is as good as the password.
    replace_file(path, edit(&text)?.as_bytes(), Access::Secret).map_err(io)
}

fn text_to_edit(path: &Path, create: bool) -> Result<Text, EditError> {
    let bytes = match read_file(path) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == io::ErrorKind::NotFound && create => Vec::new(),
        Err(e) => return Err(EditError::Io(path.to_owned(), e)),
    };
    let text = Text::of(bytes).map_err(EditError::Bad)?;
    if let Some(line) = text.text.lines().position(|l| text.guessed && !l.is_ascii()) {
        // Written as UTF-8, a wrong guess would become permanent.
        let message = format!("line {} is not UTF-8: save the file as UTF-8", line + 1);
        return Err(EditError::Bad(message));
    }
    Ok(text)
}

/// Locks the file's directory, so that concurrent changes do not overwrite each other. A lock file
/// of one user would shut out the others.
fn alone(path: &Path) -> io::Result<nix::fcntl::Flock<File>> {
    let file = File::open(directory(path))?;
    nix::fcntl::Flock::lock(file, nix::fcntl::FlockArg::LockExclusive)
        .map_err(|(_, error)| error.into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn text(text: &str) -> Text {
        Text { text: text.to_owned(), guessed: false }
    }

    fn new(name: &str, md5: &str) -> Row {
        Row {
            name: name.to_owned(),
            realm: "example.com".to_owned(),
            md5: Some(md5.to_owned()),
            ..Row::default()
        }
    }

    #[test]
    fn an_import_adds_all_missing_users_or_none() {
        let dir = tempfile::tempdir().unwrap();
        let (path, hex) = (dir.path().join("users"), "1".repeat(32));
        std::fs::write(&path, format!("# ours\nbob example.com md5={hex}")).unwrap();
        let other = "2".repeat(32);
        let rows = [new("bob", &other), new("alice", &other), new("alice", &hex)];
        assert_eq!(import(&path, &rows).ok(), Some(1));
        let text = std::fs::read_to_string(&path).unwrap();
        let both = format!("bob example.com md5={hex}\nalice example.com md5={other}\n");
        assert_eq!(text, format!("# ours\n{both}"));
        assert!(import(&path, &[new("carol", &hex), new("d:e", &hex)]).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
    }

    #[test]
    fn a_change_touches_one_line() {
        let (one, two) = ("1".repeat(32), "2".repeat(32));
        let text = format!(
            "# ours\nbob example.com md5={one} aliases=+4930,+4931\n\nabc r sha256={}\n",
            "a".repeat(64)
        );
        let added = edited(&self::text(&text), &Edit::Add(new("alice", &one))).ok().unwrap();
        assert_eq!(added, format!("{text}alice example.com md5={one}\n"));
        let other = edited(&self::text(&added), &Edit::Passwd(new("bob", &two))).ok().unwrap();
        assert_eq!(
            other,
            added.replace(
                &format!("bob example.com md5={one}"),
                &format!("bob example.com md5={two}")
            )
        );
        let gone = edited(&self::text(&other), &Edit::Remove("bob".to_owned())).ok().unwrap();
        assert_eq!(gone.lines().count(), 4);
        assert!(gone.starts_with("# ours\n\nabc r "), "{gone}");
        let refused =
            |edit| edited(&self::text(&added), &edit).err().map(|e| e.to_string()).unwrap();
        assert_eq!(refused(Edit::Add(new("bob", &one))), "the user \"bob\" is there already");
        assert_eq!(refused(Edit::Remove("ours".to_owned())), "there is no user \"ours\"");
        assert_eq!(refused(Edit::Add(new("a b", &one))), "\"a b\" is not a user name");
        assert_eq!(
            refused(Edit::Add(new("x", "12"))),
            "an HA1 of this kind has 32 hexadecimal digits"
        );
    }

    #[test]
    fn wrong_lines_are_reported_with_their_number() {
        let one = "1".repeat(32);
        let text = format!(
            "alice\nbob r md5={one} x=1\n# c\ncarol r\ndave r md5={one} y\nok r md5={one}\n"
        );
        let (rows, faults) = rows(&self::text(&text));
        assert_eq!(rows.len(), 1);
        let errors: Vec<String> = faults.lines().collect();
        assert_eq!(
            errors,
            [
                "line 1: a user has a name and a realm",
                "line 2: \"x\" is none of md5, sha256, addresses, aliases, caller-id, forward, \
                 forward-busy, forward-no-answer, forward-offline, do-not-disturb, ring-time, \
                 appearances",
                "line 4: user \"carol\" has neither md5 nor sha256",
                "line 5: \"y\" is not KEY=VALUE",
            ]
        );
    }

    #[test]
    fn a_file_that_a_spreadsheet_has_saved_is_read_and_becomes_lines_when_changed() {
        let one = "1".repeat(32);
        for saved in [
            format!("\u{feff}alice example.com md5={one} aliases=+4930,+4931\r\n"),
            format!("alice;example.com;md5={one};aliases=+4930,+4931\n"),
            format!(
                "Users;;;\nName;Realm;Aliases;Note;MD5\nalice;example.com;\"'+4930, +4931\";x;{one}\n"
            ),
            format!("\"alice\"\t\"example.com\"\t\"md5={one}\"\t\"aliases=+4930,+4931\"\n"),
        ] {
            let saved = Text::of(saved.into_bytes()).unwrap();
            let (rows, faults) = rows(&saved);
            assert!(faults.is_empty() && rows.len() == 1, "{}: {faults}", saved.text);
            assert_eq!(
                rows[0].1.line(),
                format!("alice example.com md5={one} aliases=+4930,+4931")
            );
            let added = edited(&saved, &Edit::Add(new("bob", &one))).ok().unwrap();
            assert!(added.ends_with(&format!("bob example.com md5={one}\n")));
            assert!(self::rows(&text(&added)).0.len() == 2, "{added}");
        }
        let destroyed = format!("alice example.com md5={one} aliases=4.93E+11\n");
        assert!(rows(&text(&destroyed)).1.to_string().contains("spreadsheet"));
    }

    #[test]
    fn two_realms_may_have_users_of_one_name() {
        let (one, two) = ("1".repeat(32), "2".repeat(32));
        let of = |realm: &str, md5: &str| Row { realm: realm.to_owned(), ..new("100", md5) };
        let mut file = text("");
        for realm in ["a.example", "b.example"] {
            file = text(&edited(&file, &Edit::Add(of(realm, &one))).ok().unwrap());
        }
        let changed = edited(&file, &Edit::Passwd(of("b.example", &two))).ok().unwrap();
        assert_eq!(changed, format!("100 a.example md5={one}\n100 b.example md5={two}\n"));
        let vague = edited(&file, &Edit::Remove("100".to_owned())).err().unwrap().to_string();
        assert!(vague.contains("100@REALM"), "{vague}");
        let left = edited(&file, &Edit::Remove("100@a.example".to_owned())).ok().unwrap();
        assert_eq!(left, format!("100 b.example md5={one}\n"));
    }

    #[test]
    fn settings_are_read_alike_from_lines_and_tables() {
        let one = "1".repeat(32);
        let settings = UserSettings {
            busy: Some("+4930123".into()),
            do_not_disturb: true,
            ring: Some(Duration::from_secs(15)),
            ..UserSettings::default()
        };
        let line = format!(
            "100 x md5={one} caller-id=+4930100 forward-busy=+4930123 do-not-disturb=yes ring-time=15"
        );
        let table = format!(
            "Name;Realm;MD5;Caller ID;Forward busy;DND;Ring time\r\n100;x;{one};+4930100;+4930123;Yes;15 \r\n"
        );
        for saved in [line.clone(), table] {
            let (rows, faults) = rows(&text(&saved));
            assert!(faults.is_empty() && rows.len() == 1, "{saved}: {faults}");
            assert_eq!(rows[0].1.settings, settings);
            assert_eq!(rows[0].1.line(), line);
        }
        let quiet = UserSettings::default();
        let edit = Edit::Settings("100".to_owned(), "x".to_owned(), quiet);
        let changed = edited(&text(&line), &edit).ok().unwrap();
        assert_eq!(changed, format!("100 x md5={one} caller-id=+4930100\n"));
        for wrong in [
            "appearances=25",
            "appearances=two",
            "ring-time=4",
            "do-not-disturb=maybe",
            "forward=a@b@c",
        ] {
            let (_, faults) = rows(&text(&format!("100 x md5={one} {wrong}")));
            assert!(!faults.is_empty(), "{wrong}");
        }
    }

    #[test]
    fn a_table_with_faulty_rows_is_not_changed() {
        let one = "1".repeat(32);
        let table = format!(
            "Name;Realm;MD5;Aliases\nann;example.com;{one};4.94E+11\n\
             bob;example.com;{};\ncarol;example.com;{one};\n",
            "1".repeat(31)
        );
        for edit in [
            Edit::Add(new("dave", &one)),
            Edit::Passwd(new("carol", &one)),
            Edit::Remove("carol".to_owned()),
        ] {
            let refused = edited(&text(&table), &edit).err().map(|e| e.to_string()).unwrap();
            assert!(refused.contains("line 2: ") && refused.contains("line 3: "), "{refused}");
        }
    }

    #[test]
    fn an_account_may_have_the_name_of_a_column() {
        let one = "1".repeat(32);
        for saved in [
            format!("Name;Realm;MD5\nuser;example.com;{one}\nbob;example.com;{one}\n"),
            format!("Name;Realm;MD5\nbob;example.com;{one}\nuser;example.com;{one}\n"),
            format!("user;example.com;md5={one}\nbob;example.com;md5={one}\n"),
            format!("bob;example.com;md5={one}\nuser;example.com;md5={one}\n"),
        ] {
            let (rows, faults) = rows(&text(&saved));
            let mut names: Vec<&str> = rows.iter().map(|(_, row)| row.name.as_str()).collect();
            names.sort_unstable();
            assert!(faults.is_empty() && names == ["bob", "user"], "{saved}: {names:?} {faults}");
        }
    }

    #[test]
    fn only_the_owner_can_read_the_file_and_a_refused_text_leaves_it_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users");
        let one = "1".repeat(32);
        change(&path, &Edit::Add(new("alice", &one)), |_| Ok(())).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        change(&path, &Edit::Add(new("bob", &one)), |_| Ok(())).unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let before = std::fs::read_to_string(&path).unwrap();
        let refuse = |_: &Text| Err("no".to_owned());
        assert!(change(&path, &Edit::Remove("bob".to_owned()), refuse).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), before);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
