#!/usr/bin/env bash
# Runs the tests and ends with one summary line: "N passed, N failed, N skipped".
# Usage: test.sh [PART [NAME]]
#   PART    a crate, or one of e2e, deploy and tidy; without it, all tests
#   NAME    only the tests with this text in their names
#
# End-to-end tests create network namespaces, as root directly, and as another user in a user
# namespace if the kernel allows it. A test that lacks a tool or a right fails in CI; elsewhere it is
# listed at the end as skipped (tests/skip).
set -uo pipefail
export PATH="$PATH:$HOME/.cargo/bin:/usr/sbin:/sbin"
cd "$(dirname "$0")/../.." || exit 1

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
log=$work/log skips=$work/skips
touch "$skips"
export SBC_TEST_SKIPS="$skips"

inner=()
if [ "$(id -u)" != 0 ] && unshare -Urnm true 2>/dev/null; then
    inner=(unshare -Urnm --keep-caps sh -c 'mount -t tmpfs tmpfs /run && ip link set lo up && exec "$@"' sh)
fi

# run PHASE COMMAND...
run() {
    local began=$SECONDS
    echo "== $1"
    "${@:2}" </dev/null 2>&1 | tee -a "$log"
    [ "${PIPESTATUS[0]}" = 0 ] || touch "$work/failed"
    printf '%5d s  %s\n' $((SECONDS - began)) "$1" >>"$work/times"
}

# `aside FUNCTION | ...` runs a lane of phases beside the rest of the pipeline, and keeps its output for `show`.
# A pipeline instead of `&`, because a command in the background would ignore Ctrl-C.
aside() {
    log=/dev/null "$1" >"$work/$1"
}

show() {
    tee -a "$log" <"$work/$1"
}

# Every selection has the features of the workspace, so none compiles a library again.
# `--tests` leaves out rustdoc, which would find no example to run in any crate.
unit=(cargo test --workspace --exclude sbc-tests --tests --no-fail-fast --)
tidy=(cargo test --workspace --test tidy --no-fail-fast --)
e2e=("${inner[@]}" cargo test --workspace --test e2e --no-fail-fast --)
deploy=("${inner[@]}" cargo test --workspace --test deploy --no-fail-fast -- --test-threads=1)

# Tests with these texts in their names run on virtual time. They keep a core busy, and no delay can fail them.
virtual=(b2bua:: sim:: generated_calls_ calls_survive_faults a_seed_repeats_itself the_checks_find_planted_bugs)

# shellcheck disable=SC2317 # called through `aside`
computing() {
    run "generated calls and simulations" nice -n 19 "${unit[@]}" "${virtual[@]}"
}

end_to_end() {
    run "end to end" "${e2e[@]}" --test-threads=4 --skip browser --skip soak --skip interconnect::
}

# The end-to-end tests end first of the three lanes.
# shellcheck disable=SC2317 # called through `aside`
waiting() {
    end_to_end
    run tidy nice -n 19 "${tidy[@]}"
}

# The container engines share the machine's networks; the chart's tests need none of them.
# shellcheck disable=SC2317 # called through `aside`
chart() {
    run chart "${deploy[@]}" chart
}

others() {
    run "unit and integration" "${unit[@]}" "${virtual[@]/#/--skip=}"
    aside chart | run "image, package and alerts" "${deploy[@]}" --skip chart
    show chart
}

# No other test in real time may run beside these, or both miss their time limits.
browsers_and_soak() {
    run "browsers and soak" "${e2e[@]}" --test-threads=1 browser soak --skip interconnect::
}

in_real_time() {
    aside waiting | others
    show waiting
    browsers_and_soak
}

build() {
    run build cargo build "$@"
    [ ! -e "$work/failed" ] || exit 1
}

part=${1:-} name=${2:-}
# Tests do not depend on the programs that they start, so cargo would leave stale ones.
case $part in
"") build --workspace --lib --bins --tests ;;
e2e | deploy) build --workspace --bins --test "$part" ;;
sbc-node) build --workspace --bins --test integration ;;
esac
case $part in
"")
    aside computing | in_real_time
    show computing
    ;;
e2e)
    if [ -n "$name" ]; then
        run "end to end" "${e2e[@]}" --test-threads=1 "$name"
    else
        end_to_end
        browsers_and_soak
    fi
    ;;
deploy) run deploy "${deploy[@]}" "$name" ;;
tidy) run tidy "${tidy[@]}" "$name" ;;
*) run "$part" cargo test -p "$part" -p sbc-features --tests --no-fail-fast -- "$name" ;;
esac
cat "$work/times"

status=0
[ ! -e "$work/failed" ] || status=1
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
