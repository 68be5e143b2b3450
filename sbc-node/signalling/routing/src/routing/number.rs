//! Translation of numbers: the user parts of the Request-URI and of the headers that name a party.
//!
//! Rules are regular expressions with captures (`$1`, `${name}`). For each field the first matching
//! rule is applied once. Hosts and parameters do not change.

use regex::Regex;
use serde::Deserialize;

use super::RouteQuery;
use super::destination::Destination;
use super::rates::{Deck, Price};
use super::trunk::TrunkConfig;
use crate::sip::{bare_user, unescaped};

/// The fewest digits of a public number that begins with 0, and of one without such a prefix, as in Spain or the US.
const PREFIXED_DIGITS_MIN: usize = 7;
const UNPREFIXED_DIGITS_MIN: usize = 9;

/// A field that a translation can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Field {
    #[serde(rename = "ruri")]
    RequestUri,
    From,
    To,
    /// P-Asserted-Identity, P-Preferred-Identity and Remote-Party-ID.
    Pai,
    /// Diversion, History-Info, Referred-By and P-Called-Party-ID.
    Diversion,
    /// Refer-To, and the Contact of a redirection. The peer dials these back, where its `translate-in` need
    /// not undo the change, so a rule must name this field.
    ReferTo,
}

impl Field {
    /// The fields that routing reads. The others are translated when they cross.
    pub const ALL: &[Field] = &[Field::RequestUri, Field::From, Field::To, Field::Pai];
}

/// One translation rule.
#[derive(Clone, Debug)]
pub struct Translation {
    /// Fields that the rule applies to; empty for all but [`Field::ReferTo`].
    pub fields: Vec<Field>,
    pub pattern: Regex,
    /// Further expressions that must all match.
    pub when: Vec<Regex>,
    /// Replacement: `$1` or `${1}` is the first capture, `$$` a dollar sign.
    pub replace: Box<str>,
}

/// The user parts of a request, which translations change step by step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Numbers {
    pub ruri: String,
    pub from: String,
    pub to: String,
    pub pai: Option<String>,
    /// The routing number of a ported number (RFC 4694), which decides its price.
    pub ported: Option<String>,
    /// The user's caller ID, which is shown to targets other than phones.
    pub caller_id: Option<Box<str>>,
    /// See [`RouteQuery::asserted_id`].
    pub asserted_id: Option<Box<str>>,
    /// See [`RouteQuery::withheld`]. An emergency call withholds nothing.
    pub withheld: bool,
    /// From is anonymous, also towards a trusted trunk. `from` still chooses the trunk's account.
    pub anonymous: bool,
    /// `pai` is the `asserted_id`, so it identifies another party than the caller's own header
    /// does.
    pub asserts_other: bool,
    /// The target is a phone of another tenant than that of the caller, or of the user who has sent
    /// the call there.
    pub is_apart: bool,
}

impl Numbers {
    /// The user parts in their international form. All are normalised by [`bare_user`]. Those that
    /// are still in the form of `source` are also translated by its rules.
    pub fn of(query: &RouteQuery<'_>, source: &TrunkConfig) -> Numbers {
        let phones = query.phones;
        let mut numbers = Numbers {
            ruri: bare_user(query.ruri_user, phones.ruri).into_owned(),
            from: bare_user(query.from_user, phones.from).into_owned(),
            to: bare_user(query.to_user, phones.to).into_owned(),
            pai: query.pai_user.map(|user| bare_user(user, phones.pai).into_owned()),
            ported: query.routing_number.map(|number| {
                let mut number = bare_user(number, true).into_owned();
                apply(&source.translate_in, Field::RequestUri, &mut number);
                number
            }),
            caller_id: query.caller_id.map(Into::into),
            asserted_id: query.asserted_id.map(Into::into),
            withheld: query.withheld,
            anonymous: false,
            asserts_other: false,
            is_apart: false,
        };
        // The message keeps a service URN unchanged, so the URN must be translated each time.
        let urn = [Field::RequestUri, Field::To];
        let urn = if is_service(&numbers.ruri) { &urn[..] } else { &[] };
        numbers.translate_some(&source.translate_in, |f| {
            query.foreign.contains(&f) || urn.contains(&f)
        });
        numbers
    }

    /// The price of a call with these numbers.
    pub(super) fn price(&self, deck: &Deck, unix_s: u64) -> Option<Price> {
        let ported = self.ported.as_ref().and_then(|number| deck.price(number, unix_s));
        ported.or_else(|| deck.price(&self.ruri, unix_s))
    }

    /// Moves a withheld number from From to P-Asserted-Identity, which a network removes before the
    /// called party sees it (RFC 3325 §7). An emergency call withholds nothing.
    pub(super) fn apply_privacy(&mut self, query: &RouteQuery<'_>, emergency: bool) {
        self.withheld &= !emergency;
        if query.has_withheld_from && !emergency {
            self.anonymous = true;
            self.pai.get_or_insert_with(|| self.from.clone());
        }
    }

    /// Presents the caller ID that targets other than phones see.
    pub(super) fn show_caller_id(&mut self) {
        if let Some(number) = self.caller_id.take() {
            self.present(number.into());
        }
        if let Some(number) = self.asserted_id.take() {
            self.pai = Some(number.into());
            self.asserts_other = true;
            self.anonymous = self.withheld;
        }
    }

    /// Gives the caller a number of our choice.
    fn present(&mut self, number: String) {
        // `Privacy: id` makes the network remove P-Asserted-Identity, not From (RFC 3325 §7).
        self.anonymous = self.withheld;
        if self.pai.is_some() || self.withheld {
            self.pai = Some(number.clone());
        }
        self.from = number;
    }

    /// Takes the numbers that were chosen for a destination.
    pub(super) fn choose(&mut self, destination: &Destination) {
        if let Some(called) = &destination.called {
            let same = self.to == self.ruri;
            self.ruri = called.to_string();
            self.ported = None;
            if same {
                self.to.clone_from(&self.ruri);
            }
        }
        if let Some(caller) = &destination.caller {
            self.caller_id = None;
            self.asserted_id = None;
            self.present(caller.to_string());
        }
    }

    /// Applies the rules of one trunk in one direction.
    pub fn translate(&mut self, rules: &[Translation]) {
        self.translate_some(rules, |_| true);
    }

    fn translate_some(&mut self, rules: &[Translation], wanted: impl Fn(Field) -> bool) {
        if rules.is_empty() {
            return;
        }
        let service = is_service(&self.ruri) && self.to == self.ruri;
        let numbers = [
            (Field::RequestUri, &mut self.ruri),
            (Field::From, &mut self.from),
            (Field::To, &mut self.to),
        ];
        for (field, number) in numbers {
            if wanted(field) {
                apply(rules, field, number);
            }
        }
        // If the trunk's rules replace the URN in the Request-URI, replace it in To as well.
        if service && !is_service(&self.ruri) && is_service(&self.to) {
            self.to.clone_from(&self.ruri);
        }
        if let Some(pai) = self.pai.as_mut().filter(|_| wanted(Field::Pai)) {
            apply(rules, Field::Pai, pai);
        }
    }

    /// Strips leading characters of the R-URI user and prepends a prefix. The To user changes with
    /// it if both were the same. A service URN stays as it is.
    pub(super) fn strip_and_prefix(&mut self, strip: usize, prefix: &str) {
        if (strip == 0 && prefix.is_empty()) || is_service(&self.ruri) {
            return;
        }
        let same = self.to == self.ruri;
        let rest = self.ruri.char_indices().nth(strip).map_or("", |(at, _)| &self.ruri[at..]);
        self.ruri = format!("{prefix}{rest}");
        if same {
            self.to.clone_from(&self.ruri);
        }
    }
}

/// Whether a user part is a service URN, which replaces the whole URI in a message.
pub fn is_service(user: &str) -> bool {
    user.starts_with("urn:service:")
}

/// Whether a URI is the URN of the emergency services or of one of them (RFC 5031 §4.2).
pub fn is_emergency_service(uri: &str) -> bool {
    const SOS: &str = "urn:service:sos";
    uri.get(..SOS.len()).is_some_and(|head| head.eq_ignore_ascii_case(SOS))
        && matches!(uri.as_bytes().get(SOS.len()), None | Some(b'.'))
}

/// Emergency numbers, which no limit refuses. They match in every spelling, and always include the
/// services of [`is_emergency_service`].
#[derive(Clone, Debug, Default)]
pub(super) struct Emergency(Vec<Box<str>>);

impl Emergency {
    pub(super) fn new(numbers: &[Box<str>]) -> Emergency {
        let bare = |n: &str| bare_user(n.strip_prefix("tel:").unwrap_or(n), true).into();
        Emergency(numbers.iter().map(|n| bare(n)).collect())
    }

    pub(super) fn is(&self, user: &str) -> bool {
        let user = bare_user(user, true);
        is_emergency_service(&user) || self.0.iter().any(|n| **n == *user)
    }
}

/// Applies the first rule that matches a number.
pub fn apply(rules: &[Translation], field: Field, user: &mut String) {
    let translated =
        translate(rules, field, user).or_else(|| translate_without_separators(rules, field, user));
    if let Some(translated) = translated {
        *user = translated;
    }
}

fn translate(rules: &[Translation], field: Field, user: &str) -> Option<String> {
    let rule = rules.iter().find(|r| {
        ((r.fields.is_empty() && field != Field::ReferTo) || r.fields.contains(&field))
            && r.pattern.is_match(user)
            && r.when.iter().all(|condition| condition.is_match(user))
    })?;
    Some(unescaped(&rule.pattern.replace(user, &*rule.replace)).into_owned())
}

/// Normalises a number that was dialled with separators but without `user=phone`, such as `0053-7123-4567`.
/// Carriers connect it, so barring must see it. Names such as `100-2` and `1001-2001` must stay as they are, so the
/// digits must look like a public number, and a rule must turn them into E.164.
fn translate_without_separators(rules: &[Translation], field: Field, user: &str) -> Option<String> {
    let is_separator = |c: char| matches!(c, '-' | '.' | '(' | ')' | ' ');
    let is_called = matches!(field, Field::RequestUri | Field::To | Field::ReferTo);
    if rules.is_empty() || !is_called || !user.contains(is_separator) {
        return None;
    }
    let digits: String = user.chars().filter(|c| !is_separator(*c)).collect();
    let digits_min =
        if digits.starts_with('0') { PREFIXED_DIGITS_MIN } else { UNPREFIXED_DIGITS_MIN };
    if digits.len() < digits_min || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    translate(rules, field, &digits).filter(|number| number.starts_with('+'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(fields: &[Field], pattern: &str, replace: &str) -> Translation {
        Translation {
            fields: fields.to_vec(),
            when: vec![],
            pattern: Regex::new(pattern).unwrap(),
            replace: replace.into(),
        }
    }

    #[test]
    fn the_first_matching_rule_of_a_field_is_applied_once() {
        let rules = [
            rule(&[Field::RequestUri, Field::To], r"^00(\d+)$", "+$1"),
            rule(&[Field::RequestUri], r"^\+", "x"),
            rule(&[], r"^0(\d+)$", "+49${1}"),
        ];
        let mut n = Numbers {
            ruri: "0033123".into(),
            from: "030123".into(),
            to: "030456".into(),
            pai: Some("0089".into()),
            ..Numbers::default()
        };
        n.translate(&rules);
        assert_eq!(n.ruri, "+33123");
        assert_eq!(n.from, "+4930123");
        assert_eq!(n.to, "+4930456");
        assert_eq!(n.pai.as_deref(), Some("+49089"));
    }

    #[test]
    fn a_public_number_loses_its_separators_without_user_phone_but_a_name_does_not() {
        let rules = [rule(&[], r"^0(\d+)$", "+49$1"), rule(&[], r"^(\d+)$", "+1$1")];
        for (field, dialled, expected) in [
            (Field::RequestUri, "030 123456", "+4930123456"),
            (Field::To, "(212)555-0123", "+12125550123"),
            (Field::RequestUri, "010-2", "010-2"),
            (Field::RequestUri, "1001-2001", "1001-2001"),
            (Field::RequestUri, "0a30-123456", "0a30-123456"),
            (Field::From, "030-123456", "030-123456"),
        ] {
            let mut number = dialled.to_owned();
            apply(&rules, field, &mut number);
            assert_eq!(number, expected);
        }
    }

    #[test]
    fn a_rule_applies_only_if_its_further_conditions_hold() {
        let when = vec![Regex::new("^.{4}$").unwrap()];
        let rules = [Translation { when, ..rule(&[], "^0", "x") }, rule(&[], "^0", "y")];
        let mut n = Numbers { ruri: "0123".into(), from: "012".into(), ..Numbers::default() };
        n.translate(&rules);
        assert_eq!((n.ruri.as_str(), n.from.as_str()), ("x123", "y12"));
    }

    #[test]
    fn strip_and_prefix_carry_the_to_user_along() {
        let mut n = Numbers { ruri: "99123".into(), to: "99123".into(), ..Numbers::default() };
        n.strip_and_prefix(2, "+1");
        assert_eq!((n.ruri.as_str(), n.to.as_str()), ("+1123", "+1123"));
        n.to = "other".into();
        n.strip_and_prefix(99, "");
        assert_eq!((n.ruri.as_str(), n.to.as_str()), ("", "other"));
    }

    #[test]
    fn emergency_numbers_match_in_every_spelling() {
        let emergency = Emergency::new(&["112".into(), "+1-911".into(), "tel:110".into()]);
        for user in [
            "112",
            "1-1-2",
            "112;phone-context=+49",
            "%31%31%32",
            "+1911",
            "110",
            "urn:service:sos",
            "URN:service:SOS.police",
        ] {
            assert!(emergency.is(user), "{user}");
        }
        for user in ["1120", "+49112", "", "urn:service:sosx", "urn:service:counseling"] {
            assert!(!emergency.is(user), "{user}");
        }
    }

    #[test]
    fn a_trunk_of_sip_uris_gets_an_emergency_number_for_the_urn() {
        let urn = "urn:service:sos.fire";
        let mut n = Numbers { ruri: urn.into(), to: urn.into(), ..Numbers::default() };
        n.strip_and_prefix(3, "9");
        assert_eq!(n.ruri, urn);
        n.translate(&[rule(&[Field::RequestUri], "^urn:service:sos.*", "112")]);
        assert_eq!((n.ruri.as_str(), n.to.as_str()), ("112", "112"));
    }
}
