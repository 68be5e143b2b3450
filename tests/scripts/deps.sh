#!/usr/bin/env bash
# Installs the tools that are missing: deps.sh [PURPOSE] (default: test)
#   build        for `make build`; every other purpose includes it
#   verify       the linters of scripts, and cargo-deny
#   nextest      what the tests of one crate need to start
#   check        those, and the tools of the tests of `make check`
#   image, package   for deploy/image/build.sh and deploy/debian/build.sh
#   appliance, release   for deploy/appliance/build.sh and deploy/release/build.sh
#   test-appliance   those, and QEMU with the peers of its guests
#   systemd      for machines that run the package
#   run          the programs with which `make run` shows calls
#   run-browser  those, a browser and a phone
#   run-bot      those of run, and the library of the example bot
#   pgo          for the profile of deploy/pgo.sh, with the compiler's LLVM
#   test         all that `make test` needs, from Debian, PyPI, npm and conda-forge
#   all          all that `make test-all` needs
#   faults       the tools of `make test`, and those of bots
#   long-run     the certificate authority and name server of `make test-long-run`
#   interconnect   the peers of `make test-interconnect`
#   kubernetes   only a Kubernetes API server and Helm, from conda-forge
#   kubelets     those, kubectl, and a container runtime
#   bench        the tools of the tests, and the peers that the benchmarks compare with
#
# A tool that is no package of Debian is installed in the user's cache folder, and `target` gets a link to it.
set -euo pipefail
cd "$(dirname "$0")/../.."
export PATH="$PWD/target/node/bin:$PATH:$HOME/.cargo/bin"
source tests/scripts/cache-folder.sh

build=(gcc libc6-dev pkg-config libnftnl-dev libmnl-dev protobuf-compiler libprotobuf-dev clang libbpf-dev libopus-dev)
linters=(git shellcheck python3-venv python3-pip)
calls=(sip-tester sox espeak-ng socat nftables iproute2)
phones=(baresip-core chromium openssl)
amr=(libopencore-amrnb0 libopencore-amrwb0 libvo-amrwbenc0)
images=("${amr[@]}" buildah libcap2-bin libspandsp2 python3 tzdata)
packages=(dpkg-dev)
signing=(gnupg gpgv reprepro)
disks=("${packages[@]}" mmdebstrap debian-archive-keyring fdisk e2fsprogs dosfstools mtools qemu-utils zstd python3)
releases=("${disks[@]}" "${signing[@]}" "${images[@]}" git python3-pip)
containers=(podman runc containernetworking-plugins mmdebstrap iptables python3-venv systemd)
docker=(docker.io docker-compose)
tests=("${phones[@]}" tshark tcpdump ethtool python3-pip kamailio kamailio-presence-modules rtpengine-daemon postgresql
    etcd-server dnsmasq-base logrotate freeradius linphone-cli prometheus pgbouncer redis-server redis-sentinel xz-utils
    curl python3-yaml python3-websockets pebble libfaketime bind9 bind9-dnsutils bird2
    mariadb-server kamailio-mysql-modules slapd ldap-utils memcached snmpd snmp snmptrapd smitools erlang-snmp valgrind
    qemu-system-x86 kmod secsipidx prometheus-alertmanager rsyslog rsyslog-gnutls kamailio-extra-modules)
interconnect=("${calls[@]}" "${phones[@]}" "${amr[@]}" rtpengine-daemon libavcodec-extra coturn rabbitmq-server python3-pika redis-server python3-venv
    freediameterd freediameter-extensions kamailio kamailio-sctp-modules user-mode-linux kmod tshark tcpdump python3-pip
    kamailio-ims-modules kamailio-presence-modules prosody)
suite=("${calls[@]}" "${tests[@]}" "${images[@]}" "${packages[@]}" "${containers[@]}")
suite+=("${signing[@]}")
peers=(kamailio-extra-modules libavcodec-extra asterisk-core-sounds-en-wav python3-dev)

purpose=${1:-test}
case $purpose in
build) want=() ;;
verify) want=("${linters[@]}") ;;
nextest) want=(python3-pip iproute2) ;;
check) want=("${packages[@]}" python3-pip logrotate valgrind) ;;
image) want=("${images[@]}") ;;
package) want=("${packages[@]}") ;;
appliance) want=("${disks[@]}") ;;
release) want=("${releases[@]}") ;;
test-appliance) want=("${releases[@]}" iproute2 qemu-system-x86 ovmf xorriso openssh-client dnsmasq-base baresip-core sox
    tcpdump tshark) ;;
systemd) want=("${packages[@]}" git iproute2 mmdebstrap podman runc) ;;
run) want=("${calls[@]}") ;;
run-browser) want=("${calls[@]}" "${phones[@]}" python3-pip) ;;
run-bot) want=("${calls[@]}" python3-websockets) ;;
pgo) want=("${calls[@]}" "llvm-$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')") ;;
long-run) want=(iproute2 nftables pebble bind9) ;;
interconnect) want=("${interconnect[@]}") ;;
kubernetes) want=(iproute2 openssl python3-pip python3-yaml xz-utils) ;;
kubelets) want=(iproute2 openssl python3-pip python3-yaml xz-utils git libcap2-bin tzdata containerd runc
    containernetworking-plugins iptables dnsmasq-base) ;;
test | faults) want=("${suite[@]}") ;;
all) want=("${suite[@]}" "${docker[@]}" "${interconnect[@]}" firefox-esr) ;;
bench) want=("${suite[@]}" "${peers[@]}") ;;
*) echo "deps: $purpose is none of the purposes that the head of $0 lists" >&2; exit 2 ;;
esac

# debian PACKAGE...
debian() {
    local package installed missing=() sudo=()
    installed=$(dpkg-query -W -f ' ${Package}=${db:Status-Status} ')
    for package; do
        [[ $installed == *" $package=installed "* || " ${missing[*]} " == *" $package "* ]] || missing+=("$package")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    echo "deps: installing ${missing[*]}"
    if [ "$(id -u)" != 0 ]; then
        command -v sudo >/dev/null || { echo "deps: not root and no sudo: as root, run: apt-get install ${missing[*]}" >&2; exit 1; }
        sudo=(sudo)
    fi
    "${sudo[@]}" apt-get update -q >/dev/null
    # Do not start the services of the packages.
    "${sudo[@]}" env RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "${missing[@]}" >/dev/null
}

rust() {
    local need=1.100 have
    if ! command -v cargo >/dev/null; then
        echo "deps: Rust $need or newer is needed and cargo is not on the PATH: install it with rustup (https://rustup.rs)" >&2
        exit 1
    fi
    have=$(rustc --version | awk '{print $2}')
    if ! sort -CV <<<"$need"$'\n'"$have"; then
        echo "deps: Rust $need or newer is needed, this is $have: rustup update stable" >&2
        exit 1
    fi
}

# tool FOLDER INSTALLER ARGUMENT...: links target/FOLDER to a folder of the cache, which `INSTALLER PLACE ARGUMENT...`
# fills once. Other arguments give another folder, so clones with different versions do not disturb each other.
tool() {
    local link=target/$1 place
    place=$cache/tools/${1##*/}-$(sha256sum <<<"$(uname -m) ${*:2}" | cut -c-12)
    mkdir -p "$cache/tools" "${link%/*}"
    (
        flock 9
        [ ! -e "$place/versions" ] || exit 0
        echo "deps: installing $1 into $place"
        rm -rf "$place"
        "$2" "$place" "${@:3}" && echo "${*:3}" >"$place/versions"
    ) 9>"$place.lock" || return
    [ "$(readlink "$link")" = "$place" ] || { rm -rf "$link" && ln -s "$place" "$link"; }
}

# An installer for a folder that is filled later.
empty() {
    mkdir "$1"
}

# Packages of PyPI fit only the Python that has installed them.
this_python() {
    python3 -c 'import sys; print(sys.base_prefix, *sys.version_info[:2])'
}

# from_pypi PLACE PYTHON SPEC...
from_pypi() {
    python3 -m venv "$1" && "$1/bin/python" -m pip install -q --disable-pip-version-check "${@:3}"
}

# python_tools FOLDER SPEC...: packages of PyPI, with a Python of their own in target/FOLDER.
python_tools() {
    tool "$1" from_pypi "$(this_python)" "${@:2}"
}

# The versions are fixed, because a new release of a linter has new findings. mypy reads the types of websockets.
python_linters() {
    python_tools lint-tools ruff==0.17.8 mypy==2.5.0 websockets==17.4
}

# The versions are fixed, because Pipecat's interfaces change often.
bot_tools() {
    python_tools bot-tools pipecat-ai==1.15.0 fastapi==0.170.4 uvicorn==0.58.0 twilio==9.14.1 websockets==17.4 || return
    node_js && tool bot-node from_npm_lock tests/peers/bots "$(sha256sum <tests/peers/bots/package-lock.json)"
}

deploy_tools() {
    tool deploy-tools/chroots empty && python_tools deploy-tools/venv kubernetes-validate pyyaml podman-compose
}

# The versions are fixed, because a new release makes other requests.
api_tools() {
    python_tools api-tools schemathesis==4.32.5 hypothesis==6.178.0 jsonschema-rs==0.60.3 'moto[ec2,server]==5.2.7'
}

# Installs Node.js from conda-forge, unless the machine has a recent one. Debian's package is too old.
node_js() {
    local need=26 have
    have=$(node --version 2>/dev/null) && command -v npm >/dev/null || have=v0
    sort -CV <<<"$need"$'\n'"${have#v}" || { conda node nodejs=$need && hash -r; }
}

# from_npm PLACE SPEC
from_npm() {
    mkdir "$1" && npm install --silent --no-fund --no-audit --ignore-scripts --prefix "$1" "$2" >/dev/null
}

# The version is fixed, because a new release has new rules.
axe() {
    node_js && tool axe from_npm axe-core@4.14.2
}

# from_npm_lock PLACE FOLDER HASH: the modules of a folder's lock file.
from_npm_lock() {
    mkdir "$1" && cp "$2"/package*.json "$1" && npm ci --silent --ignore-scripts --no-audit --no-fund --prefix "$1"
}

# The scripts that use these modules are copied to target/jssip, so that folder is not shared.
web_phones() {
    node_js || return
    tool jssip/npm from_npm_lock tests/jssip "$(sha256sum <tests/jssip/package-lock.json)" || return
    [ -L target/jssip/node_modules ] || { rm -rf target/jssip/node_modules && ln -s npm/node_modules target/jssip; }
}

# A peer of the end-to-end tests: python_peer MODULE PIP-ARGUMENT...
python_peer() {
    local installed=target/pypi/$1.version
    tool pypi empty "$(this_python)" || return
    (
        flock 9
        [ "$(cat "$installed" 2>/dev/null)" != "${*:2}" ] || exit 0
        echo "deps: installing $1 into target/pypi"
        python3 -m pip install -q --disable-pip-version-check --upgrade --target target/pypi "${@:2}" &&
            echo "${*:2}" >"$installed"
    ) 9>target/pypi/lock
}

charging_and_sms() {
    python_peer diameter --no-deps python-diameter==0.9.0 && python_peer smpp --no-deps smpp.pdu3==0.6 gsm0338==1.1.0
}

xmpp_users() {
    python_peer pjsua2 --only-binary :all: pjsua2-python==2.15.1.post1 && python_peer slixmpp --only-binary :all: slixmpp==1.17.0
}

# Jasmin passes no receipt on in 0.11.1, or with txredisapi 1.4.12.
jasmin() {
    python_tools jasmin jasmin==0.11.0 txredisapi==1.4.7
}

# Debian 12 has no package of Asterisk, but sid has.
asterisk() {
    [ -x /usr/sbin/asterisk ] && return
    # Not a pipe: grep would end it early, and pipefail would take that for a no.
    if grep -q '^  Candidate: [^(]' <<<"$(LC_ALL=C apt-cache policy asterisk)"; then
        debian asterisk
    else
        tool asterisk tests/scripts/chroot.sh sid extract asterisk,base-files
    fi
}

# kernel SUITE: the kernel of a Debian release, for the tests that boot it. Another script makes another folder.
kernel() {
    tool "kernel-$1" tests/scripts/kernel.sh "$1" "$(sha256sum <tests/scripts/kernel.sh)"
}

# from_conda PLACE SPEC...: Debian has no client of conda-forge, so without micromamba the conda project's library
# installs the programs.
from_conda() {
    if command -v micromamba >/dev/null; then
        micromamba create -q -y -p "$1" --override-channels -c conda-forge "${@:2}"
    else
        python_peer rattler --only-binary :all: py-rattler==0.28.0 || return
        PYTHONPATH=target/pypi python3 - "$@" <<'END'
import asyncio, sys, rattler
async def main(place, *specs):
    packages = await rattler.solve(["conda-forge"], list(specs), virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(packages, place, show_progress=False)
asyncio.run(main(*sys.argv[1:]))
END
    fi
}

# conda FOLDER SPEC...: programs of conda-forge, in target/FOLDER.
conda() {
    tool "$1" from_conda "${@:2}"
}

# The machine's own will do, unless it is older.
nextest() {
    local need=0.9.132 have
    have=$(cargo-nextest --version 2>/dev/null | awk 'NR == 1 {print $2}') || have=0
    sort -CV <<<"$need"$'\n'"$have" || conda nextest cargo-nextest=$need
}

helm3() {
    conda helm3 kubernetes-helm=3.14
}

kubernetes() {
    conda kubernetes kubernetes-server=1.34 kubernetes-helm=4.2 etcd && helm3
}

# with_python PLACE CRATE PYTHON: compiles a program of crates.io that embeds Python.
with_python() {
    PYO3_PYTHON=$3/bin/python3 cargo install -q --root "$1" "$2" --no-default-features
}

# A peer of the benchmarks, with the Python that its makers ship. It has no package, so it is compiled.
siphon() {
    conda siphon-python python-freethreading=3.14 &&
        tool siphon with_python siphon-sip@1.15.11 "$(readlink target/siphon-python)"
}

# Runs an installation whose failure leaves the other tests usable. CI needs every tool.
for_tests() {
    "$@" && return
    echo "deps: $* failed: the tests that need it cannot run" >&2
    [ "${CI:-}" != true ]
}

test_tools() {
    nextest
    for_tests deploy_tools
    for_tests helm3
    for_tests axe
    for_tests web_phones
    for_tests python_peer sipvicious --no-deps sipvicious==0.3.8
    for_tests python_peer pjsua2 --only-binary :all: pjsua2-python==2.15.1.post1
    for_tests python_peer aiortc --only-binary :all: aiortc==1.17.2
    for_tests charging_and_sms
    for_tests asterisk
    for_tests kernel bookworm
}

debian "${build[@]}" "${want[@]}"
rust
case $purpose in
verify)
    python_linters
    conda deny cargo-deny=0.19
    ;;
nextest | check) nextest ;;
run-browser) web_phones ;;
release | test-appliance) helm3 ;;
systemd) tool deploy-tools/chroots empty ;;
interconnect)
    nextest
    web_phones
    charging_and_sms
    jasmin
    xmpp_users
    ;;
kubernetes)
    nextest
    kubernetes
    ;;
kubelets)
    kubernetes
    conda kubectl kubernetes-client=1.34
    ;;
test) test_tools ;;
faults)
    test_tools
    bot_tools
    ;;
all)
    test_tools
    for_tests python_tools checkov checkov
    for_tests kubernetes
    for_tests api_tools
    for_tests bot_tools
    for_tests jasmin
    for_tests xmpp_users
    for_tests kernel bullseye
    for_tests kernel trixie
    for_tests conda seaweedfs seaweedfs=4.18
    ;;
bench)
    test_tools
    python_peer pesq pesq==0.0.4 numpy
    for_tests siphon
    ;;
esac
