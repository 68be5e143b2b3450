//! The emergency numbers and dialling prefixes of each country, for `sbc-node init`.
//!
//! `country.tsv` is generated from libphonenumber by `tests/scripts/countries.py`.

use std::fmt::Write as _;

use toml::Value;

const TABLE: &str = include_str!("country.tsv");
/// The numbers that mobile phones treat as emergency numbers everywhere (3GPP TS 22.101 §10.1.1).
const USUAL_EMERGENCY: &str = "112 911";

/// The dial plan of a country. The default stands for an unknown country.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Country {
    /// The code of ISO 3166-1; `None` if the country is unknown.
    pub code: Option<&'static str>,
    /// A regular expression for the prefix of international calls.
    international_prefix: &'static str,
    /// The calling code, and a regular expression whose capture follows that code in E.164.
    national: Option<(&'static str, &'static str)>,
    emergency: &'static str,
}

impl Default for Country {
    fn default() -> Country {
        Country {
            code: None,
            international_prefix: "00",
            national: None,
            emergency: USUAL_EMERGENCY,
        }
    }
}

impl Country {
    pub fn all() -> impl Iterator<Item = Country> {
        TABLE.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
            let columns: Vec<&str> = line.split('\t').collect();
            let [code, calling_code, international_prefix, national, emergency] = columns[..]
            else {
                return None;
            };
            Some(Country {
                code: Some(code),
                international_prefix,
                national: Some((calling_code, national)),
                emergency: if emergency == "-" { USUAL_EMERGENCY } else { emergency },
            })
        })
    }

    /// The country with this code of ISO 3166-1, in any case.
    ///
    /// # Errors
    /// There is no such country.
    pub fn named(code: &str) -> Result<Country, String> {
        let upper = code.to_ascii_uppercase();
        let wanted = if upper == "UK" { "GB" } else { &upper };
        Country::all().find(|country| country.code == Some(wanted)).ok_or_else(|| {
            format!("\"{code}\" is not a two-letter country code (ISO 3166-1), such as DE or US")
        })
    }

    pub fn emergency_numbers(&self) -> Vec<&'static str> {
        self.emergency.split(' ').collect()
    }

    /// The sections `[admission]` and `[[class]]` of a new configuration.
    pub(crate) fn sections(&self) -> String {
        let origin =
            self.code.map_or("Defaults, because no country was given".to_owned(), |code| {
                format!("For the country {code}")
            });
        let mut text = format!(
            "# {origin}. No limit rejects a call to these numbers. The route \"emergency\" must list the same ones.\n\
             [admission]\nemergency = {}\n\n\
             # Trunks of this class have their numbers normalised to E.164, so routes see +4930123 however it was dialled.\n\
             [[class]]\nname = \"e164\"\ntranslate-in = [\n  \
             {{ match = '^(?:{})([1-9]\\d{{4,}})$', replace = \"+$1\" }},\n",
            Value::from(self.emergency_numbers()),
            self.international_prefix,
        );
        match self.national {
            Some((calling_code, pattern)) => {
                let _ = writeln!(
                    text,
                    "  {{ match = '^{pattern}$', replace = \"+{calling_code}$1\" }},"
                );
            }
            None => {
                text += "  # National numbers need a rule for your country, such as:\n  \
                         # { match = '^0([1-9]\\d{4,})$', replace = \"+49$1\" },\n";
            }
        }
        text + "]\n"
    }
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    /// The number after the `translate-in` of the country's class.
    fn normalised(country: &Country, number: &str) -> String {
        let sections: toml::Table = country.sections().parse().unwrap();
        for rule in sections["class"][0]["translate-in"].as_array().unwrap() {
            let pattern = Regex::new(rule["match"].as_str().unwrap()).unwrap();
            if pattern.is_match(number) {
                return pattern.replace(number, rule["replace"].as_str().unwrap()).into_owned();
            }
        }
        number.to_owned()
    }

    #[test]
    fn numbers_are_normalised_as_each_country_dials_them() {
        for (code, dialled, expected) in [
            ("de", "030123456", "+4930123456"),
            ("DE", "005371234567", "+5371234567"),
            ("DE", "116117", "116117"),
            ("US", "2125550100", "+12125550100"),
            ("US", "12125550100", "+12125550100"),
            ("US", "0115371234567", "+5371234567"),
            ("UK", "01134960000", "+441134960000"),
            ("IT", "0612345678", "+390612345678"),
            ("ES", "912345678", "+34912345678"),
            ("AU", "00114930123456", "+4930123456"),
            ("HU", "0612345678", "+3612345678"),
            ("KZ", "8104930123456", "+4930123456"),
        ] {
            assert_eq!(normalised(&Country::named(code).unwrap(), dialled), expected, "{code}");
        }
        assert_eq!(normalised(&Country::default(), "005371234567"), "+5371234567");
        assert_eq!(normalised(&Country::default(), "030123456"), "030123456");
        assert!(Country::named("Germany").is_err());
    }

    #[test]
    fn no_country_rewrites_an_emergency_number_or_an_extension() {
        assert_eq!(Country::all().count(), TABLE.lines().filter(|it| !it.starts_with('#')).count());
        for country in Country::all() {
            for number in country.emergency_numbers().into_iter().chain(["101", "600"]) {
                assert_eq!(normalised(&country, number), number, "{:?}", country.code);
            }
        }
    }
}
