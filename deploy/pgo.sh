#!/usr/bin/env bash
# Builds the sbc-node and sbcctl that are shipped, into target/pgo: with `--profile dist` and profile-guided
# optimisation. For the profile, a build with counters handles load on loopback: calls by SIPp with and without
# media and through a cluster, registrations with digest, and RTP in userspace. This needs two cores, and takes as long
# as three builds.
#
#   PROFDATA=FILE deploy/pgo.sh    uses an existing profile: target/pgo/sbc.profdata from a machine with the same
#                                  sources
#
# Without the llvm-profdata of this compiler's LLVM, it prints a message and builds without a profile.
set -euo pipefail
profile=${PROFDATA:+$(realpath -e "$PROFDATA")}
cd "$(dirname "$0")/.."
out=$PWD/target/pgo
host=$(rustc -vV | sed -n 's/^host: //p')
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
mkdir -p "$out"

install() {
    for name in sbc-node sbcctl; do
        cp --reflink=auto "$1/$name" "$out/.$name" && mv "$out/.$name" "$out/$name"
    done
}

merger() {
    local own
    own=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
    if [ -x "$own" ]; then echo "$own"; else command -v "llvm-profdata-$llvm"; fi
}

# Use the last profile again if no source has changed since.
sources=(Cargo.toml Cargo.lock cluster media-anchor proto sbc-node)
if [ -z "$profile" ] && [ -e "$out/sbc.profdata" ] \
    && [ -z "$(find "${sources[@]}" -type f -newer "$out/sbc.profdata" -print -quit)" ]; then
    profile=$out/sbc.profdata
fi
if [ -z "$profile" ] && ! merger >/dev/null; then
    tests/scripts/deps.sh pgo || true
fi
if [ -z "$profile" ] && ! merger >/dev/null; then
    echo "pgo: no llvm-profdata of LLVM $llvm (rustup component add llvm-tools, or the package llvm-$llvm):" \
        "built without a profile, and slower" >&2
    cargo build --profile dist -p sbc-node -p sbcctl --bins
    install target/dist
    exit
fi

if [ -z "$profile" ]; then
    profile=$out/sbc.profdata
    raw=$out/raw
    rm -rf "$raw"
    mkdir -p "$raw"
    tests/scripts/deps.sh run
    # Use the settings of the shipped build: they are part of the functions' names, by which a profile finds them.
    counting=(--profile dist --target "$host" --target-dir "$out/counting")
    RUSTFLAGS="-Cprofile-generate=$raw" cargo build "${counting[@]}" -p sbc-node -p sbcctl --bins
    export SBC_BIN=$out/counting/$host/dist
    ROUNDS=1 RATES=300 BENCH_SECONDS=8 SYSTEMS=sbc,sbc-media,sbc-proxy,sbc-stateless cargo bench -q -p sbc-tests --bench signalling
    # At this rate proposals are batched.
    ROUNDS=1 RATES=400 BENCH_SECONDS=8 SYSTEMS=sbc-cluster cargo bench -q -p sbc-tests --bench signalling
    PHASES=digest ROUNDS=1 USERS=20000 SYSTEMS=sbc cargo bench -q -p sbc-tests --bench registrar
    ROUNDS=1 RATES=50 BENCH_SECONDS=8 SYSTEMS=sbc-rtp cargo bench -q -p sbc-tests --bench signalling
    unset SBC_BIN
    # With counts of zero, code that this load does not run, such as a codec, would be optimised for size.
    "$(merger)" merge --sparse -o "$profile" "$raw"/*.profraw
    rm -rf "$raw"
fi
# Cargo builds again when the content of the profile has changed.
RUSTFLAGS="-Cprofile-use=$profile" cargo build --profile dist --target "$host" --target-dir "$out/shipped" \
    -p sbc-node -p sbcctl --bins
# The compiler does not report a profile whose functions have other names than this build's.
if tool=$(merger); then
    known=$(LC_ALL=C comm -12 \
        <("$tool" show --all-functions "$profile" | sed -n 's/^  \(_[^:]*sbc_b2bua[^:]*\):$/\1/p' | LC_ALL=C sort -u) \
        <(nm "$out/shipped/$host/dist/sbc-node" | awk '{ print $NF }' | LC_ALL=C sort -u) | wc -l)
    if [ "$known" = 0 ]; then
        echo "pgo: the profile belongs to another build: it has no function of this sbc-b2bua" >&2
        exit 1
    fi
    echo "pgo: the profile has $known functions of sbc-b2bua"
fi
install "$out/shipped/$host/dist"
