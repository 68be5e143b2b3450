//! Reads the carriers of network devices from sysfs. Their files stay open, because opening one costs
//! several times as much as reading it.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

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
    /// A device that is down or missing has no carrier.
    pub(super) fn is_up(&self, now: Instant, device: &str) -> bool {
        let mut open = self.open.lock();
        if open.get(device).is_some_and(|(file, at)| now < *at + OPEN_FOR && shows_carrier(file)) {
            return true;
        }
        // Another device may have the name by now.
        open.remove(device);
        let Ok(file) = File::open(self.folder.join(device).join("carrier")) else { return false };
        let is_up = shows_carrier(&file);
        open.insert(device.to_owned(), (file, now));
        is_up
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
        for (text, is_up) in [("1\n", true), ("0\n", false), ("1\n", true), ("0\n", false)] {
            set(text);
            assert_eq!(carriers.is_up(now, "eth0"), is_up);
        }
        fs::remove_dir_all(&device).unwrap();
        set("1\n");
        assert!(carriers.is_up(now, "eth0"), "the device was made again");
        fs::rename(&device, folder.path().join("eth1")).unwrap();
        assert!(!carriers.is_up(now + OPEN_FOR, "eth0"), "the device has another name");
    }
}
