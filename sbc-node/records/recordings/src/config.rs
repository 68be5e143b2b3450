//! The settings for the directory of recordings.

use std::path::PathBuf;

use sbc_base::secret::Secret;
use sbc_http::Url;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordingsConfig {
    pub directory: PathBuf,
    /// An alarm is raised while less than this share of the disk is free.
    pub alarm_free_percent: u8,
    pub disposal: Disposal,
}

/// The handling of finished files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disposal {
    /// They stay in the directory until a limit is reached.
    Keep(Limits),
    /// Each stays until the storage has it, however long that takes.
    Move(Box<S3Config>),
}

/// `Default` deletes nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// A file is deleted this many days after its end.
    pub days: Option<u32>,
    /// The oldest files are deleted while all together are larger.
    pub max_bytes: Option<u64>,
}

/// A bucket of S3-compatible storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Config {
    /// The endpoint, without credentials.
    pub url: Url,
    pub bucket: String,
    pub region: String,
    /// The key of an object is this text and the name of its file.
    pub prefix: String,
    /// The bucket is part of the host name, and not of the path.
    pub virtual_host: bool,
    pub access_key: Secret,
    pub secret_key: Secret,
    /// CA certificates for the endpoint's certificate; `None` for the system's.
    pub ca: Option<PathBuf>,
}

impl RecordingsConfig {
    /// The text that makes the name of a file the URI of its object: `s3://BUCKET/PREFIX`.
    pub fn objects(&self) -> Option<String> {
        match &self.disposal {
            Disposal::Keep(_) => None,
            Disposal::Move(s3) => Some(s3.objects()),
        }
    }
}

impl S3Config {
    pub(crate) fn objects(&self) -> String {
        format!("s3://{}/{}", self.bucket, self.prefix)
    }
}
