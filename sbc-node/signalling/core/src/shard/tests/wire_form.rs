//! Makes messages of the texts in which tests write them.

/// Text with CRLF line ends and a correct Content-Length.
pub(crate) fn wire_form(text: &str) -> String {
    let text = text.replace('\n', "\r\n");
    let (head, body) = match text.split_once("\r\n\r\n") {
        Some((head, body)) => (head.trim_end().to_owned(), body.to_owned()),
        None => (text.trim_end().to_owned(), String::new()),
    };
    format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}
