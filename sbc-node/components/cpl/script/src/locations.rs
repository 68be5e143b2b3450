//! The location set of a run (RFC 3880 §2.3).

use sbc_sip::sip::UriRef;

/// Further locations are left out, those of the lowest priority first.
const LOCATIONS_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub uri: Box<str>,
    /// In thousandths, like the `q` of a contact.
    pub priority: u16,
}

impl Location {
    pub(crate) const PRIORITY_MAX: u16 = 1_000;

    /// A location of the highest priority.
    pub fn new(uri: impl Into<Box<str>>) -> Location {
        Location { uri: uri.into(), priority: Location::PRIORITY_MAX }
    }

    /// Compares by the rules of RFC 3261 §19.1.4.
    fn has_uri(&self, uri: &str) -> bool {
        match (UriRef::parse(&self.uri), UriRef::parse(uri)) {
            (Ok(own), Ok(other)) => own.is_equivalent(&other),
            _ => *self.uri == *uri,
        }
    }
}

/// The highest priority comes first, and among equal ones the location that was added first.
#[derive(Debug, Default)]
pub(crate) struct LocationSet(Vec<Location>);

impl LocationSet {
    pub(crate) fn add(&mut self, location: Location) {
        if self.0.iter().any(|known| known.uri == location.uri) {
            return;
        }
        let index = self.0.partition_point(|known| known.priority >= location.priority);
        self.0.insert(index, location);
        self.0.truncate(LOCATIONS_MAX);
    }

    pub(crate) fn remove(&mut self, uri: &str) {
        self.0.retain(|location| !location.has_uri(uri));
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn take_all(&mut self) -> Vec<Location> {
        std::mem::take(&mut self.0)
    }

    /// The best location, if there is one.
    pub(crate) fn take_first(&mut self) -> Vec<Location> {
        self.0.drain(..self.0.len().min(1)).collect()
    }
}
