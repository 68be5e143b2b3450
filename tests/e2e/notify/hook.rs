//! An HTTP server that keeps the JSON documents which it receives.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use sbc_tests::net::inside;
use sbc_tests::wait_for;
use serde_json::Value;

use super::LONG;

#[derive(Clone, Debug)]
pub(super) struct Post {
    /// The request line and the headers.
    pub(super) head: String,
    pub(super) body: Value,
}

/// It answers 404 to a path with `wrong`, and keeps all other requests.
pub(super) struct Hook(Arc<Mutex<Vec<Post>>>);

impl Hook {
    pub(super) fn start(ns: &str, address: &'static str) -> Hook {
        let listener = inside(ns, move || TcpListener::bind(address).expect(address));
        let posts = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&posts);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let kept = Arc::clone(&kept);
                // A node that is killed leaves its request unfinished.
                std::thread::spawn(move || answer(&stream, &kept));
            }
        });
        Hook(posts)
    }

    pub(super) fn posts(&self, path: &str) -> Vec<Post> {
        let mut posts = self.0.lock().clone();
        posts.retain(|post| post.head.starts_with(&format!("POST {path} ")));
        posts
    }

    /// The messages of the format `json` at a path.
    pub(super) fn messages(&self, path: &str) -> Vec<Value> {
        let arrays = self.posts(path).into_iter().map(|post| serde_json::from_value(post.body));
        arrays.flat_map(|array: Result<Vec<Value>, _>| array.expect("an array")).collect()
    }

    /// Waits for a message that has these values, and returns the first.
    pub(super) fn wait_message(&self, path: &str, fields: &[(&str, &str)]) -> Value {
        wait_for(&format!("{fields:?} at {path}"), LONG, || {
            let fits = |message: &Value| fields.iter().all(|(name, value)| message[name] == *value);
            self.messages(path).into_iter().find(fits)
        })
    }
}

fn answer(mut stream: &TcpStream, posts: &Mutex<Vec<Post>>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let lower = head.to_lowercase();
    let length = lower.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.and_then(|text| text.parse().ok()).unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let is_wrong = head.lines().next().is_some_and(|line| line.contains("wrong"));
    if !is_wrong {
        posts.lock().push(Post { head, body: serde_json::from_slice(&body)? });
    }
    let status = if is_wrong { "404 Not Found" } else { "200 OK" };
    write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
}
