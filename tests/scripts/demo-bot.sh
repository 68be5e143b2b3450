#!/usr/bin/env bash
# Shows a voice bot on a cluster: a caller talks with the echo bot of `sbc-node init`, the node that carries
# the call is killed, and the bot gets the same call again.
# Usage: demo-bot.sh DIRECTORY-OF-THE-BINARIES
# Everything runs in network namespaces, which are removed at the end.
set -euo pipefail
cd "$(dirname "$0")/../.."

# shellcheck disable=SC2034 # for demo-common.sh
spaces=(out in n1 n2 n3 net)
# shellcheck source=demo-common.sh
source tests/scripts/demo-common.sh
# shellcheck source=demo-cluster.sh
source tests/scripts/demo-cluster.sh

start_cluster tests/scripts/demo-bot.toml

say "The echo bot listens at 10.2.0.10"
mkdir "$dir/bot"
(exec ip netns exec "$tag-in" /usr/bin/python3 deploy/examples/bot/echo_bot.py 10.2.0.10 >"$dir/bot/log" 2>&1) &
pids+=("$!")
until_true 20 grep listening "$dir/bot/log"

say "SIPp calls the bot, and sends a tone in PCMA"
sox -n -r 8000 -c 1 -t al "$dir/tone.al" synth 4 sine 440 gain -6
scenario=$PWD/tests/scenarios/uac-call-rtp.xml
(cd "$dir" && exec ip netns exec "$tag-out" sipp -sf "$scenario" -nostdin -skip_rlimit -default_behaviors all,-abortunexp \
    -i 10.1.0.10 -mi 10.1.0.10 -p 5060 -s 4930555200 -m 1 -d 10000 10.1.0.100:5060 >caller.log 2>&1) &
caller=$!
pids+=("$caller")
# Counts the packets to the caller that are not silence: A-law has 0xd5 for it, 12 bytes behind the header of UDP.
on out nft -f - <<'END'
table ip ear {
    counter echo {}
    chain in {
        type filter hook input priority 0
        udp length 180 @th,160,32 != 0xd5d5d5d5 counter name echo
    }
}
END
heard() { on out nft list counter ip ear echo | sed -n 's/.*packets \([0-9]*\).*/\1/p'; }
hears_more_than() { [ "$(heard)" -gt "$1" ]; }
until_true 20 hears_more_than 100
grep '^call' "$dir/bot/log"
echo "The caller has heard $(heard) packets of its echo"

say "$owner carries the call. It is killed (SIGKILL)."
# The shell reports the death of its own jobs.
disown "${node[$owner]}"
kill -9 "${node[$owner]}"
died=$(date +%s%N)
unset "node[$owner]"
until_true 30 grep resumed "$dir/bot/log"
until_true 30 hears_more_than "$(heard)"
echo "The caller hears its echo again $((($(date +%s%N) - died) / 1000000)) ms later. The bot says:"
tail -n +3 "$dir/bot/log"

wait "$caller" || { echo "demo: the caller failed"; tail -n 30 "$dir"/*/log; exit 1; }
survivor=$(held)
until_true 10 grep '"bot"' "$dir/$survivor/cdr.jsonl"
say "The caller has hung up"
ctl "$survivor" calls explain "$(sed -n '1s/.*"call":"\([0-9a-f]*\)".*/\1/p' "$dir/$survivor/cdr.jsonl")"
say "Done: the call to the bot survived the death of its node"
