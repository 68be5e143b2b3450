#!/usr/bin/env bash
# Writes a signed apt repository with one package: repository.sh KEY PACKAGE FOLDER
# KEY names a secret key of GnuPG.
set -euo pipefail
umask 022
key=$1 package=$2 folder=$3

# reprepro's configuration and database are not published.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/conf"
cat >"$work/conf/distributions" <<END
Origin: sbc
Label: sbc
Codename: stable
Architectures: $(dpkg-deb --field "$package" Architecture)
Components: main
SignWith: $key
END
reprepro --silent --basedir "$work" --outdir "$(realpath -m "$folder")" includedeb stable "$package"
