//! The reason why a script is refused, or a warning about it.

/// A cause, and the line of the script that it is about.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct Fault {
    pub line: usize,
    /// One printable line, although it may quote the script.
    pub cause: String,
}

impl Fault {
    const CAUSE_BYTES_MAX: usize = 400;

    pub(crate) fn new(line: usize, cause: impl AsRef<str>) -> Fault {
        let mut cause = sbc_base::printable::line(cause.as_ref()).into_owned();
        cause.truncate(cause.floor_char_boundary(Fault::CAUSE_BYTES_MAX));
        Fault { line, cause }
    }

    /// A fault at a byte offset of a text.
    pub(crate) fn at(text: &str, offset: usize, cause: impl AsRef<str>) -> Fault {
        let line_ends = text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        Fault::new(line_ends + 1, cause)
    }
}
