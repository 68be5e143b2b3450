#!/usr/bin/env bash
# Writes the folder of a release, as root: build.sh KEY BINARIES OUT
# KEY names a secret key of GnuPG. OUT/sbc-VERSION appears once it is complete, and replaces an earlier one.
# The variables of deploy/debian/build.sh and deploy/appliance/build.sh apply.
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
export PATH="$root/target/helm3/bin:$PATH"
key=$1 bin=$2 out=$3
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$root/Cargo.toml" | head -1)
SBC_COMMIT=${SBC_COMMIT:-$(git -C "$root" rev-parse --short=9 HEAD)}
export SBC_COMMIT
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2>/dev/null || echo 0)}

fail() {
    echo "release: $1" >&2
    exit 1
}

# bill FOLDER KIND NAME: the bill of materials of the files in FOLDER.
bill() {
    "$root/deploy/image/sbom.py" "$root" "$1" "$SOURCE_DATE_EPOCH" "$2" >"$folder/$3.cdx.json"
}

package() {
    deb=$("$root/deploy/debian/build.sh" "$bin" "$work")
    "$here/repository.sh" "$fingerprint" "$deb" "$folder/apt"
    dpkg-deb --extract "$deb" "$work/package"
    bill "$work/package" package "sbc-$version-package"
}

# A storage of its own leaves the user's images alone.
image() (
    export CONTAINERS_STORAGE_CONF=$work/storage.conf
    printf '[storage]\ndriver = "vfs"\ngraphroot = "%s"\nrunroot = "%s"\n' "$work/graph" "$run" >"$CONTAINERS_STORAGE_CONF"
    ENGINE=buildah "$root/deploy/image/build.sh" "$bin" "sbc:$version" >&2
    # Debian 12's podman fails to load this archive if it is compressed.
    buildah push -q "sbc:$version" "docker-archive:$folder/sbc-$version-image.tar:sbc:$version"
    container=$(buildah from --pull-never "sbc:$version")
    cp "$(buildah mount "$container")/usr/share/sbc/sbom.cdx.json" "$folder/sbc-$version-image.cdx.json"
    rm -rf "$work/graph"
)

chart() {
    cp -r "$root/helm/sbc" "$work/source"
    printf 'annotations:\n  commit: "%s"\n' "$SBC_COMMIT" >>"$work/source/Chart.yaml"
    helm package --destination "$work" "$work/source" >&2
    mv "$work/sbc-$version.tgz" "$folder/sbc-$version-chart.tgz"
    mkdir "$work/chart"
    tar --extract --touch --file "$folder/sbc-$version-chart.tgz" --directory "$work/chart"
    bill "$work/chart" chart "sbc-$version-chart"
}

[ "$(id -u)" = 0 ] || fail "the image and the disks need root"
fingerprint=$(gpg --list-secret-keys --with-colons -- "$key" | awk -F: '$1 == "sec" { getline; print $10 }') ||
    fail "GnuPG has no secret key $key"
[[ $fingerprint =~ ^[0-9A-F]+$ ]] || fail "$key names several keys: give a fingerprint"
# The bills of materials, the manual and the chart come from this tree, so the binaries must too.
for program in sbc-node sbcctl; do
    built=$("$bin/$program" --version)
    [[ $built == *" $version (commit $SBC_COMMIT)" ]] || fail "this tree is $version (commit $SBC_COMMIT), but $bin has $built"
done

mkdir -p "$out"
work=$(mktemp -d "$(realpath "$out")/work.XXXXXX")
# buildah limits the length of this path.
run=$(mktemp -d)
trap 'rm -rf "$work" "$run"' EXIT
folder=$work/release
mkdir "$folder"
package
image
chart
"$root/deploy/appliance/build.sh" "$deb" "$folder" >&2
"$here/sign.sh" "$fingerprint" "$folder"
rm -rf "$out/sbc-$version"
mv "$folder" "$out/sbc-$version"
echo "$out/sbc-$version"
