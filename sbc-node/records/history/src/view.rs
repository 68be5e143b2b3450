//! A reader that sees only some calls, and only a part of each record.

use std::sync::Arc;

use sbc_proto::admin::v1 as pb;

use crate::record::Record;

/// The calls of one tenant.
#[derive(Clone)]
pub struct TenantView {
    /// Only calls with a `user` or `called_user` of this domain are read.
    pub domain: String,
    pub show: Arc<Show>,
}

/// Turns a CDR into the one that the tenant sees; `None` hides the call.
pub type Show = dyn Fn(&str) -> Option<String> + Send + Sync;

/// The row of a search for a CDR; `None` if the text is not a CDR.
pub fn summary(json: &str) -> Option<pb::PastCall> {
    Record::parse(json.as_bytes()).map(|record| record.summary())
}
