#!/usr/bin/env bash
# Makes the appliance's root file system: rootfs.sh DEBIAN PACKAGE ROOT
# DEBIAN is the archive of debian.sh, and PACKAGE our Debian package.
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
debian=$1 package=$2 tree=$3

inside() {
    chroot "$tree" env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive "$@"
}

mkdir "$tree"
tar --extract --numeric-owner --xattrs --xattrs-include='*' --file "$debian" --directory "$tree"
cp "$package" "$tree/tmp/sbc.deb"
inside dpkg --install /tmp/sbc.deb >&2
rm "$tree/tmp/sbc.deb"

cp -r "$here/files/." "$tree"
mkdir -p "$tree"/{etc/issue.d,etc/nftables.d,usr/share/doc/sbc-appliance,var/lib/sbc-appliance}
cp -r "$here/examples" "$tree/usr/share/doc/sbc-appliance"
cp "$tree/usr/share/doc/sbc/60-sbc.conf" "$tree/etc/sysctl.d"
echo LANG=C.UTF-8 >"$tree/etc/locale.conf"
inside systemctl --quiet enable sbc.service sbc-firewall.path chrony-wait.service nftables.service systemd-networkd.service
# The console's login prompt shows the version and the commit.
printf '%s on \\n, address \\4\n\n' "$(inside sbc-node --version)" >"$tree/etc/issue.d/sbc.issue"

# This example listens only on loopback, so its ruleset admits nothing but SSH, ICMP and DHCP.
inside sbc-node firewall /usr/share/doc/sbc/examples/loopback.toml >"$tree/etc/nftables.d/sbc.nft"
rm "$tree/etc/sbc/sbc.toml"
cat >>"$tree/etc/default/sbc" <<'END'
# Further options of `sbc-node firewall`, for the ports of other programs.
#SBC_FIREWALL_OPTIONS="--allow udp/161 --allow tcp/179"
END
touch "$tree/var/lib/sbc-appliance/unconfigured"

# Each machine makes its own identity at the first boot, and inherits nothing from the machine that built it.
rm -f "$tree"/etc/ssh/ssh_host_* "$tree/etc/apt/apt.conf.d/99mmdebstrap" "$tree/var/log/dpkg.log" \
    "$tree/etc/.resolv.conf.systemd-resolved.bak"
: >"$tree/etc/machine-id"
install -m 0644 <(echo sbc) "$tree/etc/hostname"
"$here/audit.sh" "$tree"
