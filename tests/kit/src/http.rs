//! An HTTP client for one request on a connection that the test has made.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::PATIENCE;

/// Sends `request`, such as `GET /metrics`, by HTTP/1.1 unless it names a version. Returns the whole
/// response once the server has closed the connection. `headers` may name a `Host` other than `sbc`.
pub fn ask(
    mut stream: impl Read + Write,
    request: &str,
    headers: &[&str],
    body: &str,
) -> io::Result<String> {
    let version = if request.contains(" HTTP/") { "" } else { " HTTP/1.1" };
    let has_host = headers.iter().any(|header| header.starts_with("Host:"));
    let host = if has_host { "" } else { "Host: sbc\r\n" };
    let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    let request = format!(
        "{request}{version}\r\n{host}{headers}Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// The whole response to a GET in the test's own namespace.
pub fn get(address: SocketAddr, path: &str) -> String {
    get_as(address, path, "*/*")
}

/// Like [`get`], for a client that accepts only these formats.
pub fn get_as(address: SocketAddr, path: &str, accept: &str) -> String {
    let stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    ask(stream, &format!("GET {path}"), &[&format!("Accept: {accept}")], "").expect("a response")
}

/// The header that presents a token.
pub fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}")
}

pub fn status(response: &str) -> u16 {
    response.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status")
}

pub fn body(response: &str) -> &str {
    response.split_once("\r\n\r\n").expect("a head").1
}
