//! `sbcctl calls export` and `sbcctl calls search --csv`: files from the cluster.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use sbc_base::printable;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::captures_client::CapturesClient;
use sbc_proto::admin::v1::export_client::ExportClient;
use sbc_record::CallRecord;
use tonic::transport::Channel;

use super::run::Done;
use super::{Failure, terminal};

#[derive(clap::Args)]
pub(super) struct Export {
    /// The call's id, or the Call-ID of one of its legs.
    id: String,
    #[arg(long, value_enum, default_value_t = Format::Pcap)]
    format: Format,
    /// The folder for the new files.
    #[arg(long, value_name = "FOLDER", default_value = ".")]
    to: PathBuf,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    /// The SIP messages for Wireshark and sngrep, with the media if the call was captured.
    Pcap,
    /// An explanation of the call, and its SIP messages.
    Text,
    /// The recording, one file for each part.
    Wav,
}

fn failure(status: tonic::Status) -> Failure {
    Failure::of_new_method(status, "this release of the node cannot export calls")
}

/// Fails with the reasons why an export may be incomplete, if there are any.
pub(super) fn check_gaps(gaps: &[String]) -> Done {
    if gaps.is_empty() {
        return Ok(());
    }
    let lines: String = gaps.iter().map(|gap| format!("\n  {}", printable::line(gap))).collect();
    Err(Failure::Refused(format!("the export may be incomplete:{lines}")))
}

pub(super) async fn search(channel: Channel, request: pb::SearchCallsRequest) -> Done {
    let mut chunks =
        client!(ExportClient, channel).search(request).await.map_err(failure)?.into_inner();
    let mut gaps = Vec::new();
    let incomplete = |_: &Failure| eprintln!("sbcctl: the export is incomplete");
    while let Some(chunk) = chunks.message().await.map_err(Failure::from).inspect_err(incomplete)? {
        terminal::document(&String::from_utf8_lossy(&chunk.data));
        gaps.extend(chunk.gaps);
    }
    check_gaps(&gaps)
}

pub(super) async fn call(channel: Channel, Export { id, format, to }: Export) -> Done {
    let format = match format {
        Format::Pcap if is_captured(channel.clone(), &id).await => {
            return capture(channel, id, &to).await;
        }
        Format::Pcap => "pcap".to_owned(),
        Format::Text => "text".to_owned(),
        Format::Wav => return recordings(channel, id, &to).await,
    };
    let request = pb::ExportCallRequest { id, format };
    let chunk = client!(ExportClient, channel).call(request).await.map_err(failure)?.into_inner();
    let mut file = NewFile::create(&to, &chunk.name)?;
    file.write(&chunk.data)?;
    file.keep();
    check_gaps(&chunk.gaps)
}

/// A node that cannot answer, such as one of an earlier release, has no capture to export.
async fn is_captured(channel: Channel, id: &str) -> bool {
    let request = pb::ListCapturesRequest { id: id.to_owned() };
    let list = client!(CapturesClient, channel).list(request).await;
    !id.is_empty() && list.is_ok_and(|list| !list.into_inner().parts.is_empty())
}

async fn capture(channel: Channel, id: String, folder: &Path) -> Done {
    let request = pb::ExportCaptureRequest { id, audio: true };
    let chunks = client!(CapturesClient, channel).export(request).await?.into_inner();
    check_gaps(&save(chunks, folder).await?)
}

/// Saves the parts that can be had, and then names the others.
async fn recordings(channel: Channel, id: String, folder: &Path) -> Done {
    let request = pb::ExplainCallRequest { id: id.clone() };
    let reply = client!(CallsClient, channel.clone()).explain(request).await?.into_inner();
    let absent = || Failure::Refused(super::explain::absent(&id, &reply));
    let record = CallRecord::parse(&reply.record).ok_or_else(absent)?;
    let parts = (1..).zip(&record.recordings).filter(|(_, part)| part.file.is_some());
    let parts: Vec<u32> = parts.map(|(number, _)| number).collect();
    if parts.is_empty() {
        return Err(Failure::Refused("this call was not recorded to a file".to_owned()));
    }
    let mut gaps = Vec::new();
    for part in parts {
        let request = pb::ExportRecordingRequest { id: id.clone(), part, ..Default::default() };
        if let Err(failure) = recording(channel.clone(), request, folder).await {
            gaps.push(format!("part {part}: {failure}"));
        }
    }
    check_gaps(&gaps)
}

async fn recording(channel: Channel, request: pb::ExportRecordingRequest, folder: &Path) -> Done {
    let chunks = client!(ExportClient, channel).recording(request).await.map_err(failure)?;
    save(chunks.into_inner(), folder).await.map(drop)
}

/// Saves a file that comes in chunks, and returns the gaps that its first chunk names.
async fn save(
    mut chunks: tonic::Streaming<pb::ExportChunk>,
    folder: &Path,
) -> Result<Vec<String>, Failure> {
    let head = chunks.message().await?.unwrap_or_default();
    let mut file = NewFile::create(folder, &head.name)?;
    file.write(&head.data)?;
    while let Some(chunk) = chunks.message().await? {
        file.write(&chunk.data)?;
    }
    file.keep();
    Ok(head.gaps)
}

/// A file that is removed again unless it is kept, so that no half of one stays behind.
pub(super) struct NewFile {
    path: PathBuf,
    file: File,
    is_kept: bool,
}

impl NewFile {
    /// Replaces no file. Only the user may read the new one, because it has personal data.
    pub(super) fn create(folder: &Path, name: &str) -> Result<NewFile, Failure> {
        let is_plain =
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
        if !is_plain || name.is_empty() || name.starts_with('.') {
            return Err(Failure::Refused(format!("the node names the file {name:?}")));
        }
        let path = folder.join(name);
        match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
            Ok(file) => Ok(NewFile { path, file, is_kept: false }),
            Err(error) => Err(Failure::Refused(format!("{}: {error}", path.display()))),
        }
    }

    pub(super) fn write(&mut self, data: &[u8]) -> Done {
        let written = self.file.write_all(data);
        written.map_err(|error| Failure::Refused(format!("{}: {error}", self.path.display())))
    }

    /// Prints the path.
    fn keep(self) {
        println!("{}", self.into_path().display());
    }

    /// Keeps the file.
    pub(super) fn into_path(mut self) -> PathBuf {
        self.is_kept = true;
        self.path.clone()
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_kept {
            // The failure that led here is the one to report.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_stays_in_its_folder_replaces_none_and_is_whole_or_gone() {
        let folder = tempfile::tempdir().unwrap();
        let create = |name| NewFile::create(folder.path(), name);
        for name in ["", "..", ".profile", "../a.wav", "a/b.wav"] {
            assert!(create(name).is_err(), "{name}");
        }
        create("a.wav").unwrap().write(b"half").unwrap();
        assert!(!folder.path().join("a.wav").exists());
        create("a.wav").unwrap().keep();
        assert!(create("a.wav").is_err() && folder.path().join("a.wav").exists());
    }
}
