#!/usr/bin/env bash
# Fails if a root file system contains anything that no two machines may share: audit.sh ROOT
set -euo pipefail
shopt -s inherit_errexit
cd "$1"

findings=$(
    # `*` and `!` lock an account. An empty field would admit everybody.
    awk -F: '$2 !~ /^[*!]+$/ { print "the account " $1 " has a password, or needs none" }' etc/shadow
    for file in etc/machine-id var/lib/dbus/machine-id; do
        [ -L $file ] || [ ! -s $file ] || echo "$file contains a machine id"
    done
    find etc root home var \( -name 'ssh_host_*' -o -name 'authorized_keys*' -o -name random-seed \
        -o -name credential.secret -o -name '.resolv.conf*' -o -name '*.journal' -o -path 'etc/apt/auth.conf*' ! -type d \
        -o -path 'etc/sbc/*' -o -path 'var/lib/sbc/*' -o -path 'var/lib/cloud/*' ! -type d \) \
        -printf '%p belongs to one machine\n'
    { grep -rlE -e '-----BEGIN [A-Z ]*PRIVATE KEY' etc root home var || [ $? = 1 ]; } | sed 's/$/ contains a private key/'
)
[ -z "$findings" ] || { echo "$findings" >&2; exit 1; }
