# The one front: CI calls the same targets as people do. `make help` lists them.

SHELL := /bin/bash
PROFILE ?= release
FOLDER = $(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
BIN = target/$(FOLDER)
SEED ?=
IMAGE ?=
FEATURES =
# A variable of the command line. The environment may have one with the same name for another purpose.
given = $(if $(filter command line,$(origin $1)),$($1))
selection = "$(call given,PART)" "$(call given,NAME)"
# Runs cargo with the compiled dependencies of the user's other clones.
CACHED = tests/scripts/cached.sh
# Both simulations come from one build. The name of the tests follows.
SIM = SEED=$(SEED) FIRST_SEED=$(FIRST_SEED) $(CACHED) sim cargo test --profile sim -p sbc-simulation -p sbc-prepaid -p sbc-cluster --lib --test simulation -- --nocapture
# rustc's allocator takes large pages where the kernel offers them: a build ends a fifth sooner.
export MALLOC_CONF ?= thp:always

.PHONY: help deps build-deps build image package run run-browser run-bot check test test-all test-kubernetes test-kubelets verify docs fix sim e2e soak faults fuzz bench install clean

help: ## list the targets
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 19

deps: ## install all that `make test` needs and that is missing, saying what
	@tests/scripts/deps.sh

build-deps: ## install only what the compiler needs
	@tests/scripts/deps.sh build

build: build-deps ## build sbc-node and sbcctl (PROFILE=pgo: as they are shipped, by a profile of calls)
	$(if $(filter pgo,$(PROFILE)),deploy/pgo.sh,$(CACHED) $(FOLDER) cargo build --profile $(PROFILE) -p sbc-node -p sbcctl --bins $(FEATURES))

image: PROFILE = pgo
image: build ## the container image IMAGE (sbc:VERSION), by buildah or docker
	@tests/scripts/deps.sh image
	deploy/image/build.sh $(BIN) $(IMAGE)

package: PROFILE = pgo
package: build ## the Debian package, in target/debian
	@tests/scripts/deps.sh package
	deploy/debian/build.sh $(BIN)

.PHONY: appliance release test-appliance as-root signing-key committed
# With BIN=FOLDER on the command line, these targets pack its binaries instead of building them.
BUILD = $(if $(call given,BIN),,build)

appliance: PROFILE = pgo
appliance: as-root $(BUILD) ## the bootable disks, in target/appliance, as root (BIN: a folder with built binaries)
	@tests/scripts/deps.sh appliance
	package=$$(deploy/debian/build.sh $(BIN)) && deploy/appliance/build.sh "$$package" target/appliance

release: PROFILE = pgo
release: as-root signing-key committed $(BUILD) ## all that is published, signed with the GnuPG key KEY, in target/publish, as root (BIN as above)
	@tests/scripts/deps.sh release
	deploy/release/build.sh "$(call given,KEY)" $(BIN) target/publish

# These three fail before an hour of compiling, not after it.
as-root:
	@[ "$$(id -u)" = 0 ] || { echo "make: this target needs root" >&2; exit 1; }

# Each file of a release names its commit. A source archive has no repository, and no changes to find.
committed:
	@[ ! -e .git ] || git diff --quiet HEAD || { echo "make: commit your changes before a release" >&2; exit 1; }

signing-key:
	@[ -n "$(call given,KEY)" ] || { echo "make: name the secret key of GnuPG that signs: KEY=FINGERPRINT" >&2; exit 1; }
	@gpg --list-secret-keys -- "$(call given,KEY)" >/dev/null

# So that the first call comes soon, the build leaves out the feature `full`.
run: PROFILE = demo
run: FEATURES = --no-default-features
run: build ## carry real calls through a real SBC, visibly
	@tests/scripts/deps.sh run
	@tests/scripts/demo.sh $(BIN)

run-browser: build ## a browser calls a plain SIP phone through the SBC, visibly
	@tests/scripts/deps.sh run-browser
	@tests/scripts/demo-browser.sh $(BIN)

run-bot: PROFILE = demo
run-bot: build ## a caller talks with an echo bot while its node is killed, visibly
	@tests/scripts/deps.sh run-bot
	@tests/scripts/demo-bot.sh $(BIN)

check: verify ## before a commit: verify, tidy, the tests on virtual time, and the files of the package
	@tests/scripts/deps.sh check
	@tests/scripts/test.sh --check

test: ## the tests of CI (PART: a crate, e2e, deploy or tidy; NAME: a text in their names)
	@tests/scripts/deps.sh $(if $(filter-out e2e deploy media-anchor,$(call given,PART)),nextest,test)
	@tests/scripts/test.sh $(selection)

test-all: ## before a release: those, and the tests with large or slow tools (PART and NAME as above)
	@tests/scripts/deps.sh all
	@tests/scripts/test.sh --all $(selection)

test-kubernetes: ## only the test of the chart in a real Kubernetes API
	@tests/scripts/deps.sh kubernetes
	@tests/scripts/test.sh --all deploy kubernetes

.PHONY: test-interconnect test-systemd
test-interconnect: ## only AMR, Diameter, SMS, XMPP, MSRP, SCTP, RabbitMQ, TURN and IMS against real peers, each through a cluster that loses a node
	@tests/scripts/deps.sh interconnect
	@tests/scripts/test.sh --all e2e interconnect::

test-systemd test-appliance test-kubelets: export FORMER ?= e1139e4
test-systemd: ## the package under systemd with calls up, from the last release FORMER on (FORMER_BIN: its binaries)
	@tests/scripts/deps.sh systemd
	$(CACHED) debug cargo build --workspace --lib --bins --tests
	cargo test --workspace --test systemd

test-appliance: as-root ## the appliance in QEMU with calls up, as root (RELEASE: a folder of `make release`; ONLY: parts; FORMER_BIN)
	@tests/scripts/deps.sh test-appliance
	$(CACHED) debug cargo build --workspace --bins --test appliance
	RELEASE=$(abspath $(call given,RELEASE)) cargo test --workspace --test appliance -- --nocapture

test-kubelets: ## the chart with a real kubelet and calls up, as root; FORMER and FORMER_BIN as above
	@tests/scripts/deps.sh kubelets
	$(CACHED) debug cargo build --workspace --bins --test deploy
	PYTHONPATH=tests/deploy /usr/bin/python3 -B -m kubelets target/debug

verify: ## read-only checks: format, clippy, the linters of scripts, and the licences, bans and sources of dependencies
	@tests/scripts/deps.sh verify
	@tests/scripts/lint.sh
	cargo fmt --all --check
	target/deny/bin/cargo-deny --locked check -A unmatched-skip -A license-not-encountered licenses bans sources
	$(CACHED) debug cargo clippy --workspace --all-targets -- -D warnings
	$(CACHED) debug cargo clippy -p sbc-node -p sbcctl --bins --no-default-features -- -D warnings

docs: build-deps ## write the generated parts of the reference pages under docs/
	WRITE_DOCS=1 $(CACHED) debug cargo test -q --workspace --test tidy reference

fix: ## format, and apply what clippy can
	cargo fmt --all
	$(CACHED) debug cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged

sim: build-deps ## many seeds of the simulations of calls under faults, of SMS and of Raft (FIRST_SEED, SEEDS; SEED=n replays one)
	SEEDS=$(or $(SEEDS),20000) $(SIM) calls_survive
	SEEDS=$(or $(SEEDS),20000) $(SIM) no_agent_idles
	SEEDS=$(or $(SEEDS),20000) $(SIM) an_appearance_has_one_holder
	SEEDS=$(or $(SEEDS),20000) $(SIM) one_node_has_the_xmpp
	SEEDS=$(or $(SEEDS),20000) $(SIM) no_accepted_text
	SEEDS=$(or $(SEEDS),20000) $(SIM) the_sum_that_is_charged
	SEEDS=$(or $(SEEDS),2000) $(SIM) invariants_hold

e2e: deps ## only the end-to-end tests of `make test` (NAME=TEXT: those with it in their names)
	@tests/scripts/test.sh e2e "$(call given,NAME)"

soak: deps ## 100,000 calls with losses, abandoned calls and malformed requests; 90 s floods of each method
	$(CACHED) release cargo build --release -p sbc-node -p sbcctl --bins
	SBC_BIN=$(CURDIR)/target/release SOAK_CALLS=100000 SOAK_RATE=170 $(CACHED) debug cargo test --workspace --test e2e soak -- --nocapture
	SBC_BIN=$(CURDIR)/target/release FLOOD_SECONDS=90 cargo test --workspace --test e2e floods -- --nocapture --test-threads=1

.PHONY: test-long-run
test-long-run: ## three nodes live through 90 days on a clock that jumps, as root (LONG_RUN_DAYS, LONG_RUN_PHONES)
	@tests/scripts/deps.sh long-run
	$(CACHED) debug cargo build --workspace --bins --test long_run
	cargo test --workspace --test long_run -- --nocapture

faults: ## the fault matrix of the cluster (FAULTS_CALLS, FAULTS_SIZES, FAULTS), then random faults (FAULTS_SEED)
	@tests/scripts/deps.sh faults
	$(CACHED) release cargo build --release -p sbc-node -p sbcctl --bins
	SBC_BIN=$(CURDIR)/target/release cargo bench -p sbc-tests --bench faults
	SBC_BIN=$(CURDIR)/target/release cargo bench -p sbc-tests --bench random_faults

fuzz: build-deps ## a minute of each fuzz target (needs cargo-fuzz and a nightly toolchain)
	@tests/scripts/fuzz.sh

# With BIN=FOLDER it measures the binaries there. bench.sh always builds those of target/release with the benchmarks.
bench: PROFILE = pgo
bench: build-deps $(BUILD) ## the benchmarks beside their peers, as root (BENCHES: names; BIN=target/release skips the PGO build)
	@tests/scripts/bench.sh $(BIN)

clean: ## remove what was built in this clone; the user's cache folder stays
	cargo clean
