//! The latest events of the log, which a node keeps in memory for `sbcctl support`.
//!
//! Each event is one JSON object, whatever the format of the log. The archive can therefore tell a
//! counter from a phone number by its type.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

/// A further event displaces the oldest one.
pub const EVENTS_MAX: usize = 2_000;
/// A longer event is replaced by a note. Cutting it could leave half of a secret, which no search would find.
const EVENT_BYTES_MAX: usize = 8 * 1024;

/// Clones share their events. Each write is one whole event.
#[derive(Clone, Default)]
pub struct RecentLog(Arc<Mutex<VecDeque<Arc<str>>>>);

impl RecentLog {
    /// Adds an event, which is a JSON object on one line.
    pub fn push(&self, event: &str) {
        let event = match event.len() {
            ..=EVENT_BYTES_MAX => event.trim_end().into(),
            bytes => {
                format!(r#"{{"message":"an event is too long to keep","bytes":{bytes}}}"#).into()
            }
        };
        let mut events = self.0.lock();
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(event);
    }

    /// One line for each event, oldest first.
    pub fn text(&self) -> String {
        // A shard that logs must not wait while the text is copied.
        let events = self.0.lock().clone();
        events.iter().flat_map(|event| [event, "\n"]).collect()
    }
}

impl io::Write for RecentLog {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.push(&String::from_utf8_lossy(event));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_and_the_size_of_events_are_bounded() {
        let log = RecentLog::default();
        (0..EVENTS_MAX).for_each(|number| log.push(&format!("{{\"n\":{number}}}\n")));
        log.push(&"x".repeat(EVENT_BYTES_MAX + 1));
        let text = log.text();
        assert_eq!(text.lines().count(), EVENTS_MAX);
        assert!(text.starts_with("{\"n\":1}\n") && text.ends_with("\"bytes\":8193}\n"));
    }
}
