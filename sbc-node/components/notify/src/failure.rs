//! The ways in which an attempt to deliver messages fails.

/// The texts appear in alarms, so they contain no URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryError {
    /// A later attempt with the same messages may succeed.
    Unavailable(String),
    /// The receiver refuses these messages. Repeating them would block all later ones.
    Rejected(String),
}

impl DeliveryError {
    /// The innermost error names the cause, such as a refused connection.
    pub(crate) fn unavailable(error: &anyhow::Error) -> DeliveryError {
        DeliveryError::Unavailable(error.root_cause().to_string())
    }

    pub(crate) fn reason(&self) -> &str {
        match self {
            DeliveryError::Unavailable(reason) | DeliveryError::Rejected(reason) => reason,
        }
    }
}
