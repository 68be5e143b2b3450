//! `[cpl]`: the scripts with which users decide about their calls.

use std::sync::Arc;

use sbc_contract::zone::Zone;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::{guard, raw};

/// `[cpl]`
///
/// Lets users have [CPL scripts](cpl.md). The section may be empty. Without it, stored scripts stay
/// but do not run.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Cpl {
    /// The time zone of a time switch without `tzid`: a name such as `Europe/Berlin`, or `+HH:MM`.
    /// Default: the `time-zone` of `[guard]`.
    time_zone: Option<Spanned<String>>,
}

/// The zone of time switches; `None` without the section.
pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File, default: &Zone) -> Option<Arc<Zone>> {
    let section = file.cpl.as_ref()?;
    cx.needs_full_build(section.span(), "CPL");
    if file.registrar.is_none() {
        cx.mistake(section.span(), "[cpl] needs [registrar]");
    }
    Some(Arc::new(match &section.get_ref().time_zone {
        Some(name) => guard::named_zone(cx, name),
        None => default.clone(),
    }))
}
