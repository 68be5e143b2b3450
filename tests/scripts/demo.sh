#!/usr/bin/env bash
# Shows failover: three nodes form one SBC between two networks. Calls with audio are set up through
# it, the node that carries them is killed, and the calls continue. The web console shows all of it,
# and explains some calls that fail. On a terminal the cluster then runs on until Enter is pressed.
# Usage: demo.sh DIRECTORY-OF-THE-BINARIES
# Everything runs in network namespaces, which are removed at the end.
set -euo pipefail
cd "$(dirname "$0")/../.."

# No namespace can reach the user's browser, and without root none can get a device outside. So one
# socat listens out here, and another one next to a node; a Unix socket joins them.
if [ -z "${DEMO_DOOR:-}" ] && command -v socat >/dev/null; then
    DEMO_DOOR=$(mktemp -d)
    DEMO_PORT=8080
    while [ -n "$(ss -Hltn "sport = $DEMO_PORT")" ]; do DEMO_PORT=$((DEMO_PORT + 1)); done
    socat "TCP-LISTEN:$DEMO_PORT,bind=127.0.0.1,reuseaddr,fork" "UNIX-CONNECT:$DEMO_DOOR/console" 2>/dev/null &
    door=$!
    trap 'kill "$door"; rm -rf "$DEMO_DOOR"' EXIT
    DEMO_DOOR=$DEMO_DOOR DEMO_PORT=$DEMO_PORT tests/scripts/demo.sh "$1"
    exit
fi

spaces=(out in n1 n2 n3 net)
source tests/scripts/demo-common.sh

source tests/scripts/demo-cluster.sh

for host in 21 22 23 30; do ip -n "$tag-in" addr add "10.2.0.$host/24" dev inside; done
ip -n "$tag-out" addr add 10.1.0.66/24 dev outside
password=$("$bin/sbc-node" account add demo --role administer --random --file "$dir/accounts")
phones=(anna ben carla)
for user in "${phones[@]}"; do
    echo "$password" | "$bin/sbcctl" users add "$user" --file "$dir/users" --realm example.com >/dev/null
done
start_cluster tests/scripts/demo.toml

viewer=$([ "$owner" = n3 ] && echo n2 || echo n3)
show_console() {
    [ -n "${DEMO_DOOR:-}" ] || { say "The console cannot be reached from outside: socat is not installed"; return; }
    say "The console: http://127.0.0.1:$DEMO_PORT/   name: demo   password: $password"
}
if [ -n "${DEMO_DOOR:-}" ]; then
    (exec ip netns exec "$tag-$viewer" socat "UNIX-LISTEN:$DEMO_DOOR/console,fork" TCP:127.0.0.1:8080 2>/dev/null) &
    pids+=("$!")
fi
show_console

# sipp_in NAMESPACE NAME SCENARIO STATUS ARGUMENTS...: runs SIPp in the background, with callers from
# callers.csv and STATUS in the scenario's place for it.
sipp_in() {
    local ns=$1 name=$2 scenario=$3 status=$4; shift 4
    sed -e 's/"Alice" //; s/sip:alice@/sip:[field0]@/' -e "s/@STATUS@ Refused/$status/; s/@STATUS@/$status/" \
        "tests/scenarios/$scenario.xml" >"$dir/$name.xml"
    # On a busy machine messages come twice, which must not end a call.
    (cd "$dir" && exec ip netns exec "$tag-$ns" sipp -sf "$name.xml" -nostdin -skip_rlimit \
        -default_behaviors all,-abortunexp "$@" >"$name.log" 2>&1) &
    started=$!
}
callee() {
    sipp_in in "$1" "$2" "$3" -i "$4" -mi "$4" -p 5060 "${@:5}"
    pids+=("$started")
    until_true 10 sh -c "ip netns exec $tag-in ss -Hlnu src $4:5060 | grep -q ."
}
# call NAME SCENARIO STATUS FROM PORT NUMBER ARGUMENTS...
call() { sipp_in out "$1" "$2" "$3" -inf callers.csv -i "$4" -mi "$4" -p "$5" -s "$6" "${@:7}" 10.1.0.100:5060; }
# Each of these calls has to get its status.
fail_calls() {
    local status from number
    while read -r status from number; do
        call failing uac-expect-failure "$status" "$from" 5062 "$number" -m 1 -timeout 30 -timeout_error
        wait "$started" || { echo "demo: the call to $number did not get $status"; return 1; }
    done
}
failures="403 10.1.0.10 498955501
486 10.1.0.10 498005550
500 10.1.0.10 494055512
404 10.1.0.10 442079460000
403 10.1.0.66 493055520"
printf '%s\n' RANDOM +49171555010{1..4} +4420794600{11..14} +1202555012{1..4} >"$dir/callers.csv"
(cd "$dir" && sox -n -r 8000 -c 1 -t al tone.al synth 4 sine 440)
callee callee uas-ring-answer "" 10.2.0.10 -rtp_echo -d 700
callee branch uas-reject "403 Account suspended" 10.2.0.21
callee helpdesk uas-reject "486 Busy Here" 10.2.0.22

say "Three phones register, and five calls fail, each for another reason"
{ echo SEQUENTIAL; for user in "${phones[@]}"; do echo "$user;[authentication username=$user password=$password]"; done; } >"$dir/phones.csv"
sipp_in in phones uac-register "" -inf phones.csv -key expires 3600 -i 10.2.0.30 -p 5060 -m 3 -timeout 30 -timeout_error 10.2.0.100:5060
wait "$started" || { echo "demo: the phones did not register"; head "$dir/phones.log"; exit 1; }
fail_calls <<<"$failures"
all_found() { [ "$(ctl "$viewer" --output json calls search | grep -o '"outcome"' | wc -l)" = 5 ]; }
until_true 60 all_found
ctl "$viewer" calls search

say "SIPp calls 10.1.0.100: 5 calls with PCMA audio, echoed by the callee"
call caller uac-call-rtp "" 10.1.0.10 5060 493055510 -m 5 -r 5 -d 12000 -trace_err -error_file caller.err
caller=$started
pids+=("$caller")
calls_at() { ctl "$1" status | grep -E "calls +$2\$" >/dev/null; }
until_true 10 calls_at "$owner" 5
sleep 2
ctl "$owner" calls list
ctl "$owner" media list

say "$owner carries them. It is killed (SIGKILL)."
# The shell reports the death of its own jobs.
disown "${node[$owner]}"
kill -9 "${node[$owner]}"
died=$(date +%s%N)
unset "node[$owner]"
until_true 30 held
survivor=$(held)
until_true 30 calls_at "$survivor" 5
echo "$survivor has the addresses and the calls $((($(date +%s%N) - died) / 1000000)) ms later"
ctl "$survivor" cluster status
ctl "$survivor" calls list

wait "$caller" || { echo "demo: the caller failed"; cat "$dir/caller.err" 2>/dev/null; tail -n 30 "$dir"/n*/log; exit 1; }
answered() { grep -h '"status":200,"reason"' "$dir"/n*/cdr.jsonl; }
all_recorded() { [ "$(answered | wc -l)" = 5 ]; }
until_true 10 all_recorded
until_true 10 calls_at "$survivor" 0
say "The callers hung up, and each call has one CDR. This is the story of the first"
ctl "$survivor" calls explain "$(answered | sed -n '1s/.*"call":"\([0-9a-f]*\)".*/\1/p')"
say "Done: 5 calls were set up, survived the death of their node, and ended by BYE"

[ -t 0 ] && [ -t 1 ] && [ -n "${DEMO_DOOR:-}" ] || exit 0
show_console
echo "$owner stays down, and calls keep coming. Press Enter to end; the demo ends by itself after an hour."
call traffic uac-call-rtp "" 10.1.0.10 5060 493055510 -r 1 -rp 3000 -l 20 -d 20000
pids+=("$started")
end=$((SECONDS + 3600))
while [ "$SECONDS" -lt "$end" ]; do
    # Statuses above 128 mean that the time is over; others, Enter or the end of the input.
    read -r -t $((5 + RANDOM % 20)) && break || [ $? -gt 128 ] || break
    # Somebody may have disabled a trunk in the console.
    shuf -n 1 <<<"$failures" | fail_calls >/dev/null || true
done
