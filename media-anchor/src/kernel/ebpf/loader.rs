//! The loader that all eBPF objects of the process share.

use std::sync::LazyLock;

use aya::EbpfLoader;
use parking_lot::{Mutex, MutexGuard};

/// aya parses the kernel's type information, some megabytes, for each new loader. Our programs do not
/// depend on the layout of kernel structures, so the process does that only once, and discards it.
static LOADER: LazyLock<Mutex<EbpfLoader<'static>>> = LazyLock::new(|| {
    let mut loader = EbpfLoader::new();
    loader.btf(None);
    Mutex::new(loader)
});

/// The loader keeps the sizes of maps that a caller has set. No two objects have maps of one name.
pub(crate) fn loader() -> MutexGuard<'static, EbpfLoader<'static>> {
    LOADER.lock()
}
