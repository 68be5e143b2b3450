//! MWI: the summary of messages in an external mailbox, `message-summary` (RFC 3842).

use super::uri_of;

pub(super) const TYPE: &str = "application/simple-message-summary";

/// Voice messages of a user, as the operator's mailbox reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Mwi {
    pub new: u32,
    pub old: u32,
}

impl Mwi {
    /// The summary as phones get it.
    pub fn write(self, aor: &str) -> String {
        let any = if self.new > 0 { "yes" } else { "no" };
        let Mwi { new, old } = self;
        let account = uri_of(aor);
        format!(
            "Messages-Waiting: {any}\r\nMessage-Account: {account}\r\nVoice-Message: {new}/{old} (0/0)\r\n"
        )
    }

    /// Reads the summary that a mailbox sends (RFC 3842 §5.2); `None` if it does not say whether
    /// messages wait.
    pub fn read(body: &[u8]) -> Option<Mwi> {
        let text = std::str::from_utf8(body).ok()?;
        let value = |name: &str| {
            let mut lines = text.lines().filter_map(|line| line.split_once(':'));
            let found = lines.find(|(line, _)| line.trim().eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.trim())
        };
        let any = value("Messages-Waiting")?.eq_ignore_ascii_case("yes");
        let counts = value("Voice-Message").and_then(|counts| {
            let (new, rest) = counts.split_once('/')?;
            let old = rest.split(|c: char| !c.is_ascii_digit()).next()?;
            Some(Mwi { new: new.trim().parse().ok()?, old: old.parse().ok()? })
        });
        let counts = counts.unwrap_or_default();
        // Some mailboxes send no counts.
        Some(Mwi { new: if any { counts.new.max(1) } else { 0 }, ..counts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3842_summaries_are_read_and_written() {
        let summary = Mwi { new: 2, old: 8 }.write("alice@example.com");
        let wanted = "Messages-Waiting: yes\r\nMessage-Account: sip:alice@example.com\r\n\
                      Voice-Message: 2/8 (0/0)\r\n";
        assert_eq!(summary, wanted);
        for (text, waiting) in [
            (&*summary, Some(Mwi { new: 2, old: 8 })),
            ("Messages-Waiting: yes\n", Some(Mwi { new: 1, old: 0 })),
            ("messages-waiting : no\r\nvoice-message: 3/4", Some(Mwi { new: 0, old: 4 })),
            ("Voice-Message: 1/0", None),
        ] {
            assert_eq!(Mwi::read(text.as_bytes()), waiting, "{text}");
        }
    }
}
