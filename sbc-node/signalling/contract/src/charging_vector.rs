//! P-Charging-Vector (RFC 7315 §4.6): the identifiers by which operators match their records of a call.

use crate::sip::{Out, Params, WriteValue, is_token, quote, unquote};

/// Longer values count as absent, because each is replicated and written to the CDR.
const VALUE_BYTES_MAX: usize = 256;

/// The charging identifiers of a call. The values have no quotes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChargingVector {
    /// The IMS charging identifier: the caller's, or else the id of the call.
    pub icid: Box<str>,
    /// The inter-operator identifier (IOI) of the caller's network.
    pub orig_ioi: Option<Box<str>>,
    /// The IOI of the callee's network.
    pub term_ioi: Option<Box<str>>,
    /// The networks between them, each with its position: `alpha.1,beta.2`.
    pub transit_ioi: Option<Box<str>>,
}

impl ChargingVector {
    /// Reads the value of the header. `None` if it has no ICID. Other parameters name hosts of the
    /// sender's network, and are left out.
    pub fn parse(value: &str) -> Option<ChargingVector> {
        let parameter = |name: &str| {
            let (_, value) =
                Params(value).iter().find(|(own, _)| own.eq_ignore_ascii_case(name))?;
            let value = unquote(value?);
            ChargingVector::is_value(&value).then(|| Box::from(&*value))
        };
        Some(ChargingVector {
            icid: parameter("icid-value")?,
            orig_ioi: parameter("orig-ioi"),
            term_ioi: parameter("term-ioi"),
            transit_ioi: parameter("transit-ioi"),
        })
    }

    /// Whether a text may be an ICID or an IOI.
    pub fn is_value(text: &str) -> bool {
        let is_printable = text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
        is_printable && (1..=VALUE_BYTES_MAX).contains(&text.len())
    }

    /// Adds a network to the end of the transit list, unless that is full.
    pub fn add_transit(&mut self, name: &str) {
        let list = match &self.transit_ioi {
            // RFC 7315 §4.6.3: a network that hides its name is `void`, and still has a position.
            Some(list) => format!("{list},{name}.{}", list.split(',').count() + 1),
            None => format!("{name}.1"),
        };
        if ChargingVector::is_value(&list) {
            self.transit_ioi = Some(list.into());
        }
    }
}

impl WriteValue for ChargingVector {
    fn write_value(&self, out: &mut Out<'_>) {
        let parameters = [
            ("icid-value=", Some(&self.icid)),
            (";orig-ioi=", self.orig_ioi.as_ref()),
            (";term-ioi=", self.term_ioi.as_ref()),
        ];
        for (name, value) in parameters {
            match value {
                Some(value) if is_token(value) => (name, &**value).write_value(out),
                Some(value) => (name, &*quote(value)).write_value(out),
                None => {}
            }
        }
        if let Some(list) = &self.transit_ioi {
            (";transit-ioi=", &*quote(list)).write_value(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sip::{Builder, HeaderName};

    fn written(vector: &ChargingVector) -> String {
        let mut out = Builder::response(200, "");
        out.header(HeaderName::PChargingVector, vector.clone());
        let text = String::from_utf8(out.finish().to_vec()).unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix("P-Charging-Vector: "));
        line.unwrap().to_owned()
    }

    #[test]
    fn rfc7315_5_6_identifiers_are_read_and_hosts_are_left_out() {
        for (received, sent) in [
            ("icid-value=ab12;icid-generated-at=10.0.0.1", Some("icid-value=ab12")),
            (
                "Orig-IOI = a.example ; ICID-Value=\"x;y=\"",
                Some("icid-value=\"x;y=\";orig-ioi=a.example"),
            ),
            (
                "icid-value=1;term-ioi=\"Type 2 b\";orig-ioi",
                Some("icid-value=1;term-ioi=\"Type 2 b\""),
            ),
            ("icid-value=1;transit-ioi=t.1", Some("icid-value=1;transit-ioi=\"t.1\"")),
            ("icid-value=;orig-ioi=a.example", None),
            ("orig-ioi=a.example", None),
            (format!("icid-value={}", "a".repeat(257)).as_str(), None),
        ] {
            let vector = ChargingVector::parse(received);
            assert_eq!(vector.as_ref().map(written).as_deref(), sent, "{received}");
        }
    }

    proptest! {
        #[test]
        fn any_vector_that_is_read_is_written_with_the_same_values(
            text in r#"icid-value=(;|"|\\|=|orig-ioi=|;transit-ioi=|\PC){0,40}"#,
        ) {
            if let Some(vector) = ChargingVector::parse(&text) {
                prop_assert_eq!(ChargingVector::parse(&written(&vector)), Some(vector));
            }
        }
    }
}
