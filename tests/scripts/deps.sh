#!/usr/bin/env bash
# Installs the tools that are missing: deps.sh [PURPOSE] (default: test)
#   build        for `make build`; every other purpose includes it
#   verify       the linters of scripts
#   image, package   for deploy/image/build.sh and deploy/debian/build.sh
#   systemd      for machines that run the package
#   run          the programs with which `make run` shows calls
#   run-browser  those, a browser and a phone
#   run-bot      those of run, and the library of the example bot
#   pgo          for the profile of deploy/pgo.sh, with the compiler's LLVM
#   test         all that `make test` needs, from Debian, PyPI, npm and conda-forge
#   interconnect   the peers of `make test-interconnect`
#   kubernetes   only a Kubernetes API server and Helm, from conda-forge
#   kubelets     those, kubectl, and a container runtime
#   bench        the tools of the tests, and the peers that the benchmarks compare with
set -euo pipefail
cd "$(dirname "$0")/../.."

build=(gcc libc6-dev pkg-config libnftnl-dev libmnl-dev protobuf-compiler libprotobuf-dev clang libbpf-dev libopus-dev)
linters=(git shellcheck python3-venv)
calls=(sip-tester sox socat nftables iproute2)
phones=(baresip-core chromium openssl)
amr=(libopencore-amrnb0 libopencore-amrwb0 libvo-amrwbenc0)
images=("${amr[@]}" buildah libcap2-bin libspandsp2 python3 tzdata)
packages=(dpkg-dev)
containers=(podman runc containernetworking-plugins mmdebstrap python3-venv docker.io docker-compose systemd)
tests=("${phones[@]}" tshark tcpdump ethtool python3-pip kamailio kamailio-presence-modules rtpengine-daemon postgresql
    etcd-server dnsmasq-base logrotate freeradius linphone-cli prometheus pgbouncer redis-server redis-sentinel xz-utils
    python3-yaml pebble libfaketime bind9 bind9-dnsutils bird2
    mariadb-server kamailio-mysql-modules slapd ldap-utils memcached snmpd snmp snmptrapd smitools erlang-snmp valgrind)
# Another build than Debian's will do, and conflicts with its package.
command -v npm >/dev/null || tests+=(npm)
peers=(kamailio-extra-modules libavcodec-extra asterisk-core-sounds-en-wav python3-dev)

purpose=${1:-test}
case $purpose in
build) want=() ;;
verify) want=("${linters[@]}") ;;
image) want=("${images[@]}") ;;
package) want=("${packages[@]}") ;;
systemd) want=("${packages[@]}" git iproute2 mmdebstrap podman runc) ;;
run) want=("${calls[@]}") ;;
run-browser) want=("${calls[@]}" "${phones[@]}") ;;
run-bot) want=("${calls[@]}" python3-websockets) ;;
pgo) want=("${calls[@]}" "llvm-$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')") ;;
interconnect) want=("${calls[@]}" "${phones[@]}" "${amr[@]}" rtpengine-daemon libavcodec-extra coturn rabbitmq-server python3-pika
    freediameterd freediameter-extensions kamailio kamailio-sctp-modules user-mode-linux kmod tshark tcpdump python3-pip)
    command -v npm >/dev/null || want+=(npm) ;;
kubernetes) want=(iproute2 openssl python3-pip python3-yaml xz-utils) ;;
kubelets) want=(iproute2 openssl python3-pip python3-yaml xz-utils git libcap2-bin tzdata containerd runc
    containernetworking-plugins iptables dnsmasq-base) ;;
test | bench) want=("${calls[@]}" "${tests[@]}" "${images[@]}" "${packages[@]}" "${containers[@]}") ;;
*) echo "deps: build, verify, image, package, systemd, run, run-browser, run-bot, pgo, test, interconnect, kubernetes, kubelets or bench" >&2; exit 2 ;;
esac
[ "$purpose" != bench ] || want+=("${peers[@]}")

# debian PACKAGE...
debian() {
    local package missing=() sudo=()
    for package; do
        [ "$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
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
    local need=1.95 have
    if ! command -v cargo >/dev/null && [ ! -x "$HOME/.cargo/bin/cargo" ]; then
        echo "deps: Rust $need or newer is needed and cargo is not on the PATH: install it with rustup (https://rustup.rs)" >&2
        exit 1
    fi
    have=$(PATH="$PATH:$HOME/.cargo/bin" rustc --version | awk '{print $2}')
    if [ "$(printf '%s\n%s\n' "$need" "$have" | sort -V | head -1)" != "$need" ]; then
        echo "deps: Rust $need or newer is needed, this is $have: rustup update stable" >&2
        exit 1
    fi
}

# python_tools FOLDER SPEC...: packages of PyPI, with a Python of their own in target/FOLDER.
python_tools() {
    local place=target/$1 specs=("${@:2}")
    [ "$(cat "$place/versions" 2>/dev/null)" != "${specs[*]}" ] || return 0
    echo "deps: installing ${specs[*]} into $place"
    python3 -m venv "$place" && "$place/bin/python" -m pip install -q --disable-pip-version-check "${specs[@]}" &&
        echo "${specs[*]}" >"$place/versions"
}

# The versions are fixed, because a new release of a linter has new findings. mypy reads the types of websockets.
python_linters() {
    python_tools lint-tools ruff==0.17.8 mypy==2.5.0 websockets==17.4
}

# The versions are fixed, because Pipecat's interfaces change often.
bot_tools() {
    python_tools bot-tools pipecat-ai==1.15.0 fastapi==0.170.4 uvicorn==0.58.0 twilio==9.14.1 websockets==17.4
}

chart_checkers() {
    local place=target/deploy-tools/venv
    [ -x $place/bin/checkov ] && [ -x $place/bin/podman-compose ] && return
    echo "deps: installing kubernetes-validate, podman-compose and checkov into $place"
    [ -x $place/bin/python ] || python3 -m venv $place
    local pip=("$place/bin/python" -m pip install -q --disable-pip-version-check)
    "${pip[@]}" kubernetes-validate pyyaml podman-compose && "${pip[@]}" checkov
}

# The versions are fixed, because a new release makes other requests.
api_tools() {
    python_tools api-tools schemathesis==4.32.5 hypothesis==6.178.0 jsonschema-rs==0.60.3 'moto[ec2,server]==5.2.7'
}

# The version is fixed, because a new release has new rules.
axe() {
    local place=target/axe version=4.14.1
    grep -qs "\"version\": \"$version\"" $place/node_modules/axe-core/package.json && return
    echo "deps: installing axe-core into $place"
    mkdir -p $place
    npm install --silent --no-fund --no-audit --ignore-scripts --prefix $place axe-core@$version >/dev/null
}

# A peer of the end-to-end tests: python_peer MODULE PIP-ARGUMENT...
python_peer() {
    [ -d "target/pypi/$1" ] || python3 -m pip install -q --disable-pip-version-check --target target/pypi "${@:2}"
}

# Debian 12 has no package of Asterisk, but sid has.
asterisk() {
    [ -x /usr/sbin/asterisk ] && return
    # Not a pipe: grep would end it early, and pipefail would take that for a no.
    if grep -q '^  Candidate: [^(]' <<<"$(LC_ALL=C apt-cache policy asterisk)"; then
        debian asterisk
    else
        tests/scripts/chroot.sh target/asterisk sid extract asterisk,base-files
    fi
}

# conda FOLDER SPEC...: programs of conda-forge, in target/FOLDER. Debian has no client of conda-forge, so without
# micromamba the conda project's library installs them.
conda() {
    local place=$PWD/target/$1 specs=("${@:2}")
    [ "$(cat "$place/versions" 2>/dev/null)" != "${specs[*]}" ] || return 0
    echo "deps: installing ${specs[*]} into target/$1"
    rm -rf "$place"
    if command -v micromamba >/dev/null; then
        micromamba create -q -y -p "$place" --override-channels -c conda-forge "${specs[@]}" || return
    else
        python_peer rattler --only-binary :all: py-rattler==0.28.0 || return
        PYTHONPATH=target/pypi python3 - "$place" "${specs[@]}" <<'END' || return
import asyncio, sys, rattler
async def main(place, *specs):
    await rattler.install(await rattler.solve(["conda-forge"], list(specs)), place, show_progress=False)
asyncio.run(main(*sys.argv[1:]))
END
    fi
    echo "${specs[*]}" >"$place/versions"
}

kubernetes() {
    conda kubernetes kubernetes-server=1.34 kubernetes-helm=4.2 etcd && conda helm3 kubernetes-helm=3.14
}

# A peer of the benchmarks, with the Python that its makers ship. It has no package, so it is compiled.
siphon() {
    local place=$PWD/target/siphon
    [ ! -x "$place/bin/siphon" ] || return 0
    conda siphon-python python-freethreading=3.14 || return
    echo "deps: building siphon-sip into target/siphon"
    PYO3_PYTHON=$place-python/bin/python3 cargo install -q --root "$place" siphon-sip@1.15.11 --no-default-features
}

# Runs an installation whose failure leaves the other tests usable. CI needs every tool.
for_tests() {
    "$@" && return
    echo "deps: $* failed: the tests that need it cannot run" >&2
    [ "${CI:-}" != true ]
}

debian "${build[@]}" "${want[@]}"
rust
case $purpose in
verify) python_linters ;;
interconnect)
    python_peer diameter --no-deps python-diameter==0.9.0
    python_peer smpp --no-deps smpp.pdu3==0.6 gsm0338==1.1.0
    ;;
kubernetes) kubernetes ;;
kubelets) kubernetes && conda kubectl kubernetes-client=1.34 ;;
test | bench)
    for_tests chart_checkers
    for_tests kubernetes
    for_tests api_tools
    for_tests bot_tools
    for_tests axe
    for_tests python_peer sipvicious --no-deps sipvicious==0.3.8
    for_tests python_peer pjsua2 --only-binary :all: pjsua2-python==2.15.1.post1
    for_tests python_peer aiortc --only-binary :all: aiortc==1.17.2
    for_tests asterisk
    for_tests conda seaweedfs seaweedfs=4.18
    [ "$purpose" != bench ] || python_peer pesq pesq==0.0.4 numpy
    [ "$purpose" != bench ] || for_tests siphon
    ;;
esac
