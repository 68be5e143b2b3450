#!/usr/bin/env bash
# Runs a command of cargo with the compiled dependencies of the user's other clones: cached.sh PROFILE COMMAND...
# PROFILE is the folder below `target` that the command builds in, such as debug.
#
# The cache has one snapshot for each compiler and profile. A new build folder begins as a copy of it, and cargo then
# judges what is still fresh. After the command, a build folder with more dependencies replaces the snapshot.
#
# - The crates of the workspace never enter the cache. They have the same hash in every clone, and cargo judges them by
#   the times of their files, so it would take the code of another clone for this one's.
# - Snapshots are never merged, because a library fits only the very build of its dependencies that it was compiled with.
set -euo pipefail
export PATH="$PATH:$HOME/.cargo/bin"
cd "$(dirname "$0")/../.."
source tests/scripts/cache-folder.sh

build=${CARGO_TARGET_DIR:-target}/$1
snapshot=$cache/crates/$1-$(rustc -vV | sha256sum | cut -c-12)
mkdir -p "$cache/crates"

# The folders `build/NAME/HASH` of a build folder's finished units whose package is from a registry.
units() {
    (cd "$1" && find build -mindepth 4 -maxdepth 4 -path '*/fingerprint/*.json' -printf '%h\n') 2>/dev/null | awk -F '"' '
        NR == FNR { if (/^name = /) name = $2; if (/^source = "registry/) registry[name]; next }
        { sub(/\/fingerprint$/, ""); split($0, parts, "/"); if (parts[2] in registry) print }
    ' Cargo.lock - | sort -u
}

# copy FROM TO: TO appears only when it is complete. The files keep their times, which cargo compares.
copy() {
    local draft
    rm -rf "$2.new" && mkdir -p "$2.new" && draft=$(realpath "$2.new") || return
    if units "$1" | (cd "$1" && xargs cp -a --parents --reflink=auto -t "$draft"); then
        rm -rf "$2" && mv "$draft" "$2"
    else
        rm -rf "$draft"
        return 1
    fi
}

restore() {
    [ -d "$snapshot" ] && [ ! -e "$build" ] || return 0
    echo "cache: taking the compiled dependencies from $snapshot" >&2
    copy "$snapshot" "$build"
}

save() {
    [ "$(units "$build" | wc -l)" -gt "$(units "$snapshot" | wc -l)" ] || return 0
    # This is cargo's own lock. If another build holds it, a later run saves.
    (
        flock --nonblock 8 || exit 0
        echo "cache: keeping the compiled dependencies in $snapshot" >&2
        copy "$build" "$snapshot"
    ) 8>>"$build/.cargo-build-lock"
}

# The cache only saves time, so its faults fail no build.
locked() {
    (flock 9 && "$1") 9>"$snapshot.lock" || echo "cache: $1 failed; going on without it" >&2
}

locked restore
"${@:2}"
locked save
