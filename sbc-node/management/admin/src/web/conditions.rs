//! The conditions of a change: `If-Match` and `If-None-Match` (RFC 9110 §13.1), and `?dry-run`.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::fault::Fault;

/// The query of a change. An unknown parameter is refused, so that a misspelt `dry-run` changes nothing.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct ChangeQuery {
    #[serde(deserialize_with = "switch")]
    pub(super) dry_run: bool,
    #[serde(deserialize_with = "switch")]
    pub(super) accept_losses: bool,
    pub(super) message: String,
}

/// A parameter that needs no value.
pub(super) fn switch<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    match &*String::deserialize(deserializer)? {
        "" | "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(D::Error::custom("write true, false or no value")),
    }
}

/// The `ETag` of a version or a row.
pub(super) fn etag(tag: impl std::fmt::Display) -> [(HeaderName, String); 1] {
    [(header::ETAG, format!("\"{tag}\""))]
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Conditions {
    /// The version that must be in force.
    pub(super) parent: Option<u64>,
    /// The tags of which a row must have one; `*` for any.
    pub(super) only_if: Vec<String>,
    pub(super) only_new: bool,
}

impl Conditions {
    /// The conditions of a request for one trunk, group or row.
    pub(super) fn of(headers: &HeaderMap) -> Result<Conditions, Fault> {
        let mut conditions = Conditions::default();
        let lists = headers.get_all(header::IF_MATCH).iter();
        let lists = lists.map(|list| list.to_str().unwrap_or_default());
        for tag in lists.flat_map(|list| list.split(',')) {
            // People leave out the quotation marks. A weak tag keeps its `W/`, and so matches nothing.
            let tag = tag.trim().trim_matches('"');
            match tag.parse::<u64>() {
                // Numbers of versions only rise, so only the highest one can be in force.
                Ok(version) => conditions.parent = conditions.parent.max(Some(version)),
                Err(_) => conditions.only_if.push(tag.to_owned()),
            }
        }
        if conditions.parent.is_some() {
            conditions.only_if.clear();
        }
        match headers.get(header::IF_NONE_MATCH).map(HeaderValue::as_bytes) {
            Some(b"*") => conditions.only_new = true,
            Some(_) => {
                return Err(Fault::new(StatusCode::BAD_REQUEST, "If-None-Match takes only *"));
            }
            None => {}
        }
        Ok(conditions)
    }

    /// Refuses the conditions of a request that cannot keep them.
    pub(super) fn refuse(headers: &HeaderMap) -> Result<(), Fault> {
        if headers.contains_key(header::IF_MATCH) || headers.contains_key(header::IF_NONE_MATCH) {
            let cause = "this request takes neither If-Match nor If-None-Match";
            return Err(Fault::new(StatusCode::BAD_REQUEST, cause));
        }
        Ok(())
    }

    /// The version that must be in force for a request about the whole configuration.
    pub(super) fn parent_of(headers: &HeaderMap) -> Result<Option<u64>, Fault> {
        let Conditions { parent, only_if, only_new } = Conditions::of(headers)?;
        if only_if.iter().any(|tag| tag != "*") || (only_new && parent.is_some()) {
            let cause = "If-Match does not name the active version";
            return Err(Fault::new(StatusCode::PRECONDITION_FAILED, cause));
        }
        Ok(if only_new { Some(0) } else { parent })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn if_match(list: &str) -> HeaderMap {
        HeaderMap::from_iter([(header::IF_MATCH, list.parse().unwrap())])
    }

    #[test]
    fn rfc9110_13_1_1_if_match_is_a_list_of_strong_tags() {
        let parent = |list| Conditions::parent_of(&if_match(list)).ok();
        assert_eq!(parent("\"41\", \"42\", W/\"43\""), Some(Some(42)));
        assert_eq!(parent("42"), Some(Some(42)));
        assert_eq!(parent("*"), Some(None));
        assert_eq!(parent("W/\"42\""), None);
        assert_eq!(Conditions::of(&if_match("\"r01\", *")).unwrap().only_if, ["r01", "*"]);
    }

    proptest! {
        #[test]
        fn no_if_match_is_ignored(list in "[ -~]{0,12}") {
            prop_assert_ne!(Conditions::of(&if_match(&list)).unwrap(), Conditions::default());
        }
    }
}
