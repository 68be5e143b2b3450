//! Compiles all files in `proto/` with protoc, and saves the descriptors for gRPC reflection.

use std::path::{Path, PathBuf};
use std::{env, fs};

const LENGTH: &str = "#[serde(serialize_with = \"crate::length\")]";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = Path::new("proto");
    println!("cargo::rerun-if-changed=proto");
    let mut files: Vec<PathBuf> =
        fs::read_dir(dir)?.map(|entry| entry.map(|e| e.path())).collect::<Result<Vec<_>, _>>()?;
    files.retain(|path| path.extension().is_some_and(|ext| ext == "proto"));
    files.sort();
    let out = PathBuf::from(env::var("OUT_DIR")?);
    tonic_prost_build::configure()
        .file_descriptor_set_path(out.join("descriptors.bin"))
        // Use `Bytes` for all byte fields, so that Raft messages are not copied.
        .bytes(".")
        // These rare commands would double the size of every write of a call.
        .boxed(".sbc.cluster.v1.Command.op.commit_configuration")
        .boxed(".sbc.cluster.v1.Command.op.restore_configuration")
        // `sbcctl --output json` prints the replies of the management API unchanged.
        .type_attribute(".sbc.admin.v1", "#[derive(serde::Serialize)]")
        .field_attribute("TraceEvent.message", "#[serde(skip)]")
        .field_attribute("ReadCdrFileReply.data", "#[serde(skip)]")
        .field_attribute("BackupChunk.data", "#[serde(skip)]")
        .field_attribute("RestoreBackupRequest.data", "#[serde(skip)]")
        .field_attribute("ExportChunk.data", "#[serde(skip)]")
        .field_attribute("SupportArchive.data", "#[serde(skip)]")
        .field_attribute("ReadRecordingReply.data", "#[serde(skip)]")
        .field_attribute("CaptureRecord.local", "#[serde(skip)]")
        .field_attribute("CaptureRecord.remote", "#[serde(skip)]")
        .field_attribute("CaptureRecord.data", "#[serde(skip)]")
        // Requests are serialized only for the audit log, which has the length of an import.
        .field_attribute("ImportNumbersRequest.numbers", LENGTH)
        .field_attribute("ImportNumbersRequest.lines", "#[serde(skip)]")
        .field_attribute("ImportBlockedCallersRequest.callers", LENGTH)
        .field_attribute("UploadSoundRequest.data", "#[serde(skip)]")
        .field_attribute("PutCplRequest.script", "#[serde(skip)]")
        .field_attribute("VersionFile.data", "#[serde(skip)]")
        .field_attribute("PutAccountRequest.password", "#[serde(skip)]")
        // `lib.rs` implements it without the secret.
        .skip_debug(["sbc.cluster.v1.SealKey", "sbc.admin.v1.PutAccountRequest"])
        .compile_protos(&files, &[dir.to_owned()])?;
    Ok(())
}
