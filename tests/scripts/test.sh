#!/usr/bin/env bash
# Runs the tests and ends with one summary line: "N passed, N failed, N skipped".
# Usage: test.sh [e2e]     e2e: only the end-to-end tests.
#
# End-to-end tests create network namespaces, as root directly, and as another user in a user
# namespace if the kernel allows it. A test that lacks a tool or a right fails in CI; elsewhere it is
# listed at the end as skipped (tests/skip).
set -uo pipefail
export PATH="$PATH:$HOME/.cargo/bin:/usr/sbin:/sbin"
cd "$(dirname "$0")/../.." || exit 1

log=$(mktemp); skips=$(mktemp)
trap 'rm -f "$log" "$skips"' EXIT
export SBC_TEST_SKIPS="$skips"

inner=()
if [ "$(id -u)" != 0 ] && unshare -Urnm true 2>/dev/null; then
    inner=(unshare -Urnm --keep-caps sh -c 'mount -t tmpfs tmpfs /run && ip link set lo up && exec "$@"' sh)
fi

status=0
run() {
    echo "== $*"
    "$@" 2>&1 | tee -a "$log"
    [ "${PIPESTATUS[0]}" = 0 ] || status=1
}

# Always build the whole workspace: a part of it would select other features and
# rebuild the dependencies.
cargo build --workspace --lib --bins --tests || exit 1
if [ "${1:-}" != e2e ]; then
    run cargo test --workspace --exclude sbc-tests --no-fail-fast
    run cargo test --workspace --test tidy --no-fail-fast
    # The container engines share the machine's networks; the chart's tests need none of them.
    deploy=("${inner[@]}" cargo test --workspace --test deploy --no-fail-fast -- --test-threads=1)
    apart=$(mktemp)
    "${deploy[@]}" chart >"$apart" 2>&1 &
    run "${deploy[@]}" --skip chart
    wait $! || status=1
    run cat "$apart"
    rm -f "$apart"
fi
# Browsers and the soak need the whole machine, or they and the tests beside them miss their time limits.
e2e=("${inner[@]}" cargo test --workspace --test e2e --no-fail-fast --)
run "${e2e[@]}" --test-threads=2 --skip browser --skip soak
run "${e2e[@]}" --test-threads=1 browser soak

passed=$(awk '/^test result:/ {n += $4} END {print n + 0}' "$log")
failed=$(awk '/^test result:/ {n += $6} END {print n + 0}' "$log")
sort -u -o "$skips" "$skips"
skipped=$(wc -l <"$skips")
# The logs of nodes follow a failed assertion, and push it out of sight.
awk '/^---- .* stdout ----$/ {failed = 1} /^test result:/ {failed = 0}
    failed && /panicked at/ {lines = 5} lines-- > 0 {print substr($0, 1, 600)}' "$log" | head -60
grep -E '^test .* FAILED$' "$log" | sort -u
sed 's/^/skipped: /' "$skips"
[ "$failed" = 0 ] || status=1
[ "$passed" -gt 0 ] || status=1
if [ "$status" != 0 ] && [ "$failed" = 0 ]; then failed=1; fi
echo "$passed passed, $failed failed, $skipped skipped"
exit "$status"
