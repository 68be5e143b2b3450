//! `[recording]`: where recordings of calls go.

use serde::Deserialize;

/// `[recording]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Recording {}
