#!/usr/bin/env bash
# Gathers the image's files: rootfs.sh BINARIES OUT
# BINARIES holds sbc-node and sbcctl. Run twice over the same binaries and libraries it gives the same
# bytes: times are those of SOURCE_DATE_EPOCH, by default those of the last commit.
set -euo pipefail
bin=$1 out=$2
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
epoch=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2>/dev/null || echo 0)}

rm -rf "$out"
mkdir -p "$out"/usr/bin "$out"/etc/sbc "$out"/etc/ssl/certs "$out"/var/lib "$out"/run "$out"/tmp \
    "$out"/usr/share/sbc "$out"/usr/share/doc/sbc
for name in sbc-node sbcctl; do
    install -m 0755 "$bin/$name" "$out/usr/bin/$name"
    [ -n "${SBC_IMAGE_UNSTRIPPED:-}" ] || strip --strip-debug "$out/usr/bin/$name"
done
# The fax gateway and AMR load these libraries at run time.
loaded=()
for name in libspandsp.so.2 libopencore-amrnb.so.0 libopencore-amrwb.so.0 libvo-amrwbenc.so.0; do
    library=$(/sbin/ldconfig -p | awk -v name="$name" '$1 == name && !found++ {print $NF}')
    if [ -z "$library" ]; then
        echo "rootfs: $name is not installed, so the image lacks it" >&2
        continue
    fi
    install -D -m 0755 "$(readlink -f "$library")" "$out$library"
    loaded+=("$library")
done
# Every library that these ask for, and the loader, where the loader looks for them.
ldd "$out"/usr/bin/* "${loaded[@]}" | awk '/=> \//{print $3} /^\t\/.*ld-/{print $1}' | sort -u | while read -r library; do
    install -D -m 0755 "$(readlink -f "$library")" "$out$library"
done
install -m 0644 "$root/LICENSE" "$out/usr/share/doc/sbc/LICENSE"
install -D -m 0644 "$root/sbc-node/services/snmp/SBC-MIB.txt" "$out/usr/share/snmp/mibs/SBC-MIB.txt"
[ ! -f /etc/ssl/certs/ca-certificates.crt ] || install -m 0644 /etc/ssl/certs/ca-certificates.crt "$out/etc/ssl/certs/"
# The zones of guard.time-zone. "posix" and "right" are copies, and "localtime" is the zone of this machine.
[ -d /usr/share/zoneinfo ] || { echo "rootfs: tzdata is not installed" >&2; exit 1; }
tar -C /usr/share --exclude=zoneinfo/posix --exclude=zoneinfo/right --exclude=zoneinfo/localtime -c zoneinfo |
    tar -C "$out/usr/share" --no-same-owner -xp
printf 'root:x:0:0::/:/nonexistent\nsbc:x:10001:10001::/var/lib/sbc:/nonexistent\n' >"$out/etc/passwd"
printf 'root:x:0:\nsbc:x:10001:\n' >"$out/etc/group"
printf 'hosts: files dns\n' >"$out/etc/nsswitch.conf"
chmod 0644 "$out"/etc/passwd "$out"/etc/group "$out"/etc/nsswitch.conf
chmod 1777 "$out/tmp"
"$here/sbom.py" "$root" "$out" "$epoch" >"$out/usr/share/sbc/sbom.cdx.json"
chmod 0644 "$out/usr/share/sbc/sbom.cdx.json"
if [ "$(id -u)" = 0 ]; then
    chown -R 0:0 "$out"
    # Permitted, not effective: the node also starts without these capabilities, and raises those that it is given.
    setcap cap_net_admin,cap_net_bind_service,cap_net_raw,cap_bpf,cap_perfmon=p "$out/usr/bin/sbc-node" ||
        echo "rootfs: no file capabilities here: media in the kernel and floating addresses need root" >&2
fi
find "$out" -exec touch -h -d "@$epoch" {} +
