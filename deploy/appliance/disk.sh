#!/usr/bin/env bash
# Writes a root file system to a raw disk that boots by BIOS and by UEFI: disk.sh ROOT DISK
# It mounts nothing, so it also works in a container, and the disk has no remains of deleted files.
set -euo pipefail
umask 022
tree=$1 disk=$2

# The start and the size of each partition in MiB. The data partition is the last, so that it can grow.
bios=(1 1) esp=(2 126) system=(128 3968) data=(4096 511)
sectors_per_mib=2048
system_uuid=$(</proc/sys/kernel/random/uuid) data_uuid=$(</proc/sys/kernel/random/uuid)
esp_serial=${system_uuid::8}
esp_serial=${esp_serial^^}

partition() {
    rm -f "$disk"
    # The last MiB is for the backup of the partition table.
    truncate --size $((data[0] + data[1] + 1))M "$disk"
    sfdisk --quiet "$disk" <<END
label: gpt
start=${bios[0]}MiB, size=${bios[1]}MiB, name=bios, type=21686148-6449-6E6F-744E-656564454649
start=${esp[0]}MiB, size=${esp[1]}MiB, name=esp, type=uefi
start=${system[0]}MiB, size=${system[1]}MiB, name=system, type=4F68BCE3-E8CD-4DB1-96E7-FBCAF984B709
start=${data[0]}MiB, size=${data[1]}MiB, name=data, type=linux
END
    cat >"$tree/etc/fstab" <<END
UUID=$system_uuid / ext4 errors=remount-ro 0 1
UUID=$data_uuid /var/lib/sbc ext4 nodev,nosuid,nofail,x-systemd.growfs 0 2
UUID=${esp_serial::4}-${esp_serial:4} /boot/efi vfat umask=0077,nofail 0 2
END
}

# update-grub needs a mounted disk. It replaces this file at the first update of the kernel.
grub_menu() {
    mkdir -p "$tree/boot/grub" "$tree/boot/efi"
    cp -r "$tree"/usr/lib/grub/{i386-pc,x86_64-efi} "$tree/boot/grub"
    # shellcheck source=files/etc/default/grub.d/sbc.cfg
    source "$tree/etc/default/grub.d/sbc.cfg"
    cat >"$tree/boot/grub/grub.cfg" <<END
insmod all_video
set timeout=$GRUB_TIMEOUT
menuentry SBC {
    linux /vmlinuz root=UUID=$system_uuid ro $GRUB_CMDLINE_LINUX $GRUB_CMDLINE_LINUX_DEFAULT
    initrd /initrd.img
}
END
    # With this file, an update of GRUB's packages also updates both boot loaders.
    touch "$tree/etc/grub.d/enable_cloud"
}

# write_sector NUMBER OFFSET: writes a sector number below 65,536 into the disk, in little-endian order.
write_sector() {
    printf '%b' "$(printf '\\x%02x\\x%02x' $(($1 % 256)) $(($1 / 256)))" |
        dd of="$disk" bs=1 seek="$2" conv=notrunc status=none
}

# Does the work of grub-install, which needs a block device.
bios_loader() {
    local first=$((bios[0] * sectors_per_mib))
    chroot "$tree" grub-mkimage --format i386-pc --prefix '(,gpt3)/boot/grub' --output /tmp/core.img biosdisk part_gpt ext2
    dd if="$tree/tmp/core.img" of="$disk" bs=512 seek=$first conv=notrunc status=none
    rm "$tree/tmp/core.img"
    dd if="$tree/usr/lib/grub/i386-pc/boot.img" of="$disk" bs=440 count=1 conv=notrunc status=none
    # The boot sector names the first sector of GRUB, and that sector names the following ones.
    write_sector $first $((0x5c))
    write_sector $((first + 1)) $((first * 512 + 0x1f4))
}

# Debian's signed loaders, at the path that firmware tries without a boot entry.
uefi_loader() {
    local image=$disk@@${esp[0]}M
    mkfs.vfat -F 16 -i "$esp_serial" --offset $((esp[0] * sectors_per_mib)) "$disk" $((esp[1] * 1024)) >/dev/null
    mmd -i "$image" ::EFI ::EFI/BOOT
    mcopy -i "$image" "$tree/usr/lib/shim/shimx64.efi.signed" ::EFI/BOOT/BOOTX64.EFI
    mcopy -i "$image" "$tree/usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed" ::EFI/BOOT/grubx64.efi
    mcopy -i "$image" - ::EFI/BOOT/grub.cfg <<END
search.fs_uuid $system_uuid root
set prefix=(\$root)/boot/grub
configfile \$prefix/grub.cfg
END
}

file_systems() {
    local owner
    owner=$(stat --format %u:%g "$tree/var/lib/sbc")
    mke2fs -q -F -t ext4 -L system -U "$system_uuid" -E "offset=$((system[0] << 20)),nodiscard" -d "$tree" "$disk" "${system[1]}M"
    # The settings are those for the size to which it will grow.
    mke2fs -q -F -t ext4 -L data -U "$data_uuid" -b 4096 -i 65536 -J size=64 \
        -E "offset=$((data[0] << 20)),nodiscard,root_owner=$owner" "$disk" "${data[1]}M"
}

partition
grub_menu
bios_loader
uefi_loader
file_systems
