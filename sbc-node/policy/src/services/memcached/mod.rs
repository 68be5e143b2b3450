//! Values in memcached: the settings, which every build has. `client.rs` asks the servers.

#[cfg(feature = "memcached")]
mod client;

use std::time::Duration;

use super::address::host_and_port;
#[cfg(not(feature = "memcached"))]
pub(super) use super::missing::Missing as Memcached;
#[cfg(feature = "memcached")]
pub(super) use client::Memcached;

/// The reason why this build cannot ask memcached, if it cannot.
pub const MISSING: Option<&str> = if cfg!(feature = "memcached") {
    None
} else {
    Some(
        "this build has no client for memcached: build with `cargo build -p sbc-node`, whose default feature `full` has it",
    )
};

const KEY_BYTES_MAX: usize = 250;

/// The servers and the key; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemcachedConfig {
    /// Results of [`server`].
    pub servers: Vec<String>,
    /// `{1}`, `{2}` … stand for the arguments.
    pub key: String,
    /// Longest time for an answer.
    pub deadline: Duration,
    /// Questions to each server at the same time.
    pub connections: usize,
}

/// Reads `[memcached://]HOST[:PORT]` or the path of a socket, and returns it as the library wants it.
/// The library has no IPv6.
pub fn server(text: &str) -> Option<String> {
    let path = text.strip_prefix("unix://").unwrap_or(text);
    if path.starts_with('/') {
        // The library does not decode the path of its URL.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+@:".contains(c);
        return path.chars().all(is_plain).then(|| format!("unix://{path}"));
    }
    let (host, port) = host_and_port(text.strip_prefix("memcached://").unwrap_or(text), 11_211)?;
    (!host.starts_with('[')).then(|| format!("tcp://{host}:{port}"))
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
        assert_eq!(server("cache.example").as_deref(), Some("tcp://cache.example:11211"));
        assert_eq!(server("memcached://10.0.0.1:7").as_deref(), Some("tcp://10.0.0.1:7"));
        assert_eq!(server("/run/m.sock").as_deref(), Some("unix:///run/m.sock"));
        for text in ["", "redis://h", "u:p@h", "[::1]:7", "/a b"] {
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
