#!/usr/bin/env bash
# Runs the benchmarks of docs/reference/benchmarks.md; each prints its own table. The signalling and media
# benchmarks run as the manual quotes them. Several others run with less load or fewer rounds, for slow machines.
# Usage: [BENCHES="signalling services"] bench.sh DIRECTORY-OF-THE-BINARIES
# Kamailio, rtpengine and siphon-sip are measured in the same run if they are installed. A benchmark that fails does
# not stop the others.
set -euo pipefail
cd "$(dirname "$0")/../.."

# The name of a benchmark, its variables in upper case, and its arguments in lower case. A name that two packages
# have runs the benchmarks of both.
runs=(
    "signalling SYSTEMS=sbc,kamailio,siphon RATES=500,1000 BENCH_SECONDS=4"
    "signalling SYSTEMS=sbc,sbc-history,sbc-shards-2,sbc-shards-4,sbc-shards-8 RATES=100,500 BENCH_SECONDS=4"
    "signalling SYSTEMS=sbc-media,kamailio-rtpengine RATES=500 BENCH_SECONDS=4"
    "signalling SYSTEMS=sbc-proxy,kamailio-tm,sbc-stateless,kamailio-forward RATES=500,2000 BENCH_SECONDS=3"
    "signalling SYSTEMS=sbc,sbc-script RATES=1000 BENCH_SECONDS=5"
    "cdr RATES=200,500,2000 BENCH_SECONDS=3"
    policy routing message transaction instructions calls
    "kernel cpu rate memory latency flows=1,1000"
    "relay calls=500,1000 seconds=2"
    "srtp seconds=2"
    "services seconds=2"
    sizing codecs quality handshake
    "bots BOT_CALLS=200,600 BENCH_SECONDS=6"
    "queues QUEUE_CALLERS=4000 QUEUE_DIRECTIONS=sendrecv BENCH_SECONDS=8"
    "registrar PHASES=digest,memory,refresh,restart ROUNDS=5 USERS=60000 MEMORY=300000 REFRESH=100000 REFRESH_SECONDS=30"
    "registrar PHASES=subscriptions LOG=yes PHONES=100000 REFRESHES=20000"
    "memory RATE=600"
    "capacity ROUNDS=1"
    "copies RATE=300 BENCH_SECONDS=6"
    answers
    "replication PARTS=writes,catchup CALLS=20000"
    "witness WITNESS_CALLS=2000"
    "overload BENCH_SECONDS=10"
    "cells ROUNDS=1 BENCH_SECONDS=10"
    "configuration RATE=100"
    "import RULES=200000"
    "guard ROUNDS=1 BENCH_SECONDS=5"
    "siege BENCH_SECONDS=5"
    search
)

# Each command selects the whole workspace. With single packages, their features would differ, and cargo would compile
# many crates again for each.
run() {
    local name=$1 word variables=() arguments=()
    shift
    for word; do
        if [[ $word = [[:upper:]]* ]]; then variables+=("$word"); else arguments+=("$word"); fi
    done
    if [ "$name" = quality ]; then
        PYTHONPATH=target/pypi tests/scripts/quality.py target/release/examples/transcode
    else
        env "${variables[@]}" cargo bench -q --no-fail-fast --workspace --bench "$name" -- "${arguments[@]}"
    fi
}

chosen=()
targets=(--bins --example transcode)
for line in "${runs[@]}"; do
    name=${line%% *}
    [[ " ${BENCHES:-$name} " = *" $name "* ]] || continue
    chosen+=("$line")
    [ "$name" = quality ] || targets+=(--bench "$name")
done
known=$(printf '%s\n' "${runs[@]%% *}" | sort -u | xargs)
for name in ${BENCHES:-}; do
    [[ " $known " = *" $name "* ]] || { echo "bench: $name is none of: $known" >&2; exit 2; }
done

tests/scripts/deps.sh bench
cargo build --release --workspace "${targets[@]}"
SBC_BIN=$(realpath -e "$1")
export SBC_BIN

failed=()
for line in "${chosen[@]}"; do
    printf '\n== minute %d: %s\n' $((SECONDS / 60)) "$line"
    read -ra words <<<"$line"
    run "${words[@]}" || failed+=("$line")
done
if [ ${#failed[@]} != 0 ]; then
    printf 'bench: failed: %s\n' "${failed[@]}" >&2
    exit 1
fi
