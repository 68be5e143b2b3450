//! Deletes the XCAP documents and the CPL scripts of users that are gone.

use futures_util::future::BoxFuture;
use sbc_cluster::Command;
use sbc_store::users as stored;

use super::Users;

/// The documents on the disk of a node without a cluster.
pub trait LocalDocuments: Send + Sync {
    /// Returns once the documents of an address are deleted, or that has failed.
    fn forget<'a>(&'a self, aor: &'a str) -> BoxFuture<'a, ()>;
}

impl Users {
    /// The documents of a cluster are deleted by any node, also by one that does not serve them.
    /// Returns whether none is left. Once the log has failed to answer, no further write waits for it.
    pub(super) async fn forget_documents(&self, aor: &str, is_answering: &mut bool) -> bool {
        for local in &self.local_documents {
            local.forget(aor).await;
        }
        let Some(cluster) = &self.cluster else { return true };
        for name in stored::document_names(aor) {
            if cluster.items.get(name.as_bytes()).is_none() {
                continue;
            }
            let deletion = Command::delete_item(name.as_bytes());
            *is_answering = *is_answering && cluster.items.write(deletion).await.is_ok();
            if !*is_answering {
                tracing::warn!(user = aor, "a document of a removed user stays stored for now");
                return false;
            }
        }
        true
    }
}
