//! Entries of Call-Info (RFC 3261 §20.9), with the parameters of BroadSoft's shared lines.

use std::borrow::Cow;

use super::{FromValue, NameAddr, ValueError};
use crate::sip::scan::{Params, number, unquote};

/// One entry of a Call-Info: `<sip:pbx>;appearance-index=2;appearance-state=held`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallInfo<'a> {
    /// The URI as written, without `<>`.
    pub uri_str: &'a str,
    pub params: Params<'a>,
}

impl<'a> CallInfo<'a> {
    /// Whether the entry is about a shared line. Its index may be `*`, for all that no other names.
    pub fn is_appearance(&self) -> bool {
        self.params.has("appearance-index")
    }

    /// The line key that the entry names, counted from 1.
    pub fn appearance_index(&self) -> Option<u32> {
        let index = number(&unquote(self.params.get("appearance-index")?))?;
        u32::try_from(index).ok().filter(|index| *index > 0)
    }

    /// A word such as `idle` or `held-private`, in the sender's case.
    pub fn appearance_state(&self) -> Option<Cow<'a, str>> {
        self.params.get("appearance-state").map(unquote)
    }

    /// The other party of the call, as a `name-addr` without the parameter's quotes and escapes.
    pub fn appearance_uri(&self) -> Option<Cow<'a, str>> {
        self.params.get("appearance-uri").map(unquote)
    }
}

impl<'a> FromValue<'a> for CallInfo<'a> {
    /// The grammar demands `<>`, which some phones leave out.
    fn from_value(text: &'a str) -> Result<Self, ValueError> {
        // Without `<>` of its own, the entry may still have them in `appearance-uri`.
        if !text.starts_with('<')
            && let Some((uri, params)) = text.find(';').and_then(|at| text.split_at_checked(at))
        {
            let uri_str = NameAddr::from_value(uri)?.uri_str;
            return Ok(CallInfo { uri_str, params: Params(params) });
        }
        let NameAddr { uri_str, params, .. } = NameAddr::from_value(text)?;
        Ok(CallInfo { uri_str, params })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sip::List;

    #[test]
    fn a_list_of_appearances_is_read_entry_by_entry() {
        let header = r#"<sip:pbx>;appearance-index=2;appearance-state=held;appearance-uri="\"Bell, A\" <sip:7@pbx;user=phone>", <sip:pbx>;appearance-index=*;appearance-state=idle,<sip:pbx>;answer-after=0"#;
        let entries: Vec<_> = List::new(header).flat_map(CallInfo::from_value).collect();
        let [held, others, intercom] = entries[..] else { panic!("{entries:?}") };
        assert_eq!((held.uri_str, held.appearance_index()), ("sip:pbx", Some(2)));
        assert_eq!(held.appearance_state().as_deref(), Some("held"));
        assert_eq!(held.appearance_uri().as_deref(), Some("\"Bell, A\" <sip:7@pbx;user=phone>"));
        assert!(others.is_appearance() && others.appearance_index().is_none());
        assert!(!intercom.is_appearance());
    }

    #[test]
    fn an_index_is_a_positive_number_in_any_spelling_of_the_entry() {
        for (text, index) in [
            ("sip:pbx;appearance-index=1;appearance-uri=\"<sip:7@pbx>\"", Some(1)),
            ("<sip:pbx> ; Appearance-Index = 12", Some(12)),
            ("<sip:pbx>;appearance-index=\"3\"", Some(3)),
            ("<sip:pbx;appearance-index=1>", None),
            ("<sip:pbx>;appearance-index=0", None),
            ("<sip:pbx>;appearance-index=-1", None),
            ("<sip:pbx>;appearance-index=4294967297", None),
        ] {
            let entry = CallInfo::from_value(text).expect(text);
            assert_eq!(entry.appearance_index(), index, "{text}");
        }
    }
}
