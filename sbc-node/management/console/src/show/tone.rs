//! The severity of a state or value, shown by colour and shape.

/// Each tone has a colour and a shape. The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Bad,
    Warn,
    Plain,
    Info,
    Good,
}

impl Tone {
    pub(crate) fn class(self) -> &'static str {
        match self {
            Tone::Bad => "bad",
            Tone::Warn => "warn",
            Tone::Plain => "plain",
            Tone::Info => "info",
            Tone::Good => "good",
        }
    }

    /// The tone of a word by which the nodes describe a call, trunk, node or registration.
    pub(crate) fn of_state(state: &str) -> Tone {
        match state {
            "up" | "running" | "registered" | "answered" | "added" | "retrieved" => Tone::Good,
            "down" | "failing" | "failed" | "critical" | "refused" | "missing" => Tone::Bad,
            "warning" | "draining" | "drained" | "stopping" | "leaving" | "disabled" => Tone::Warn,
            "abandoned" | "timeout" | "full" => Tone::Warn,
            "waiting" | "parked" | "calling" | "ringing" | "committing" | "joining" | "trying" => {
                Tone::Info
            }
            _ => Tone::Plain,
        }
    }
}
