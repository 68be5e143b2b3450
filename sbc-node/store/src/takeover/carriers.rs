//! Reads the carriers of network devices from sysfs. Their files stay open, because opening one costs
//! several times as much as reading it.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::contract::Link;

/// An open file follows its device to another name or namespace, so it is trusted only for this long.
const OPEN_FOR: Duration = Duration::from_secs(1);

pub(super) struct Carriers {
    folder: PathBuf,
    /// By the name of the device, with the time of the opening.
    open: Mutex<BTreeMap<String, (File, Instant)>>,
}

impl Default for Carriers {
    fn default() -> Carriers {
        Carriers { folder: "/sys/class/net".into(), open: Mutex::default() }
    }
}

impl Carriers {
    pub(super) fn link(&self, now: Instant, device: &str) -> Link {
        let mut open = self.open.lock();
        if open.get(device).is_some_and(|(file, at)| now < *at + OPEN_FOR && shows_carrier(file)) {
            return Link::Up;
        }
        // Another device may have the name by now.
        open.remove(device);
        let Ok(file) = File::open(self.folder.join(device).join("carrier")) else {
            return Link::Missing;
        };
        let link = if shows_carrier(&file) { Link::Up } else { Link::NoCarrier };
        open.insert(device.to_owned(), (file, now));
        link
    }
}

/// The kernel writes the text again for each read from its beginning.
fn shows_carrier(file: &File) -> bool {
    let mut text = [0; 2];
    file.read_at(&mut text, 0).is_ok() && text.starts_with(b"1")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_change_shows_at_once_and_a_name_leads_to_its_present_device() {
        let folder = tempfile::tempdir().unwrap();
        let carriers = Carriers { folder: folder.path().to_owned(), ..Carriers::default() };
        let device = folder.path().join("eth0");
        let set = |text| {
            fs::create_dir_all(&device).unwrap();
            fs::write(device.join("carrier"), text).unwrap();
        };
        let now = Instant::now();
        for (text, link) in [("1\n", Link::Up), ("0\n", Link::NoCarrier)].repeat(2) {
            set(text);
            assert_eq!(carriers.link(now, "eth0"), link);
        }
        fs::remove_dir_all(&device).unwrap();
        set("1\n");
        assert_eq!(carriers.link(now, "eth0"), Link::Up, "the device was made again");
        fs::rename(&device, folder.path().join("eth1")).unwrap();
        assert_eq!(
            carriers.link(now + OPEN_FOR, "eth0"),
            Link::Missing,
            "the device has another name"
        );
    }
}
