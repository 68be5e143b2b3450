#!/usr/bin/env bash
# Runs every benchmark; each prints its own table and method.
# Usage: bench.sh DIRECTORY-OF-THE-BINARIES
# Kamailio, rtpengine and siphon-sip are measured in the same run if they are installed.
set -euo pipefail
cd "$(dirname "$0")/../.."
tests/scripts/deps.sh bench
export SBC_BIN
SBC_BIN=$(realpath "$1")
for bench in ${BENCHES:-sbc-core:message sbc-core:instructions sbc-core:transaction sbc-core:routing sbc-core:guard \
    sbc-core:registrar sbc-node:cdr sbc-node:policy media-crypto:handshake media-anchor:relay media-anchor:kernel \
    media-anchor:srtp media-anchor:services media-dsp:codecs media-dsp:quality sbc-history:search \
    sbc-cluster:replication sbc-tests:signalling sbc-tests:guard sbc-tests:siege sbc-tests:registrar sbc-tests:answers \
    sbc-tests:copies sbc-tests:configuration sbc-tests:import sbc-tests:capacity sbc-tests:overload sbc-tests:bots \
    sbc-tests:queues sbc-tests:witness sbc-tests:cells sbc-prepaid:calls}; do
    echo
    echo "== $bench"
    if [ "$bench" = media-dsp:quality ]; then
        cargo build -q -p media-dsp --example transcode
        PYTHONPATH=target/pypi tests/scripts/quality.py target/debug/examples/transcode
    else
        cargo bench -q -p "${bench%%:*}" --bench "${bench##*:}"
    fi
done
