//! Packs the scrubbed files, and a page about them, into a compressed tar archive.

use std::io;

use flate2::Compression;
use flate2::write::GzEncoder;
use sbc_files::time::{Utc, unix_ms};
use sbc_proto::admin::v1 as pb;

use crate::evidence::Evidence;
use crate::render::{Rendered, render};
use crate::scrub::Scrubber;
use crate::scrub::pseudonyms::Pseudonyms;
use crate::scrub::secrets::Secrets;

/// The treatment of numbers and names.
#[derive(Clone, Copy)]
pub enum Privacy {
    /// They stay.
    Personal,
    /// Pseudonyms replace them. The key never enters the archive.
    Pseudonyms([u8; 32]),
}

/// Makes the archive. `secrets` are removed wherever they occur. Blocks.
///
/// # Errors
/// The files cannot be packed.
pub fn build(
    evidence: &Evidence,
    secrets: Secrets,
    privacy: Privacy,
) -> io::Result<pb::SupportArchive> {
    let pseudonyms = match privacy {
        Privacy::Personal => None,
        Privacy::Pseudonyms(key) => Some(Pseudonyms::new(&key)),
    };
    let key_id = pseudonyms.as_ref().map(Pseudonyms::key_id);
    let rendered = render(evidence, &mut Scrubber::new(secrets, pseudonyms));
    let now = Utc(unix_ms());
    let mark = if key_id.is_some() { "" } else { "-personal" };
    let folder = format!("sbc-support-{}{mark}", now.compact());
    let readme = ("README.txt".to_owned(), readme(&rendered, now, key_id.as_deref()));

    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (path, text) in std::iter::once(&readme).chain(&rendered.files) {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now.0 / 1_000);
        tar.append_data(&mut header, format!("{folder}/{path}"), text.as_bytes())?;
    }
    let data = tar.into_inner()?.finish()?.into();
    Ok(pb::SupportArchive { name: format!("{folder}.tar.gz"), data, missing: rendered.missing })
}

fn readme(rendered: &Rendered, now: Utc, key_id: Option<&str>) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let mut lines = vec![
        format!("Support archive of {now}, made by sbc-node {version}."),
        "Secrets are replaced by <secret>, or in SIP messages by x.".to_owned(),
    ];
    match key_id {
        Some(id) => lines.extend([
            "Numbers and names are replaced by pseudonyms, and free text by <hidden>.".to_owned(),
            format!("Archives with the same key ID have the same pseudonyms. Key ID: {id}"),
        ]),
        None => lines.push("This archive contains PERSONAL DATA: numbers and names.".to_owned()),
    }
    lines.push("\nMissing:".to_owned());
    if rendered.missing.is_empty() {
        lines.push("  nothing".to_owned());
    }
    lines.extend(rendered.missing.iter().map(|sentence| format!("  {sentence}")));
    lines.push("\nFiles:".to_owned());
    lines.extend(rendered.files.iter().map(|(path, _)| format!("  {path}")));
    lines.join("\n") + "\n"
}
