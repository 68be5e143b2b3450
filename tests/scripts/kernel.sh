#!/usr/bin/env bash
# Prepares the kernel of a Debian release for the tests that boot it in QEMU: kernel.sh DIRECTORY SUITE
# DIRECTORY then contains `vmlinuz`, `initrd`, and the modules for networking below `lib/modules`.
#
# The initrd mounts the host's root file system read-only, and runs the script that the kernel parameter `script`
# names. tests/kit/src/guest.rs boots it.
set -euo pipefail
export PATH="$PATH:/usr/sbin:/sbin"

place=$1 suite=$2
packages=$place/packages
"$(dirname "$0")/chroot.sh" "$packages" "$suite" extract linux-image-amd64,busybox-static

image=$(echo "$packages"/boot/vmlinuz-*)
version=${image##*/vmlinuz-}
cp "$image" "$place/vmlinuz"

# Debian 13 has moved modules and programs below /usr.
prefix=$packages/usr
[ -d "$prefix/lib/modules" ] || prefix=$packages
modules=$place/lib/modules/$version
mkdir -p "$modules"
(
    cd "$prefix/lib/modules/$version"
    shopt -s nullglob
    cp -a --parents -t "$modules" modules.* kernel/{arch,crypto,lib,net,drivers/virtio} \
        kernel/drivers/net/{*.ko*,bonding,vxlan*/} kernel/fs/{9p,netfs*,fscache*}
)
depmod --basedir "$place" "$version"

initrd=$place/initrd.d
mkdir -p "$initrd/host"
cp "$prefix/bin/busybox" "$initrd"
{
    echo '#!/busybox sh'
    modprobe --dirname "$place" --set-version "$version" --show-depends --all virtio_pci 9pnet_virtio 9p |
        awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
        while read -r module; do
            name=$(basename "$module" .xz)
            xz --decompress --force --stdout "$module" >"$initrd/$name"
            echo "/busybox insmod /$name"
        done
    cat <<'END'
/busybox mount -t 9p -o trans=virtio,ro,cache=loose,msize=512000 host /host
/busybox mount -t proc proc /host/proc
/busybox mount -t sysfs sysfs /host/sys
/busybox mount -t devtmpfs devtmpfs /host/dev
/busybox mount -t tmpfs tmpfs /host/run
exec /busybox switch_root /host /bin/sh "$script"
END
} >"$initrd/init"
chmod +x "$initrd/init"
(cd "$initrd" && find . | ./busybox cpio -o -H newc 2>/dev/null) >"$place/initrd"
rm -rf "$initrd" "$packages" "$packages.making"
