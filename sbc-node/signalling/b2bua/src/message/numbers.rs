//! Normalises the numbers of a request that begins a call to the one form used inside the SBC, and translates
//! those of other headers when they cross.

use crate::routing::{Field, Numbers, Translation, TrunkConfig, translate_number};
use crate::rules::{Draft, Name};
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, Message, NameAddr, Scheme, UriRef, bare_user};

const NAMES: [(Field, Name); 4] = [
    (Field::RequestUri, Name::RequestUri),
    (Field::From, Name::From),
    (Field::To, Name::To),
    (Field::Pai, Name::Asserted),
];

/// Writes numbers without visual separators, and as `translate-in` of their trunk makes them. A
/// service URN stays: it is not a number.
pub(crate) fn internationalise(message: &mut Message, trunk: &TrunkConfig, fields: &[Field]) {
    let mut draft: Option<Draft> = None;
    for (field, name) in NAMES.into_iter().filter(|(field, _)| fields.contains(field)) {
        let Some(uri) = uri_of(message, field).filter(|uri| uri.service().is_none()) else {
            continue;
        };
        let Some(number) = international(uri, trunk, field) else { continue };
        // Names that cannot be written stay as they are.
        let _ = draft.get_or_insert_with(|| Draft::renaming(message)).set_number(name, &number);
    }
    if let Some(changed) = draft.and_then(|draft| draft.changed()) {
        *message = changed;
    }
}

/// The fields whose user parts differ in two versions of a request.
pub(crate) fn renamed(before: &Message, after: &Message) -> Vec<Field> {
    let user = |message, field| uri_of(message, field).and_then(|uri| uri.user());
    let differs = |field: &Field| user(before, *field) != user(after, *field);
    Field::ALL.iter().copied().filter(differs).collect()
}

fn uri_of(message: &Message, field: Field) -> Option<UriRef<'_>> {
    match field {
        Field::RequestUri => message.request_uri().ok(),
        Field::From => message.from().ok()?.uri().ok(),
        Field::To => message.to().ok()?.uri().ok(),
        Field::Pai => {
            let asserted = message.first::<NameAddr<'_>>(HeaderName::PAssertedIdentity);
            asserted.ok().flatten()?.uri().ok()
        }
        Field::Diversion | Field::ReferTo => None,
    }
}

/// `None` if the number has this form already.
fn international(uri: UriRef<'_>, trunk: &TrunkConfig, field: Field) -> Option<String> {
    let user = uri.user().unwrap_or("");
    let mut number = bare_user(user, uri.is_phone());
    if !trunk.translate_in.is_empty() {
        translate_number(&trunk.translate_in, field, number.to_mut());
    }
    let written = user.strip_suffix(uri.number_params().0).unwrap_or(user);
    (written != number).then(|| number.into_owned())
}

/// A URI whose number has passed each list of rules in turn; `None` if it stays as it is.
pub(crate) fn translated_uri(
    uri: UriRef<'_>,
    field: Field,
    rules: [&[Translation]; 2],
) -> Option<String> {
    if rules.iter().all(|list| list.is_empty()) {
        return None;
    }
    let written = bare_user(uri.user()?, uri.is_phone());
    let mut number = written.to_string();
    for list in rules {
        translate_number(list, field, &mut number);
    }
    if number == written {
        return None;
    }
    let mut text = format!("{}:", uri.scheme_str());
    uri.push_user(&mut text, &number);
    if uri.scheme() != Scheme::Tel {
        text.push('@');
        text.push_str(uri.as_str().split_once('@')?.1);
    }
    Some(text)
}

/// A caller as the peer of a trunk knows it, with its number in the SBC's form; `None` if it stays as it is.
pub(crate) fn inner_name(known: &str, trunk: &TrunkConfig) -> Option<String> {
    let name = NameAddr::from_value(known).ok()?;
    let uri = translated_uri(name.uri().ok()?, Field::From, [&trunk.translate_in, &[]])?;
    Some(NameAddr::new(name.display_raw, &uri, "").to_string())
}

/// The user part of a name in the format of the other trunk, translated as in a new call.
pub(crate) fn translated(
    name: &NameAddr<'_>,
    field: Field,
    from: &TrunkConfig,
    to: &TrunkConfig,
) -> Option<String> {
    let uri = name.uri().ok()?;
    let user = bare_user(uri.user()?, uri.is_phone()).into_owned();
    let mut numbers = Numbers { from: user.clone(), pai: Some(user), ..Numbers::default() };
    numbers.translate(&from.translate_in);
    numbers.translate(&to.translate_out);
    if field == Field::Pai { numbers.pai } else { Some(numbers.from) }
}

/// The user part of the first P-Asserted-Identity of a request within a call, in the format of the
/// other trunk. `None` if that header is not accepted from the sender's trunk.
pub(crate) fn asserted_user(
    message: &Message,
    from: &TrunkConfig,
    to: &TrunkConfig,
) -> Option<String> {
    if !from.trusted && !from.headers.accepts(HeaderName::PAssertedIdentity) {
        return None;
    }
    let name = message.first::<NameAddr<'_>>(HeaderName::PAssertedIdentity).ok().flatten()?;
    translated(&name, Field::Pai, from, to)
}
