//! The CPL scripts of users as management uses them. Not every build has CPL.

use futures_util::future::BoxFuture;
use tonic::Status;

use super::documents::LocalDocuments;

/// A script that has passed all checks.
pub struct CheckedScript {
    /// The text to store.
    pub text: String,
    /// Its locations, each as a number or as `user@host`.
    pub targets: Vec<String>,
    pub warnings: Vec<String>,
}

/// Each script is stored under an address of record. The methods fail while the node lacks the present scripts.
pub trait CplScripts: LocalDocuments {
    /// Decodes and compiles a file, and stores nothing. It may block. An error names the line.
    fn check(&self, file: &[u8]) -> Result<CheckedScript, Status>;

    fn text(&self, aor: &str) -> Result<Option<String>, Status>;

    /// The addresses that have a script, in their order, each with the size of the script.
    fn sizes(&self) -> Result<Vec<(String, usize)>, Status>;

    /// Stores a checked text, or deletes the script.
    fn store<'a>(&'a self, aor: &'a str, text: Option<String>)
    -> BoxFuture<'a, Result<(), Status>>;
}
