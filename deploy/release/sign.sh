#!/usr/bin/env bash
# Adds the public key, the checksums of all files and their signature to a folder: sign.sh KEY FOLDER
set -euo pipefail
umask 022
key=$1 folder=$2

gpg --armor --export --export-options export-minimal "$key" >"$folder/sbc.asc"
sums=$(cd "$folder" && find . -type f ! -name 'SHA256SUMS*' -printf '%P\0' | LC_ALL=C sort -z | xargs -0 sha256sum)
echo "$sums" >"$folder/SHA256SUMS"
gpg --yes --armor --local-user "$key" --detach-sign "$folder/SHA256SUMS"
