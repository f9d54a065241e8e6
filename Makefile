# What people and CI call. Everything works from a fresh checkout: what a target needs, it does first.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help setup build package demo demo-voting demo-etcd test test-labs worlds kernels arm64 fresh test-long setup-runtimes test-runtimes \
  first-hour release rehearsal storm affected sim fuzz check bench clean record-interface reference

# Scripts and tests find what Cargo has built there, whatever its own settings say.
override export CARGO_TARGET_DIR := $(if $(filter /%,$(CARGO_TARGET_DIR)),,$(CURDIR)/)$(or $(CARGO_TARGET_DIR),target)
# The demo takes the programs from a folder that the user names, and then builds nothing.
INSTALLED := $(OVERLAY_BIN_DIR)
# Debug builds: they are not optimized, so the demo and the tests start soon after a change.
export OVERLAY_BIN_DIR := $(CARGO_TARGET_DIR)/debug
IS_FIRST_BUILD := $(if $(wildcard $(OVERLAY_BIN_DIR)/overlayd),,yes)
# The state for incremental builds slows the first one down, and serves only those who edit.
ifeq ($(wildcard $(OVERLAY_BIN_DIR)/incremental/*)$(shell git status --porcelain --untracked-files=no 2>/dev/null),)
export CARGO_INCREMENTAL ?= 0
endif
# Benchmarks need optimized builds.
RELEASE := $(CARGO_TARGET_DIR)/release

# Tests run as root, because they create labs. They find only programs that setup installs; the build finds all.
HOST := $(shell rustc -vV 2>/dev/null | sed -n 's/^host: //p' | tr a-z- A-Z_)
export CARGO_TARGET_$(HOST)_RUNNER := scripts/only-listed
reference sim: export IS_PRIVILEGED := false

# The number of simulated schedules. A schedule that fails prints its seed.
SCHEDULES ?= 3000
# `make test` injects the same faults in each run. `make sim` and `make test-long` draw others, unless SEED repeats a run.
ifndef SEED
SEED := $(shell echo $$SRANDOM)
endif
sim test-long: export OVERLAY_SEED := $(SEED)
# Property tests try the same cases in each run. Another seed tries others.
export PROPTEST_RNG_SEED ?= 1
# The path of a dockerd that the machines of the tests run in place of Debian's.
export OVERLAY_DOCKERD := $(abspath $(DOCKERD))
# If it is not empty, those machines run the newest Compose of conda-forge in place of Debian's.
export OVERLAY_NEWEST_COMPOSE := $(NEWEST_COMPOSE)
# The expected verdicts of Cyclonus. `make test-long` compares the policies with them if the file is there.
override export CYCLONUS_VERDICTS := $(abspath $(or $(CYCLONUS_VERDICTS),target/cyclonus/verdicts.jsonl))
# How long each fuzz target runs.
FUZZ_SECONDS ?= 20

# The files that end in .sh, or whose first line names a shell.
SCRIPTS = $(sort $(shell grep -rl --exclude-dir=target --include='*.sh' ''; \
  grep -rnIE --exclude-dir=target --exclude-dir=.git '^.!/.*\b(ba)?sh$$' | sed -n 's/:1:.*//p'))

help: ## Lists the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/\1|\2/p' Makefile | \
	  while IFS='|' read -r target does; do printf '  make %-16s%s\n' "$$target" "$$does"; done

setup: ## Installs what cargo build needs (quick when nothing is missing)
	@scripts/setup

FORECAST := $(if $(IS_FIRST_BUILD),The first build takes about 7 minutes on two cores.)
demo: FORECAST := The demo takes about $(if $(INSTALLED),a minute,$(if $(IS_FIRST_BUILD),8 minutes on two cores with the first build,a minute)).

# There are no examples. Asking for them gives the dependencies the features that they have in tests, so that
# `cargo test` builds none of them again.
build: ## Builds overlayd and overlayctl
	@$(if $(FORECAST),echo '$(FORECAST)')
	@scripts/setup $(filter demo,$(MAKECMDGOALS)) build
	cargo build --bin overlayd --bin overlayctl --examples

package: ## Builds the Debian package, the RPM, the archive, the container image and overlayctl in target/package (ARCH=amd64 or arm64: for that architecture)
	@scripts/setup package
	@packaging/build

release: ## Builds all files of a release's page in target/release-page (OVERLAY_RELEASE_URL and OVERLAY_RELEASE_IMAGE: where they will be)
	@packaging/release

demo: $(if $(INSTALLED),,build) ## Shows three nodes on this machine, one network, and traffic between them (OVERLAY_BIN_DIR=FOLDER: with the programs there)
ifneq ($(INSTALLED),)
	@echo '$(FORECAST)'
	@scripts/setup demo
endif
	@$(if $(INSTALLED),OVERLAY_BIN_DIR='$(INSTALLED)') netns-scripts/demo.sh

demo-voting: build ## Shows an application that votes, while parts of it are killed (VARIANT=haproxy: with HAProxy)
	@scripts/setup examples
	@examples/voting/run $(VARIANT)

demo-etcd: build ## Shows a key-value store that loses a member and no key
	@scripts/setup examples
	@examples/etcd/run

# Most labs wait most of the time. Half of the threads start one only while a core is idle: tests/harness/src/admission.rs.
test test-labs: export RUST_TEST_THREADS = $(shell echo $$(($$(nproc) * 4)))
test: $(if $(ONLY),,build) ## Runs the unit tests, and with root most golden packets and some labs (ONLY=A,B: the tests with A or B in their names)
	@$(if $(ONLY),scripts/test-only '$(ONLY)',scripts/test quick)

test-labs: $(if $(ONLY),,build) ## Runs the other labs, also with Docker, and the simulations at full size (ONLY as above; needs root)
	@$(if $(ONLY),scripts/test-only '$(ONLY)',scripts/test labs)

worlds: build ## Prints what works on which kinds of hosts and networks (needs root)
	@scripts/setup packages demo test labs
	@cargo test --quiet --test netns --features overlay-netns/long worlds:: -- --show-output | scripts/worlds-table

kernels: setup ## Runs some tests of the data path and the demo on other Linux kernels, in virtual machines (KERNELS=6.1,7.3:igb: only these; needs root)
	@scripts/kernels $$(tr , ' ' <<<'$(KERNELS)')

arm64: ## Builds a package for arm64 with little optimization, and lets containers ping in a virtual machine that has it
	@scripts/setup arm64
	@ARCH=arm64 packaging/build debug
	@scripts/arm64

fresh: ## Sets up, builds and tries all of it in a minimal Debian of its own, as on a new machine (needs root)
	@scripts/fresh

# A lab builds the last release if it needs it, but beside other labs that takes many times as long.
LAST_RELEASE := eb28f16
test-long: export RUST_TEST_THREADS = $(shell echo $$(($$(nproc) * 2)))
test-long: build ## Runs the tests that take more than half a minute each (ONLY as above; needs root)
	@scripts/setup long
	cargo build --features overlayd/next-abi --bin overlayd-next --examples
	[ -n '$(ONLY)' ] || scripts/build-old-release $(LAST_RELEASE)
	scripts/test-only '$(ONLY)' long
	[ -n '$(ONLY)' ] || for example in voting/run "voting/run haproxy" etcd/run; do examples/$$example </dev/null; done

setup-runtimes: ## Installs what test-runtimes needs, such as the files of its machines (needs root)
	@scripts/setup runtimes

test-runtimes: build package setup-runtimes ## Runs the tests with Docker, Podman and CNI, and of the packages (ONLY as above; DOCKERD=PATH: with that dockerd; NEWEST_COMPOSE=1: with conda-forge's Compose; needs root)
	scripts/test-only '$(ONLY)' runtimes

first-hour: build package ## Follows README on servers as providers hand them out, and tries a real card's driver (DOCKERD as above; needs root)
	@scripts/setup rented
	cargo test --test netns --features overlay-netns/runtimes -- first_hour:: --nocapture --test-threads 1
	@scripts/kernels 6.12:first-hour

rehearsal: build ## Upgrades Overlay and redeploys applications under load, and counts what clients lose (STEP=name: one step; needs root)
	@scripts/setup labs traefik
	@tests/rehearsal/application/image.sh
	cargo test --bench rehearsal -- $(STEP)

# A storm may draw a node of the last release. AGENTS runs all nodes with a release, as a control.
STEPS ?= 300
SHRINK ?= 20
storm: build ## Takes five agents through random commands and faults (STEPS=N, SEED=N, REPLAY=FILE, SHRINK=MINUTES, AGENTS=COMMIT; needs root)
	@scripts/setup labs
	@scripts/build-old-release $(LAST_RELEASE) >/dev/null
	$(if $(AGENTS),OVERLAY_BIN_DIR=$$(scripts/build-old-release $(AGENTS))) cargo test --bench storm -- \
	  --seed $(SEED) --steps $(STEPS) --shrink $(SHRINK) $(if $(REPLAY),--replay '$(abspath $(REPLAY))')

affected: ## Runs the long suites that the changes since a commit call for (SINCE=COMMIT; DRY=1: only says which, and why)
	@scripts/affected $(if $(DRY),--dry) $(SINCE)

record-interface: build ## Records new commands, flags, settings, routes and JSON fields, which then stay for good
	@scripts/setup test
	OVERLAY_RECORD_INTERFACE=1 cargo test --test interface

reference: ## Writes what is generated from the code: docs/reference
	@scripts/setup build
	OVERLAY_WRITE_REFERENCE=1 cargo test --bin overlayctl --bin overlayd --test interface the_reference_is_current
	OVERLAY_WRITE_REFERENCE=1 cargo test --package overlayd --lib the_reference_is_current

# Named together, the packages share one build of their dependencies.
SIMULATE := cargo test --config profile.release.package.overlay-deploy.opt-level=2 --release --lib -p overlay-core -p overlay-deploy -p overlayd-cluster
sim: setup ## Simulates the gossip of 1,000 nodes, managers with disk and network failures, floating addresses, spares, and deployments
	ADDRESS_HISTORIES=2000 $(SIMULATE) addresses::simulation
	SPARE_HISTORIES=5000 $(SIMULATE) spares::simulation
	ROLLOUT_HISTORIES=10000 $(SIMULATE) rollout::histories -- --nocapture
	$(SIMULATE) a_thousand_nodes -- --test-threads 1 --nocapture
	OVERLAY_SIM_SCHEDULES=$(SCHEDULES) $(SIMULATE) managers_lose_nothing -- --nocapture

fuzz: ## Runs each fuzz target for a while
	@scripts/setup fuzz
	for target in $$(ls tests/fuzz/corpus); do \
	  mkdir -p tests/fuzz/targets/corpus/$$target; \
	  cargo fuzz run -s none --fuzz-dir tests/fuzz/targets $$target \
	    tests/fuzz/targets/corpus/$$target tests/fuzz/corpus/$$target -- -max_total_time=$(FUZZ_SECONDS); \
	done

# Unlike tests, it finds all programs: it runs servers and their load generators, and a wireguard-go with offloads.
BENCH = scripts/as-root env OVERLAY_BIN_DIR=$(RELEASE) \
  "PATH=$(RELEASE)/../machines/wireguard-go/usr/bin:$$PATH:/usr/sbin:/sbin" $(RELEASE)/bench
bench: ## Measures the overlay beside bare hosts, as ratios in one run (ONLY=PART; BESIDE=COMMIT: also that version; needs root)
	@scripts/setup bench
	cargo build --release -p overlay -p overlayd -p overlay-bench --bins
	$(BENCH) $(ONLY)
	case "$$(uname -m):$(ONLY)" in x86_64: | x86_64:ingress) scripts/kernels 6.12:ingress ;; esac
	[ -n '$(ONLY)' ] || for part in reconcile services intent; do $(BENCH) $$part; done
	[ -n '$(ONLY)' ] || cargo test --quiet --release -p overlayd-cluster --lib -- --nocapture --test-threads 1 \
	  managers::tests::fanout gossip::simulation::joiner

check: build ## Checks format, lints, scripts, links, dependencies, called programs, the client for macOS, and that Linux 6.1 loads the BPF programs
	@scripts/setup check
	cargo fmt --all --check
	cargo clippy --all-targets --features root,long,runtimes,kernels -- -D warnings
	scripts/check-bpf
	shellcheck -x $(SCRIPTS)
	/usr/bin/pyflakes3 scripts/check-links examples/hetzner-address-hook
	/usr/bin/mypy --strict --cache-dir=/dev/null --scripts-are-modules scripts/check-links examples/hetzner-address-hook
	scripts/check-page
	scripts/check-links
	scripts/check-deps
	scripts/check-programs
	scripts/check-macos
	scripts/affected --check
	scripts/kernels load

clean: ## Removes what was built
	@cargo clean || { echo 'hint: if labs have left files of root, run: scripts/as-root cargo clean' >&2; exit 1; }
