//! The facts about a call that a script can ask for.

use std::sync::Arc;

use sbc_routing::zone::Zone;
use sbc_sip::sip::Message;

use crate::locations::Location;

#[derive(Clone, Debug)]
pub struct Request {
    /// It supplies Subject, Organization, User-Agent, Accept-Language and Priority.
    pub invite: Message,
    /// The caller in the form of From.
    pub origin: Box<str>,
    /// The called URI.
    pub destination: Box<str>,
    /// The value of To.
    pub original_destination: Box<str>,
    /// The result of a lookup of `registration`.
    pub registrations: Vec<Location>,
    /// The zone of a time switch without `tzid`.
    pub zone: Arc<Zone>,
}
