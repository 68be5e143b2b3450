//! Values in memcached: the settings, which every build has. `client.rs` asks the servers.

#[cfg(feature = "full")]
mod client;

use std::fmt;
use std::time::Duration;

use super::address::host_and_port;
#[cfg(not(feature = "full"))]
pub(super) use super::missing::Missing as Memcached;
#[cfg(feature = "full")]
pub(super) use client::Memcached;
#[cfg(feature = "full")]
pub use client::fuzz_memcached;

const KEY_BYTES_MAX: usize = 250;

/// The servers and the key; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemcachedConfig {
    pub servers: Vec<MemcachedServer>,
    /// `{1}`, `{2}` … stand for the arguments.
    pub key: String,
    /// Longest time for an answer.
    pub deadline: Duration,
    /// Queries to each server at the same time.
    pub connections: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemcachedServer {
    /// An IPv6 address has its brackets.
    Tcp {
        host: String,
        port: u16,
    },
    Socket(String),
}

impl fmt::Display for MemcachedServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemcachedServer::Tcp { host, port } => write!(f, "{host}:{port}"),
            MemcachedServer::Socket(path) => f.write_str(path),
        }
    }
}

/// Reads `[memcached://]HOST[:PORT]` or the path of a socket.
pub fn server(text: &str) -> Option<MemcachedServer> {
    let path = text.strip_prefix("unix://").unwrap_or(text);
    if path.starts_with('/') {
        return Some(MemcachedServer::Socket(path.to_owned()));
    }
    let (host, port) = host_and_port(text.strip_prefix("memcached://").unwrap_or(text), 11_211)?;
    Some(MemcachedServer::Tcp { host: host.to_owned(), port })
}

/// Whether memcached can store a value under a key. A blank or a line end would begin another key or
/// command.
pub fn is_key(key: &str) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(|b| b > b' ' && b != 0x7f)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_a_host_or_a_socket() {
        for (text, name) in [
            ("cache.example", "cache.example:11211"),
            ("memcached://[::1]:7", "[::1]:7"),
            ("unix:///run/m.sock", "/run/m.sock"),
        ] {
            assert_eq!(server(text).unwrap().to_string(), name);
        }
        for text in ["", "redis://h", "u:p@h"] {
            assert_eq!(server(text), None, "{text}");
        }
    }

    #[test]
    fn a_key_is_one_short_word() {
        assert!(is_key("lnp:+49ä") && is_key(&"k".repeat(250)));
        for key in ["", "a b", "a\r\nflush_all", "a\0", &"k".repeat(251)] {
            assert!(!is_key(key), "{key}");
        }
    }
}
