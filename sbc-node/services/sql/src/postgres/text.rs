//! Values of PostgreSQL as text, whatever type their columns have.

use std::error::Error;

use anyhow::Context as _;
use sbc_files::time::Utc;
use tokio_postgres::types::{FromSql, Kind, Type};

/// 2000-01-01 in Unix seconds, the epoch of PostgreSQL.
const EPOCH_S: i64 = 946_684_800;

/// A row of an answer.
pub(crate) struct Row(pub(super) tokio_postgres::Row);

impl Row {
    pub(crate) fn width(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.0.columns().iter().position(|column| column.name() == name)
    }

    /// A column as text; `None` for NULL.
    ///
    /// # Errors
    /// The column has a type without an obvious text.
    pub(crate) fn text(&self, column: usize) -> anyhow::Result<Option<String>> {
        let value: Option<Shown> = self.0.try_get(column).with_context(|| {
            let kind = self.0.columns().get(column).map_or("missing", |own| own.type_().name());
            format!("column {} is {kind}: add ::text to it", column + 1)
        })?;
        Ok(value.map(|shown| shown.0))
    }
}

/// A value of any common type.
struct Shown(String);

impl<'a> FromSql<'a> for Shown {
    fn from_sql(kind: &Type, raw: &'a [u8]) -> Result<Shown, Box<dyn Error + Sync + Send>> {
        if let Kind::Domain(inner) = kind.kind() {
            return Shown::from_sql(inner, raw);
        }
        Ok(Shown(match *kind {
            Type::BOOL => bool::from_sql(kind, raw)?.to_string(),
            Type::INT2 => i16::from_sql(kind, raw)?.to_string(),
            Type::INT4 => i32::from_sql(kind, raw)?.to_string(),
            Type::INT8 => i64::from_sql(kind, raw)?.to_string(),
            Type::FLOAT4 => f32::from_sql(kind, raw)?.to_string(),
            Type::FLOAT8 => f64::from_sql(kind, raw)?.to_string(),
            Type::NUMERIC => numeric(raw).ok_or("not a number")?,
            Type::DATE => date(i32::from_be_bytes(raw.try_into()?)),
            Type::TIMESTAMP | Type::TIMESTAMPTZ => time(i64::from_be_bytes(raw.try_into()?)),
            _ => std::str::from_utf8(raw)?.to_owned(),
        }))
    }

    fn accepts(kind: &Type) -> bool {
        const BINARY: [Type; 10] = [
            Type::BOOL,
            Type::INT2,
            Type::INT4,
            Type::INT8,
            Type::FLOAT4,
            Type::FLOAT8,
            Type::NUMERIC,
            Type::DATE,
            Type::TIMESTAMP,
            Type::TIMESTAMPTZ,
        ];
        match kind.kind() {
            Kind::Domain(inner) => Shown::accepts(inner),
            Kind::Enum(_) => true,
            _ => BINARY.contains(kind) || *kind == Type::JSON || <&str>::accepts(kind),
        }
    }
}

fn date(days: i32) -> String {
    match days {
        i32::MAX => "infinity".to_owned(),
        i32::MIN => "-infinity".to_owned(),
        days => utc(EPOCH_S + i64::from(days) * 86_400).chars().take(10).collect(),
    }
}

fn time(micros: i64) -> String {
    match micros {
        i64::MAX => "infinity".to_owned(),
        i64::MIN => "-infinity".to_owned(),
        micros => utc(EPOCH_S.saturating_add(micros.div_euclid(1_000_000))),
    }
}

fn utc(unix_s: i64) -> String {
    Utc(u64::try_from(unix_s).unwrap_or(0).saturating_mul(1_000)).to_string()
}

/// The digits of a `numeric`: groups of four, the weight of the first group, the sign, and how many
/// places are shown.
fn numeric(raw: &[u8]) -> Option<String> {
    let word = |at: usize| Some(u16::from_be_bytes([*raw.get(at)?, *raw.get(at + 1)?]));
    let (count, weight, sign, decimals) = (word(0)?, word(2)?.cast_signed(), word(4)?, word(6)?);
    let negative = match sign {
        0 => false,
        0x4000 => true,
        // Not a number, or infinite.
        _ => return None,
    };
    let group = |position: i32| {
        let at = usize::try_from(i32::from(weight) - position).ok();
        let at = at.filter(|at| *at < usize::from(count));
        at.map_or(Some(0), |at| word(8 + at * 2))
    };
    let mut text = String::from(if negative { "-" } else { "" });
    let mut whole = String::new();
    for position in (0..=i32::from(weight).max(0)).rev() {
        whole.push_str(&format!("{:04}", group(position)?));
    }
    let whole = whole.trim_start_matches('0');
    text.push_str(if whole.is_empty() { "0" } else { whole });
    let decimals = usize::from(decimals);
    let mut rest = String::new();
    let mut position = -1;
    while rest.len() < decimals {
        rest.push_str(&format!("{:04}", group(position)?));
        position -= 1;
    }
    if let Some(rest) = rest.get(..decimals).filter(|rest| !rest.is_empty()) {
        text.push('.');
        text.push_str(rest);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_numeric_keeps_its_value(whole in 0..100_000_000_u32, decimals in 0..10_000_u16, negative: bool) {
            let [high, low] = [whole / 10_000, whole % 10_000].map(|group| u16::try_from(group).unwrap());
            let words = [3, 1, if negative { 0x4000 } else { 0 }, 4, high, low, decimals];
            let raw: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).collect();
            let sign = if negative { "-" } else { "" };
            prop_assert_eq!(numeric(&raw), Some(format!("{sign}{whole}.{decimals:04}")));
        }

        #[test]
        fn any_bytes_give_a_number_or_a_time_or_an_error(
            kind in prop::sample::select(vec![Type::NUMERIC, Type::DATE, Type::TIMESTAMP, Type::INT8]),
            words in prop::collection::vec(prop_oneof![0..4_u16, Just(0x4000), any::<u16>()], 0..8),
        ) {
            let raw: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).collect();
            if let Ok(Shown(text)) = Shown::from_sql(&kind, &raw) {
                let fits = |c: char| c.is_ascii_digit() || "-.:TZ".contains(c);
                prop_assert!(text.ends_with("infinity") || text.chars().all(fits), "{text}");
            }
        }
    }

    #[test]
    fn values_of_all_common_types_are_read_as_text() {
        let numeric =
            |words: &[u16]| words.iter().flat_map(|w| w.to_be_bytes()).collect::<Vec<_>>();
        for (kind, raw, wanted) in [
            (Type::TEXT, b"ACME".to_vec(), "ACME"),
            (Type::INT4, 5i32.to_be_bytes().to_vec(), "5"),
            (Type::INT8, 49_301_111i64.to_be_bytes().to_vec(), "49301111"),
            (Type::FLOAT8, 0.000_01f64.to_be_bytes().to_vec(), "0.00001"),
            (Type::BOOL, vec![1], "true"),
            (Type::NUMERIC, numeric(&[1, 0xffff, 0, 1, 5_000]), "0.5"),
            (Type::NUMERIC, numeric(&[2, 0xffff, 0, 6, 125, 3_000]), "0.012530"),
            (Type::NUMERIC, numeric(&[2, 1, 0x4000, 0, 12, 3_456]), "-123456"),
            (Type::NUMERIC, numeric(&[1, 2, 0, 0, 5]), "500000000"),
            (Type::NUMERIC, numeric(&[1, 0xfffe, 0, 8, 7]), "0.00000007"),
            (Type::NUMERIC, numeric(&[0, 0, 0, 2]), "0.00"),
            (Type::DATE, 9_527i32.to_be_bytes().to_vec(), "2026-01-31"),
            (Type::DATE, i32::MAX.to_be_bytes().to_vec(), "infinity"),
            (
                Type::TIMESTAMPTZ,
                823_132_800_000_000i64.to_be_bytes().to_vec(),
                "2026-01-31T00:00:00.000Z",
            ),
        ] {
            assert!(Shown::accepts(&kind), "{kind}");
            assert_eq!(Shown::from_sql(&kind, &raw).unwrap().0, wanted, "{kind}");
        }
        assert!(!Shown::accepts(&Type::BYTEA) && !Shown::accepts(&Type::INT4_ARRAY));
    }
}
