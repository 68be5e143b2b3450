#!/usr/bin/env bash
# Builds the appliance, as root: build.sh PACKAGE OUT
# OUT receives a qcow2 disk, a compressed raw disk, and their bill of materials.
#   SBC_DEBIAN_ARCHIVE  a file that keeps the Debian system for later builds, which then miss its updates
#   SBC_COMPRESSION     `fast` makes larger files sooner
set -euo pipefail
umask 022
export PATH="$PATH:/usr/sbin:/sbin"
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
package=$1 out=$2
[ "$(id -u)" = 0 ] || { echo "appliance: the build needs root" >&2; exit 1; }
name=$out/sbc-$(dpkg-deb --field "$package" Version)-amd64
epoch=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2>/dev/null || echo 0)}

# /tmp may be too small, or may forbid devices and programs.
mkdir -p "$out"
work=$(mktemp -d "$out/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
debian=${SBC_DEBIAN_ARCHIVE:-$work/debian.tar}
[ -e "$debian" ] || "$here/debian.sh" "$debian"
"$here/rootfs.sh" "$debian" "$package" "$work/root"
"$root/deploy/image/sbom.py" "$root" "$(realpath "$work/root")" "$epoch" disk >"$name.cdx.json"
install -m 0644 "$name.cdx.json" "$work/root/usr/share/sbc/sbom.cdx.json"
"$here/disk.sh" "$work/root" "$work/disk"

qcow2=(-c) level=15
[ "${SBC_COMPRESSION:-}" != fast ] || qcow2=() level=1
# The raw disk fits any drive. The virtual disk is large enough for use, and takes space only as it fills.
zstd -q -f -T0 "-$level" -o "$name.raw.zst" "$work/disk"
qemu-img convert "${qcow2[@]}" -f raw -O qcow2 "$work/disk" "$name.qcow2"
qemu-img resize -q "$name.qcow2" 20G
echo "$name.qcow2"
