//! The five switches: the variable of each, and the conditions of its outputs (RFC 3880 §4).

use std::cmp::Ordering;
use std::sync::Arc;

use sbc_routing::zone::Zone;
use sbc_sip::sip::HeaderName;

use crate::address::{AddressPart, AddressTest, folded};
use crate::element::{Element, VALUE_BYTES_MAX};
use crate::fault::Fault;
use crate::request::Request;
use crate::time::{Budget, Periods};

/// In ascending order.
const PRIORITIES: [(&str, u8); 4] =
    [("non-urgent", 0), ("normal", NORMAL), ("urgent", 2), ("emergency", 3)];
const NORMAL: u8 = 1;
/// The language ranges of a call that count.
const RANGES_MAX: usize = 32;

/// The property of a call that a switch tests.
#[derive(Debug, PartialEq)]
pub(crate) enum Variable {
    Address(AddressPart),
    /// `None` for the field `display`, which SIP does not have.
    Header(Option<HeaderName>),
    Languages,
    /// `None` for the zone of the SBC.
    Time(Option<Arc<Zone>>),
    Priority,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Condition {
    Address(AddressPart, AddressTest),
    Is(Box<str>),
    Contains(Box<str>),
    Language(Box<str>),
    Time(Box<Periods>),
    /// The priority of the call compares in this way with a rank.
    Priority(Ordering, u8),
    NotPresent,
    Otherwise,
}

impl Variable {
    pub(crate) fn of_string_switch(switch: Element<'_>) -> Result<Variable, Fault> {
        switch.allow(&["field"])?;
        let fields = [
            ("subject", Some(HeaderName::Subject)),
            ("organization", Some(HeaderName::Organization)),
            ("user-agent", Some(HeaderName::UserAgent)),
            ("display", None),
        ];
        switch
            .choice("field", &fields)?
            .map(Variable::Header)
            .ok_or_else(|| switch.missing("field"))
    }

    pub(crate) fn parse_output(
        &self,
        output: Element<'_>,
        budget: &mut Budget,
    ) -> Result<Condition, Fault> {
        match (output.name(), self) {
            ("otherwise", _) => output.allow(&[]).map(|()| Condition::Otherwise),
            ("not-present", _) => output.allow(&[]).map(|()| Condition::NotPresent),
            ("address", Variable::Address(part)) => {
                Ok(Condition::Address(*part, part.parse_test(output)?))
            }
            ("string", Variable::Header(_)) => {
                output.allow(&["is", "contains"])?;
                Ok(match output.one_of(&["is", "contains"])? {
                    ("is", text) => Condition::Is(folded(text).into()),
                    (_, text) => Condition::Contains(folded(text).into()),
                })
            }
            ("language", Variable::Languages) => {
                output.allow(&["matches"])?;
                Ok(Condition::Language(output.require("matches")?.to_ascii_lowercase().into()))
            }
            ("time", Variable::Time(_)) => {
                Ok(Condition::Time(Box::new(Periods::parse(output, budget)?)))
            }
            ("priority", Variable::Priority) => parse_priority(output),
            (_, _) => Err(output.fault("this is not an output of the switch around it")),
        }
    }

    /// The index of the first condition that holds for a call at this time.
    pub(crate) fn choose<'c>(
        &self,
        mut conditions: impl Iterator<Item = &'c Condition>,
        request: &Request,
        unix_s: u64,
    ) -> Option<usize> {
        let value = self.value(request);
        let zone = match self {
            Variable::Time(Some(zone)) => zone,
            _ => &request.zone,
        };
        conditions.position(|condition| match (condition, value.as_deref()) {
            (Condition::Otherwise, _) | (Condition::NotPresent, None) => true,
            (Condition::NotPresent, Some(_)) | (_, None) => false,
            (Condition::Address(part, test), Some(value)) => part.passes(value, test),
            (Condition::Is(wanted), Some(value)) => value == &**wanted,
            (Condition::Contains(part), Some(value)) => value.contains(&**part),
            (Condition::Language(tag), Some(ranges)) => {
                ranges.split_whitespace().any(|range| is_in_range(tag, range))
            }
            (Condition::Time(periods), Some(_)) => periods.contain(zone, unix_s),
            (Condition::Priority(wanted, rank), Some(value)) => rank_of(value).cmp(rank) == *wanted,
        })
    }

    /// The value in canonical form; `None` if it is not present. Time and priority are always present.
    fn value(&self, request: &Request) -> Option<String> {
        let invite = &request.invite;
        match self {
            Variable::Address(part) => part.value(request),
            Variable::Header(name) => invite.header((*name)?).map(folded),
            Variable::Languages if !invite.has(HeaderName::AcceptLanguage) => None,
            Variable::Languages => {
                let ranges = invite.values(HeaderName::AcceptLanguage).take(RANGES_MAX);
                let mut ranges = ranges.filter_map(accepted_range).collect::<Vec<_>>().join(" ");
                ranges.truncate(ranges.floor_char_boundary(VALUE_BYTES_MAX));
                Some(ranges.to_ascii_lowercase())
            }
            Variable::Time(_) => Some(String::new()),
            Variable::Priority => {
                Some(folded(invite.header(HeaderName::Priority).unwrap_or("normal")))
            }
        }
    }
}

fn parse_priority(output: Element<'_>) -> Result<Condition, Fault> {
    const OPERATORS: &[&str] = &["less", "greater", "equal"];
    output.allow(OPERATORS)?;
    let (operator, text) = output.one_of(OPERATORS)?;
    let wanted = match operator {
        // RFC 3880 §4.5: an unknown priority is compared literally for equality, and as `normal` otherwise.
        "equal" => return Ok(Condition::Is(folded(text.trim()).into())),
        "less" => Ordering::Less,
        _ => Ordering::Greater,
    };
    Ok(Condition::Priority(wanted, output.choice(operator, &PRIORITIES)?.unwrap_or(NORMAL)))
}

fn rank_of(priority: &str) -> u8 {
    PRIORITIES.iter().find(|(word, _)| *word == priority).map_or(NORMAL, |(_, rank)| *rank)
}

/// The range in one value of Accept-Language, unless its `q` is 0.
fn accepted_range(value: &str) -> Option<&str> {
    let mut parts = value.split(';');
    let range = parts.next()?.trim();
    let is_refused = parts.filter_map(|param| param.split_once('=')).any(|(name, q)| {
        name.trim().eq_ignore_ascii_case("q") && q.trim().parse::<f32>() == Ok(0.0)
    });
    (!is_refused && range != "*").then_some(range)
}

/// RFC 3066 §2.5: the range `es` contains the tag `es-mx`, and not the other way round.
fn is_in_range(tag: &str, range: &str) -> bool {
    tag.strip_prefix(range).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}
