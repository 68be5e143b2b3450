#!/usr/bin/env bash
# Runs tests, lists the 20 slowest, and ends with one summary line: "N passed, N failed, N skipped".
# Usage: test.sh --check
#        test.sh [--all] [PART [NAME]]
#   --check  the tests of `make check`
#   --all    also the tests that .config/nextest.toml leaves to `make test-all`
#   PART     a crate, or one of e2e, deploy and tidy; without it, all of them
#   NAME     only the tests with this text in their names
#
# A test that lacks a tool or a right fails in CI; elsewhere it is listed at the end as skipped (tests/skip).
set -uo pipefail
cd "$(dirname "$0")/../.." || exit 1
export PATH="$PWD/target/nextest/bin:$PWD/target/node/bin:$PATH:$HOME/.cargo/bin:/usr/sbin:/sbin"

profile=default
case ${1:-} in
--all | --check)
    profile=${1#--}
    shift
    ;;
esac
part=${1:-} name=${2:-}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export SBC_TEST_SKIPS=$work/skips SBC_TEST_TIMES=$PWD/target/test-times
mkdir -p target
: >"$SBC_TEST_SKIPS"
: >"$SBC_TEST_TIMES"

# These tests run on virtual time or read files. They keep a core busy, and no delay can fail them.
computing='package(/^sbc-(sip|routing|transaction|presence|contract|proxy|b2bua|core|simulation)$/)
    | package(sbc-prepaid) | (package(sbc-cluster) & test(sim::)) | binary_id(sbc-tests::tidy)'
# No other test in real time may run beside one of these, or both miss their time limits.
# Nodes in containers share the processor time of one control group, however many other processes compete with them.
alone='package(sbc-tests) & ((binary(deploy) & test(/^compose::|three_containers/))
    | (binary(e2e) & (test(browser) | test(soak) | (test(/^interconnect::/) - test(::one_node::)))))'

# Every selection has the features of the workspace, so none compiles a library again.
# Tests do not depend on the programs that they start, so cargo would leave stale ones.
build() {
    local tests programs=(--workspace --bins)
    case $profile:$part in
    check:*) tests=(--tests --package=sbc-{core,b2bua,contract,presence,transaction,routing,sip,config,lines,prepaid,queues,sms,xmpp,table,cluster,simulation,tests,features}) ;;
    *:) tests=(--workspace --tests) programs+=(--lib --tests) ;;
    *:e2e | *:deploy) tests=(--workspace --test "$part") programs+=(--test "$part") ;;
    *:tidy) tests=(--workspace --test tidy) programs=() ;;
    *:sbc-node) tests=(--tests -p sbc-node -p sbc-features) ;;
    *) tests=(--tests -p "$part" -p sbc-features) programs=() ;;
    esac
    [ ${#programs[@]} = 0 ] || tests/scripts/cached.sh debug cargo build "${programs[@]}" || return
    tests/scripts/cached.sh debug cargo-nextest nextest list "${tests[@]}" --list-type binaries-only --message-format json \
        >"$work/binaries" || return
    cargo metadata --format-version 1 --filter-platform "$(rustc --print host-tuple)" >"$work/metadata"
}

# phase TITLE FILTER [OPTION...]: runs the selected tests that fit the filter.
phase() {
    local began=$SECONDS
    echo "== $1"
    nice -n "${niceness:-0}" cargo-nextest nextest run --profile "$profile" --no-tests pass \
        --binaries-metadata "$work/binaries" --cargo-metadata "$work/metadata" \
        --config "target.'cfg(all())'.runner = ['$PWD/tests/scripts/one-test.sh']" \
        --filterset "$2" "${@:3}" ${name:+"$name"} </dev/null 2>&1 | tee "$work/$1.log"
    [ "${PIPESTATUS[0]}" = 0 ] || touch "$work/failed"
    printf '%5d s  %s\n' $((SECONDS - began)) "$1" >>"$work/phases"
}

on_virtual_time() {
    niceness=19 phase "virtual time" "$computing" >/dev/null
}

in_real_time() {
    phase "real time" "not ($computing) & not ($alone)"
    phase "one at a time" "$alone" --test-threads 1
}

print_times() {
    echo "== the 20 slowest tests: seconds, and processor seconds (all: target/test-times)"
    sort -rn "$SBC_TEST_TIMES" | awk 'NR <= 20 {printf "%7.1f %7.1f  %s %s\n", $1, $2 + $3, $4, $5}'
    echo "== phases"
    cat "$work/phases"
    awk '{n += $2 + $3} END {printf "%5d s  processor time of all tests\n", n}' "$SBC_TEST_TIMES"
}

# The sum of the numbers before a word in nextest's summaries, as in "3 tests run: 2 passed, 1 failed".
count() {
    grep -ahE '^ +Summary \[' "$work"/*.log | grep -oE "[0-9]+ $1" | awk '{n += $1} END {print n + 0}'
}

print_summary() {
    local passed failed
    passed=$(count passed)
    failed=$(($(count 'tests? run') - passed))
    # The logs of nodes follow a failed assertion, and push it out of sight.
    grep -ah -A4 'panicked at' "$work"/*.log | cut -c-600 | head -60
    # nextest lists the failed tests after its summary.
    awk 'FNR == 1 {after = 0} after && /^ +[A-Z].* \[ *[0-9.]+s\]/; /^ +Summary \[/ {after = 1}' "$work"/*.log
    sort -u "$SBC_TEST_SKIPS" | sed 's/^/skipped: /'
    if [ "$failed" = 0 ] && { [ -e "$work/failed" ] || [ "$passed" = 0 ]; }; then failed=1; fi
    echo "$passed passed, $failed failed, $(sort -u "$SBC_TEST_SKIPS" | wc -l) skipped"
    [ "$failed" = 0 ]
}

build || exit 1
printf '%5d s  build\n' $SECONDS >"$work/phases"
# A pipeline instead of `&`, because a command in the background would ignore Ctrl-C.
on_virtual_time | in_real_time
echo "== virtual time"
cat "$work/virtual time.log"
print_times
print_summary
