# Sourced by the demonstrations with three nodes, after demo-common.sh. Builds their networks:
#
#   caller 10.1.0.10 ─┬─ n1 n2 n3 ─┬─ 10.2.0.10 callee
#           10.1.0.100 (floating) 10.2.0.100
# shellcheck shell=bash disable=SC2034,SC2154 # the variables are those of the scripts around it

ctl() { local n=$1; shift; on "$n" "$bin/sbcctl" --socket "$dir/$n/sbc.sock" "$@"; }

say "Two networks, one channel network, three nodes between them"
make_spaces
for net in outside inside channel; do
    ip -n "$tag-net" link add "$net" type bridge
    ip -n "$tag-net" link set "$net" up
done
# plug NAMESPACE NETWORK ADDRESS: connects the namespace to the network's bridge.
plug() {
    ip link add "$2" netns "$tag-$1" type veth peer name "$1-$2" netns "$tag-net"
    ip -n "$tag-net" link set "$1-$2" master "$2" up
    ip -n "$tag-$1" addr add "$3" dev "$2"
    ip -n "$tag-$1" link set "$2" up
}
plug out outside 10.1.0.10/24
plug in inside 10.2.0.10/24
for n in 1 2 3; do
    plug "n$n" outside "10.1.0.1$n/24"
    plug "n$n" inside "10.2.0.1$n/24"
    plug "n$n" channel "10.3.0.1$n/24"
done

start_node() {
    local config=$1 n=$2 join=$3
    mkdir -p "$dir/n$n"
    sed -e "s#@DIR@#$dir/n$n#g" -e "s#@N@#$n#g" -e "s#@JOIN@#$join#" "$config" >"$dir/n$n/sbc.toml"
    on "n$n" "$bin/sbc-node" check "$dir/n$n/sbc.toml"
    # exec, so that the pid is the node's own.
    (exec ip netns exec "$tag-n$n" "$bin/sbc-node" run --config "$dir/n$n/sbc.toml" >"$dir/n$n/log" 2>&1) &
    node[n$n]=$!
    until_true 60 ctl "n$n" status
}
three_up() { [ "$(ctl n1 cluster status | grep -cE ' up +(leader|voter) ')" = 3 ]; }
held() { for n in n1 n2 n3; do [ -n "${node[$n]:-}" ] && ip -n "$tag-$n" -4 addr | grep 10.1.0.100/32 >/dev/null && echo "$n" && return; done; return 1; }

# start_cluster CONFIGURATION: sets `owner` to the node with the floating addresses.
start_cluster() {
    say "n1 begins a cluster; n2 and n3 join with a single-use token each"
    "$bin/sbcctl" cluster init --name n1 --listen 10.3.0.11:7000 --data "$dir/n1/raft" >/dev/null
    start_node "$1" 1 ""
    for n in 2 3; do
        token=$(ctl n1 cluster token)
        start_node "$1" "$n" "join = { token = \"$token\", seeds = [\"10.3.0.11\"] }"
    done
    until_true 30 three_up
    until_true 30 held
    owner=$(held)
    ctl n1 cluster status
}
