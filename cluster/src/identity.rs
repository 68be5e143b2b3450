//! Checks a directory's `identity` against the node's certificate, which names the same cluster and
//! node.
//!
//! A directory without the file would count as empty, and a new node would replace its log. With
//! another number in it, the node would vote as that member or believe that it was removed.

use std::path::Path;

use crate::channel::pki::Files;
use crate::store::{self, Identity, StoreError};

/// Writes a lost or unreadable identity again, and refuses one that contradicts the certificate. The
/// caller holds [`store::lock_directory`].
pub(crate) fn check(dir: &Path) -> Result<(), StoreError> {
    let certified = Files::new(dir).identity();
    match Identity::read(dir) {
        Ok(Some(identity)) if certified.as_ref().is_some_and(|other| *other != identity) => {
            Err(StoreError::IdentityDiffers)
        }
        Ok(Some(_)) => store::finish_creation(dir),
        Ok(None) if !store::has_log(dir)? => Ok(()),
        Ok(None) | Err(StoreError::Identity) => {
            store::restore_identity(dir, &certified.ok_or(StoreError::Identity)?)?;
            tracing::warn!("the file `identity` was lost or damaged: written from the certificate");
            Ok(())
        }
        Err(error) => Err(error),
    }
}
