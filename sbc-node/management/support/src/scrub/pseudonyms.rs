//! The pseudonyms of numbers and names, and the memory of those that were seen.
//!
//! A pseudonym is a keyed hash (HMAC-SHA256), so nobody can find its number by trying all numbers. It is
//! written in letters, which no later search takes for a number.

use std::collections::{HashMap, HashSet};

use ring::hmac;
use sbc_files::names;
use sbc_history::country_code_digits;

/// A shorter number is an extension, whose digits are compared as they are.
pub(super) const PUBLIC_DIGITS_MIN: usize = 6;
/// A number without a prefix is taken to begin with a country code if it has this many digits.
const BARE_INTERNATIONAL_DIGITS_MIN: usize = 11;
/// The prefixes of international calls other than 00. They could also begin a national number.
const EXIT_CODES: [&str; 5] = ["", "011", "0011", "010", "810"];
/// A shorter name could be any word or count, and is replaced only where its meaning is known.
const NAME_BYTES_MIN: usize = 3;
/// Twelve of these letters have 48 bits, and spell no name.
const LETTERS: &[u8; 16] = b"bcdfghjkmnpqrstv";
/// Names that identify nobody, and stay (RFC 3323 §4.1.1.3).
const IMPERSONAL: &[&str] =
    &["sighup", "anonymous", "unknown", "unavailable", "restricted", "sbc", "root"];
/// Scanners try these names. In a sentence they are ordinary words.
const COMMON_WORDS: &[&str] =
    &["admin", "call", "calls", "node", "phone", "sip", "test", "the", "trunk", "user"];
const USUAL_EMERGENCY: [&str; 2] = ["112", "911"];

pub(crate) struct Pseudonyms {
    key: hmac::Key,
    /// The pseudonyms of users and display names, by the name in lower case.
    names: HashMap<String, String>,
    /// The pseudonyms of the single words of display names, which count only with a capital letter.
    name_parts: HashMap<String, String>,
    /// The first word of each of `names`.
    first_words: HashSet<String>,
    /// The national significant numbers (ITU-T E.164) that were written with a prefix.
    national: HashSet<String>,
    objects: HashSet<String>,
    nodes: HashSet<String>,
    emergency: HashSet<String>,
}

impl Pseudonyms {
    pub(crate) fn new(key: &[u8; 32]) -> Pseudonyms {
        Pseudonyms {
            key: hmac::Key::new(hmac::HMAC_SHA256, key),
            names: HashMap::new(),
            name_parts: HashMap::new(),
            first_words: HashSet::new(),
            national: HashSet::new(),
            objects: HashSet::new(),
            nodes: HashSet::new(),
            emergency: USUAL_EMERGENCY.map(str::to_owned).into(),
        }
    }

    /// Tells keys apart without revealing them.
    pub(crate) fn key_id(&self) -> String {
        self.hash("key", "")
    }

    fn hash(&self, kind: &str, value: &str) -> String {
        let tag = hmac::sign(&self.key, format!("{kind}\0{value}").as_bytes());
        let nibbles = tag.as_ref().iter().take(6).flat_map(|byte| [byte >> 4, byte & 15]);
        let letters: String =
            nibbles.map(|nibble| char::from(LETTERS[usize::from(nibble)])).collect();
        format!("{kind}-{letters}")
    }

    pub(super) fn learn_object(&mut self, name: &str) {
        self.objects.insert(name.to_owned());
    }

    pub(super) fn is_object(&self, name: &str) -> bool {
        self.objects.contains(name)
    }

    pub(super) fn learn_node(&mut self, name: &str) {
        self.nodes.insert(name.to_lowercase());
    }

    pub(super) fn learn_emergency(&mut self, number: &str) {
        if number.len() <= PUBLIC_DIGITS_MIN {
            self.emergency.insert(number.to_owned());
        }
    }

    /// A Call-ID, a tag or a similar value.
    pub(super) fn identifier(&self, id: &str) -> String {
        self.hash("id", id)
    }

    /// The user part of a URI: a number, an extension or a name.
    pub(super) fn user(&mut self, written: &str) -> String {
        let user = names::readable(written).trim().to_lowercase();
        if let Some(number) = self.number(&user) {
            return number;
        }
        // A range of numbers, such as +4930555*.
        if let Some(number) = user.strip_suffix('*').and_then(|prefix| self.number(prefix)) {
            return number + "*";
        }
        // A feature code with a number, such as *21*030555100#.
        if let Some((code, rest)) = user.rsplit_once('*')
            && code.starts_with(['*', '#'])
            && self.is_impersonal(code)
            && let Some(number) = self.number(rest.trim_end_matches('#'))
        {
            let end = if rest.ends_with('#') { "#" } else { "" };
            return format!("{code}*{number}{end}");
        }
        if self.is_impersonal(&user) {
            return written.to_owned();
        }
        let pseudonym = self.hash("user", &user);
        self.learn(&user, &pseudonym);
        pseudonym
    }

    fn is_impersonal(&self, user: &str) -> bool {
        let digits = user.trim_matches(['+', '*', '#']);
        // A feature code such as *72, or a prefix such as +49.
        let is_code = user.starts_with(['+', '*', '#'])
            && digits.len() <= 3
            && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_code
            || !user.contains(char::is_alphanumeric)
            || IMPERSONAL.contains(&user)
            || self.emergency.contains(user)
            || self.nodes.contains(user.strip_prefix("node ").unwrap_or(user))
    }

    pub(super) fn display_name(&mut self, written: &str) -> String {
        let name = names::readable(written).trim().to_lowercase();
        if !name.contains(char::is_alphabetic) || self.is_impersonal(&name) {
            return self.user(written);
        }
        let pseudonym = self.hash("name", &name);
        self.learn(&name, &pseudonym);
        for part in name.split(|c: char| !c.is_alphabetic()).filter(|part| is_distinct(part)) {
            self.name_parts.entry(part.to_owned()).or_insert_with(|| pseudonym.clone());
        }
        pseudonym
    }

    fn learn(&mut self, name: &str, pseudonym: &str) {
        let name = name.trim_matches(|c: char| !c.is_alphanumeric());
        if !is_distinct(name) || self.names.contains_key(name) {
            return;
        }
        self.first_words
            .extend(name.split(|c: char| !c.is_alphanumeric()).next().map(str::to_owned));
        self.names.insert(name.to_owned(), pseudonym.to_owned());
    }

    /// The longest known name at the start of `text`: its length, and its pseudonym.
    pub(super) fn name_at(&self, text: &str) -> Option<(usize, &str)> {
        const WORDS_MAX: usize = 8;
        let mut ends = word_ends(text).take(WORDS_MAX).peekable();
        let first_end = *ends.peek()?;
        let first = text[..first_end].to_lowercase();
        if self.emergency.contains(&first) {
            return None;
        }
        if self.first_words.contains(&first) {
            let known =
                ends.filter_map(|end| Some((end, self.names.get(&text[..end].to_lowercase())?)));
            if let Some((end, pseudonym)) = known.last() {
                return Some((end, pseudonym));
            }
        }
        let part = self.name_parts.get(&first).filter(|_| !text.starts_with(char::is_lowercase))?;
        Some((first_end, part))
    }

    /// Whether these digits end in a number that was seen with a prefix.
    pub(super) fn is_known_number(&self, digits: &str) -> bool {
        let mut starts = 0..digits.len().saturating_sub(PUBLIC_DIGITS_MIN - 1);
        starts.any(|start| self.national.contains(&digits[start..]))
    }

    /// The pseudonym of a public number in any notation; `None` for other text.
    ///
    /// Only the national significant number is hashed, so +4930555100, 004930555100 and 030555100 get
    /// the same letters. The prefix stays, because a wrong notation is a common cause of failed calls.
    pub(super) fn number(&mut self, written: &str) -> Option<String> {
        // People write the national prefix into international numbers: +49 (0)30.
        let written =
            if written.starts_with("(0)") { written.into() } else { written.replace("(0)", "") };
        let written = written.replace(['-', '.', '(', ')', '/', ' '], "");
        let digits = written.strip_prefix('+').unwrap_or(&written);
        if digits.len() < PUBLIC_DIGITS_MIN || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        if self.emergency.contains(digits) {
            return Some(written);
        }
        let (prefix, national) = written.split_at(self.prefix_length(&written));
        // Italian numbers keep their zero behind the country code.
        let national = national.trim_start_matches('0');
        if written.starts_with(['+', '0']) {
            self.national.insert(national.to_owned());
        }
        let gap = if prefix.is_empty() { "" } else { "-" };
        Some(format!("{prefix}{gap}{}", self.hash("number", national)))
    }

    /// The length of the dialling prefix and the country code.
    fn prefix_length(&self, number: &str) -> usize {
        let with_country = |exit: &str| {
            let rest = number.strip_prefix(exit).filter(|rest| !rest.starts_with('0'))?;
            let length = exit.len() + country_code_digits(rest);
            (length < number.len()).then_some(length)
        };
        if number.starts_with('+') {
            return with_country("+").unwrap_or(1);
        }
        // The same number in another notation decides what the first digits mean.
        let mut readings = EXIT_CODES.into_iter().filter_map(with_country);
        let is_seen =
            |length: &usize| self.national.contains(number[*length..].trim_start_matches('0'));
        if let Some(length) = readings.find(is_seen).or_else(|| with_country("00")) {
            return length;
        }
        if number.starts_with('0') {
            return 1;
        }
        if number.len() < BARE_INTERNATIONAL_DIGITS_MIN || self.national.contains(number) {
            return 0;
        }
        with_country("").unwrap_or(0)
    }
}

fn is_distinct(name: &str) -> bool {
    name.len() >= NAME_BYTES_MIN && !COMMON_WORDS.contains(&name) && !IMPERSONAL.contains(&name)
}

/// The offsets at which the runs of letters and digits end.
pub(super) fn word_ends(text: &str) -> impl Iterator<Item = usize> {
    let letters = text.char_indices().filter(|(_, letter)| letter.is_alphanumeric());
    let ends = letters.map(|(at, letter)| at + letter.len_utf8());
    ends.filter(|end| !text[*end..].starts_with(char::is_alphanumeric))
}
