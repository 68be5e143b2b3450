#!/usr/bin/env bash
# Installs the Debian system of the appliance, with today's security updates, into an archive: debian.sh ARCHIVE
# This is the only step of the appliance's build that needs the network.
set -euo pipefail
archive=$1

boot=(linux-image-amd64 grub-cloud-amd64 zstd systemd-sysv systemd-repart udev dbus login e2fsprogs dosfstools)
# cloud-init needs netplan for bonds and VLANs. netplan only writes the files of systemd-networkd.
services=(cloud-init netplan.io systemd-resolved chrony nftables openssh-server)
# All that our package depends on or recommends, so that it installs without the network.
libraries=(libnftnl11 libmnl0 libopus0 tzdata ca-certificates libopencore-amrnb0 libopencore-amrwb0 libspandsp2
    libvo-amrwbenc0)
tools=(iproute2 iputils-ping ethtool tcpdump curl less nano sudo bash-completion)

# mmdebstrap reads none of the machine's apt configuration.
settings=()
for name in Acquire::http::Proxy Acquire::https::Proxy Acquire::Check-Date Acquire::Check-Valid-Until; do
    value=$(apt-config dump --format '%v' "$name")
    [ -z "$value" ] || settings+=("--aptopt=$name \"$value\"")
done

mmdebstrap --variant=apt --format=tar --architectures=amd64 "${settings[@]}" \
    --include="${boot[*]} ${services[*]} ${libraries[*]} ${tools[*]}" trixie "$archive.new"
mv "$archive.new" "$archive"
