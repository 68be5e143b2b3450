//! Recognises a machine of a public cloud by its DMI tables, without a network.

use std::path::Path;

/// The folder in which Linux shows the tables.
pub(super) const FOLDER: &str = "/sys/class/dmi/id";

/// A file of the folder, a part of its text in lower case, and the cloud that writes it.
const SIGNS: [(&str, &str, &str); 15] = [
    ("sys_vendor", "amazon", "AWS"),
    // Instances on Xen.
    ("bios_version", "amazon", "AWS"),
    ("sys_vendor", "google", "Google Cloud"),
    // Its vendor is that of every machine on Hyper-V, where ARP works.
    ("chassis_asset_tag", "7783-7084-3265-9085-8269-3286-77", "Azure"),
    ("chassis_asset_tag", "oraclecloud", "Oracle Cloud"),
    ("sys_vendor", "alibaba", "Alibaba Cloud"),
    ("sys_vendor", "tencent", "Tencent Cloud"),
    ("sys_vendor", "hetzner", "Hetzner Cloud"),
    ("sys_vendor", "digitalocean", "DigitalOcean"),
    ("sys_vendor", "scaleway", "Scaleway"),
    ("sys_vendor", "vultr", "Vultr"),
    ("sys_vendor", "linode", "Linode"),
    ("sys_vendor", "akamai", "Linode"),
    ("sys_vendor", "openstack", "OpenStack"),
    ("product_name", "openstack", "OpenStack"),
];

/// The name of the cloud; `None` for any other machine, and without the tables.
pub(super) fn cloud(folder: &Path) -> Option<&'static str> {
    let has = |file: &str, sign: &str| {
        std::fs::read_to_string(folder.join(file))
            .is_ok_and(|text| text.to_lowercase().contains(sign))
    };
    SIGNS.into_iter().find(|(file, sign, _)| has(file, sign)).map(|(_, _, cloud)| cloud)
}
