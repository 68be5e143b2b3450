//! The compiled scripts of a node, which its component writes and all shards read.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::RwLock;

use crate::tree::Script;

/// By address of record. The stored rows bound it.
#[derive(Debug, Default)]
pub struct ScriptTable(RwLock<HashMap<Box<str>, Arc<Script>>>);

impl ScriptTable {
    pub fn get(&self, aor: &str) -> Option<Arc<Script>> {
        self.0.read().get(aor).cloned()
    }

    /// Replaces or removes a script. Calls that run the former one keep it.
    pub fn set(&self, aor: &str, script: Option<Script>) {
        // The former script is freed after the lock is released.
        let _former = match script.map(Arc::new) {
            Some(script) => self.0.write().insert(aor.into(), script),
            None => self.0.write().remove(aor),
        };
    }
}
