#!/usr/bin/env bash
# Shows a browser's call: Chromium with JsSIP registers over secure WebSocket and calls a plain SIP
# phone. Each plays a tone, and each says what it hears.
# Usage: demo-browser.sh DIRECTORY-OF-THE-BINARIES
#
#   Chromium 10.1.0.10 ── 10.1.0.1 sbc 10.2.0.1 ── 10.2.0.10 baresip
#        WSS, DTLS, ICE, SRTP      UDP, plain RTP
#
# Everything runs in network namespaces, which are removed at the end.
set -euo pipefail
cd "$(dirname "$0")/../.."
export PATH="$PWD/target/node/bin:$PATH"

phone=target/jssip
cp tests/jssip/*.js "$phone"
phone=$(realpath "$phone")

spaces=(out sbc in)
source tests/scripts/demo-common.sh
ctl() { on sbc "$bin/sbcctl" --socket "$dir/sbc/sbc.sock" "$@"; }

make_spaces
# link NAMESPACE ADDRESS OUR-ADDRESS: connects it to the SBC.
link() {
    ip link add sbc netns "$tag-$1" type veth peer name "$1" netns "$tag-sbc"
    ip -n "$tag-$1" addr add "$2/24" dev sbc
    ip -n "$tag-sbc" addr add "$3/24" dev "$1"
    ip -n "$tag-$1" link set sbc up
    ip -n "$tag-sbc" link set "$1" up
}
link out 10.1.0.10 10.1.0.1
link in 10.2.0.10 10.2.0.1

say "The SBC: browsers outside, a plain PBX inside"
mkdir "$dir/sbc" "$dir/phone"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=sbc \
    -addext subjectAltName=IP:10.1.0.1 -keyout "$dir/sbc/key.pem" -out "$dir/sbc/chain.pem" 2>/dev/null
sed "s#@DIR@#$dir/sbc#g" tests/scripts/demo-browser.toml >"$dir/sbc/sbc.toml"
on sbc "$bin/sbc-node" check "$dir/sbc/sbc.toml"
(exec ip netns exec "$tag-sbc" "$bin/sbc-node" run --config "$dir/sbc/sbc.toml" >"$dir/sbc/log" 2>&1) &
node[sbc]=$!
until_true 20 ctl status

say "A plain SIP phone inside: baresip plays 1000 Hz and records"
sox -n -r 8000 -c 1 -b 16 "$dir/phone/in.wav" synth 120 sine 1000 vol 0.9
cat >"$dir/phone/config" <<EOF
poll_method epoll
sip_listen 10.2.0.10:5060
audio_source aufile,$dir/phone/in.wav
audio_player aubridge,nobody
module_path /usr/lib/baresip/modules
module g711.so
module aufile.so
module aubridge.so
module sndfile.so
snd_path $dir/phone
module_app account.so
module_app menu.so
EOF
echo "<sip:1000@10.2.0.10>;regint=0;answermode=auto" >"$dir/phone/accounts"
touch "$dir/phone/contacts"
(exec ip netns exec "$tag-in" baresip -f "$dir/phone" </dev/null >"$dir/phone/log" 2>&1) &
baresip=$!
pids+=("$baresip")
until_true 20 grep "baresip is ready" "$dir/phone/log"

say "A browser outside: it registers, calls 1000 and plays 440 Hz"
sox -n -r 48000 -c 1 -b 16 "$dir/440.wav" synth 60 sine 440 vol 0.9
mkdir "$dir/web"
print=$(openssl x509 -in "$dir/sbc/chain.pem" -pubkey -noout | openssl pkey -pubin -outform der |
    openssl dgst -sha256 -binary | openssl base64 -A)
(cd "$dir/web" && exec ip netns exec "$tag-out" env "PHONE_SPKI=$print" PHONE_CALL=1000 "PHONE_TONE=$dir/440.wav" \
    node "$phone/browser.js" wss://10.1.0.1:7443/ alice secret >"$dir/web/log" 2>/dev/null) &
browser=$!
pids+=("$browser")
until_true 60 grep "hears 1000 Hz" "$dir/web/log"
sed 's/^/browser: /' "$dir/web/log"

say "The SBC has the call: encrypted outside, plain inside"
ctl registrations list
ctl calls list
id=$(ctl --output json calls list | grep -oE '"id": *"[^"]*"' | head -n 1 | cut -d '"' -f 4)
ctl calls show "$id"

say "The phone hangs up"
kill "$baresip"
wait "$baresip" || true
until_true 20 grep "call ended" "$dir/web/log"
echo "browser: $(grep "call ended" "$dir/web/log")"
hz=$(sox "$dir"/phone/*-dec.wav -n stat 2>&1 | awk '/Rough/ {print $3}')
echo "phone: heard $hz Hz"
until_true 10 test -s "$dir/sbc/cdr.jsonl"
cat "$dir/sbc/cdr.jsonl"
kill "$browser"
wait "$browser" || true
[ "$hz" -gt 420 ] && [ "$hz" -lt 460 ] || { echo "demo: that is not the browser's tone" >&2; exit 1; }
say "Done: a browser and a plain phone heard each other through the SBC"
