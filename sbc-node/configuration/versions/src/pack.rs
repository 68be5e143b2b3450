//! Turns a bundle into its manifest and its compressed contents, and back.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use sbc_cluster::{
    Command, Content, Manifest, OperatorPart, PART_BYTES, VERSION_BYTES_MAX, Versions,
};
use sha2::{Digest as _, Sha256};

use crate::bundle::{Bundle, BundleError, UNPACKED_BYTES_MAX};

/// A staged part with less time left is staged again, so that it outlasts the checks of a change.
const STAGED_LEFT_MS_MIN: u64 = 30 * 60 * 1_000;

/// A bundle in the form in which it enters the log.
pub struct Packed {
    pub manifest: Manifest,
    /// The compressed bytes of the contents that no kept version has.
    pub(crate) contents: BTreeMap<Content, Bytes>,
}

impl Packed {
    /// Compresses the contents that `versions` lacks, and refers to the others. So an unchanged bundle
    /// has an unchanged manifest, whichever release compressed it.
    ///
    /// # Errors
    /// The bundle has an unsafe path, or is beyond a limit.
    pub fn new(bundle: &Bundle, versions: &Versions) -> Result<Packed, BundleError> {
        bundle.check()?;
        let mut packer = Packer {
            known: versions.contents().map(|content| (content.hash, *content)).collect(),
            contents: BTreeMap::new(),
        };
        let document = packer.add(bundle.document.as_bytes())?;
        let provisioned = packer.add(bundle.provisioned.as_bytes())?;
        let mut files = BTreeMap::new();
        for (path, data) in &bundle.files {
            files.insert(path.clone(), packer.add(data)?);
        }
        let manifest =
            Manifest { operator: Arc::new(OperatorPart { document, files }), provisioned };
        if manifest.packed_size() > VERSION_BYTES_MAX {
            return Err(BundleError::TooLargePacked(manifest.packed_size()));
        }
        Ok(Packed { manifest, contents: packer.contents })
    }

    /// The commands that stage the parts which the cluster still needs, each with its size in bytes.
    /// `clock_ms` is the cluster's clock.
    pub fn commands(&self, versions: &Versions, clock_ms: u64) -> Vec<(Command, usize)> {
        let mut commands = Vec::new();
        for (content, packed) in &self.contents {
            for (part, data) in (0..).zip(packed.chunks(PART_BYTES as usize)) {
                let lasts = match versions.part_expiry_ms(content, part) {
                    Some(expires_ms) => expires_ms.saturating_sub(clock_ms) >= STAGED_LEFT_MS_MIN,
                    None => versions.part(content, part).is_some(),
                };
                if !lasts {
                    let command = Command::put_content(content, part, packed.slice_ref(data));
                    commands.push((command, data.len()));
                }
            }
        }
        commands
    }
}

struct Packer {
    /// Contents by their hash.
    known: BTreeMap<[u8; 32], Content>,
    contents: BTreeMap<Content, Bytes>,
}

impl Packer {
    fn add(&mut self, data: &[u8]) -> Result<Content, BundleError> {
        let hash: [u8; 32] = Sha256::digest(data).into();
        if let Some(content) = self.known.get(&hash) {
            return Ok(*content);
        }
        let too_large = |_| BundleError::TooLarge(data.len() as u64);
        let packed = zstd::bulk::compress(data, zstd::DEFAULT_COMPRESSION_LEVEL)
            .map_err(|_| BundleError::Damaged)?;
        let packed_hash: [u8; 32] = Sha256::digest(&packed).into();
        let content = Content {
            hash,
            size: u32::try_from(data.len()).map_err(too_large)?,
            packing: packed_hash.first_chunk().copied().map_or(0, u64::from_be_bytes),
            packed_size: u32::try_from(packed.len()).map_err(too_large)?,
        };
        self.known.insert(hash, content);
        self.contents.insert(content, packed.into());
        Ok(content)
    }
}

/// Reads the bundle of a kept version, or one whose contents are staged.
///
/// # Errors
/// A content is missing or does not match its hash, or the bundle breaks a rule of [`Bundle::check`].
pub fn fetch(versions: &Versions, manifest: &Manifest) -> Result<Bundle, BundleError> {
    assemble(manifest, |content| stored(versions, content))
}

/// The compressed bytes of a content.
///
/// # Errors
/// No kept version names it, and it is not staged.
pub fn stored(versions: &Versions, content: &Content) -> Result<Bytes, BundleError> {
    let mut packed = Vec::new();
    for part in 0..content.parts() {
        packed.extend_from_slice(versions.part(content, part).ok_or(BundleError::Missing)?);
    }
    Ok(packed.into())
}

/// Builds a bundle from the compressed bytes that `packed` returns for each content.
///
/// # Errors
/// As for [`fetch`].
pub fn assemble(
    manifest: &Manifest,
    packed: impl Fn(&Content) -> Result<Bytes, BundleError>,
) -> Result<Bundle, BundleError> {
    // A take-back joins the parts of two versions, each of which may be at the limit.
    let size: u64 = manifest.operator.files.values().map(|file| u64::from(file.size)).sum();
    let size = size + u64::from(manifest.operator.document.size);
    let size = size.max(u64::from(manifest.provisioned.size));
    if size > UNPACKED_BYTES_MAX {
        return Err(BundleError::TooLarge(size));
    }
    let read = |content| decompress(content, &packed(content)?);
    let text = |content| String::from_utf8(read(content)?).map_err(|_| BundleError::Damaged);
    let mut files = BTreeMap::new();
    for (path, content) in &manifest.operator.files {
        files.insert(path.clone(), read(content)?.into());
    }
    let document = text(&manifest.operator.document)?;
    let bundle = Bundle { document, provisioned: text(&manifest.provisioned)?, files };
    bundle.check_paths()?;
    Ok(bundle)
}

/// Never produces more bytes than the content announces.
pub(crate) fn decompress(content: &Content, packed: &[u8]) -> Result<Vec<u8>, BundleError> {
    if u64::from(content.size) > UNPACKED_BYTES_MAX {
        return Err(BundleError::TooLarge(u64::from(content.size)));
    }
    let size = content.size as usize;
    let data = zstd::bulk::decompress(packed, size).map_err(|_| BundleError::Damaged)?;
    let hash: [u8; 32] = Sha256::digest(&data).into();
    if data.len() != size || hash != content.hash {
        return Err(BundleError::Damaged);
    }
    Ok(data)
}

/// 32 hexadecimal digits that are equal for equal manifests, and can name a directory.
pub fn fingerprint(manifest: &Manifest) -> String {
    let mut digits = HEXLOWER.encode(&Sha256::digest(manifest.encode()));
    digits.truncate(32);
    digits
}
