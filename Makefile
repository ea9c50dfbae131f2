# Commands for people and CI. Each installs what it needs.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

# `make sim` and `make chaos` try other faults each time. SEED=N repeats a run.
seed := $(or $(SEED),$(shell echo $$((RANDOM * 32768 + RANDOM))))

.PHONY: help
help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@. scripts/env && echo "  (build output: $$CARGO_BUILD_BUILD_DIR)"

.PHONY: setup
setup: ## Install what is missing to build, and compile RocksDB once
	@scripts/setup build
	@scripts/rocksdb

.PHONY: build
build: ## Build bin/sidelock
	@scripts/build

.PHONY: run
run: build ## Build and start a cluster of one node with a sidecar on http://localhost:5625
	@exec bin/sidelock dev

PREFIX ?= /usr/local

# Does not build as root: after `make build`, `sudo make install` only copies.
.PHONY: install
install: $(if $(SUDO_USER),,build) ## Install the binary: make install PREFIX=~/.local, or make build && sudo make install
	@[ -x bin/sidelock ] || { echo "bin/sidelock is missing: run make build first, without sudo" >&2; exit 1; }
	mkdir -p "$(DESTDIR)$(PREFIX:~/%=$(HOME)/%)/bin"
	install -m 755 bin/sidelock "$(DESTDIR)$(PREFIX:~/%=$(HOME)/%)/bin/sidelock"

.PHONY: test
test: setup ## Run all tests except the slow ones
	@scripts/test

.PHONY: check
check: setup ## Run before a commit: format, lint, tests, short simulations and the contract
	@scripts/check

.PHONY: lint
lint: setup ## Run the linters and type checkers
	@scripts/lint

.PHONY: slow
slow: setup ## Run the slow tests
	@scripts/test --slow

.PHONY: sim
sim: setup ## Simulate sidecars and whole clusters under faults: make sim SEEDS=5000 SEED=0
	@echo "to repeat this run: make sim SEEDS=$(or $(SEEDS),1000) SEED=$(seed)"
	@SIDELOCK_TEST_BUILD=simulation scripts/simulation/sim $(or $(SEEDS),1000) $(seed)
	@scripts/simulation/quorum --search $(or $(SEEDS),1000) $(seed)

.PHONY: mutants
mutants: setup ## Check that the tests find each of the deliberate bugs (src/mutants/lib.rs)
	@scripts/simulation/mutants

.PHONY: chaos
chaos: build ## Kill and pause real processes for ten minutes, then run all gray failures: make chaos SECONDS=600 SEED=1
	@echo "to repeat these faults: make chaos SECONDS=$(or $(SECONDS),600) SEED=$(seed)"
	@SIDELOCK_CHAOS_SECONDS=$(or $(SECONDS),600) SIDELOCK_CHAOS_LOCKS=24 SIDELOCK_SEED=$(seed) \
		scripts/test --test chaos -- --ignored --nocapture no_guarantee_breaks
	@SIDELOCK_SEED=$(seed) scripts/process/gray bin/sidelock all

.PHONY: micro
micro: setup ## Compare single functions with the stored baseline: make micro STORE=1 stores a new one
	@scripts/micro $(if $(STORE),--store)

.PHONY: flame
flame: build ## Draw flame graphs of sidecar, leader and follower (target/flame/flame-*.svg)
	@scripts/setup flame
	. scripts/env && cargo run --locked --package sidelock-loadtest -- flame --sidelock bin/sidelock

.PHONY: demo
demo: build ## Run a demo: twelve workers, a leader that is killed, a late write that is refused
	@scripts/setup demo
	@demo/run bin/sidelock

.PHONY: release
release: build ## Build bin/sidelock-release, fully optimised (20 to 40 minutes; SIDELOCK_PGO=no halves that)
	@scripts/packaging/release

ARCHITECTURES ?= amd64 arm64

.PHONY: dist
dist: build ## Build everything that a release has into dist/, with checksums: make dist ARCHITECTURES="amd64 arm64"
	for architecture in $(ARCHITECTURES); do scripts/packaging/release $$architecture; done
	rm -rf dist
	. scripts/packaging/architectures; binaries=$$(for architecture in $(ARCHITECTURES); do release_binary $$architecture; done); \
		for binary in $$binaries; do scripts/packaging/server dist $$binary; scripts/packaging/pip-npm dist $$binary; done; \
		scripts/packaging/image dist $$binaries
	for language in python typescript rust go java; do scripts/packaging/$$language dist; done
	cd dist && find . -type f ! -path ./SHA256SUMS -print0 | LC_ALL=C sort -z | xargs -0 sha256sum >SHA256SUMS

.PHONY: ui
ui: build ## Test the web page in Chromium: make ui IMAGES=1 renews the pictures in the docs
	@scripts/process/ui bin/sidelock $(if $(IMAGES),--images docs/images)

.PHONY: alerts
alerts: ## Test the alerts, and that each has a runbook
	@scripts/deploy/alerts

.PHONY: dashboard
dashboard: build ## Test the queries of the dashboard and the commands of the runbooks on a real cluster
	@scripts/deploy/dashboard bin/sidelock

.PHONY: docker
docker: build ## Build the image and test docker/compose.yaml while nodes are killed and cut off
	@scripts/deploy/docker

.PHONY: guide
guide: build ## Run every program of the guides in docs/
	@scripts/process/guide bin/sidelock
	@scripts/process/proxies bin/sidelock

.PHONY: chart
chart: build ## Test the Helm chart
	@scripts/deploy/chart bin/sidelock

.PHONY: test-k8s
test-k8s: build ## Run the manual's procedures in a real Kubernetes, as root: make test-k8s PARTS=all|ci|PART...
	@scripts/deploy/k8s bin/sidelock $(or $(PARTS),all)

.PHONY: test-cross
test-cross: build ## Build the release for the other of amd64 and arm64, and test it in QEMU
	@scripts/deploy/cross bin/sidelock

.PHONY: portable
portable: setup ## Test the implementation for macOS on Linux, and type-check Sidelock for macOS
	@scripts/process/portable
	@scripts/process/macos

.PHONY: bench
bench: build ## Compare with etcd, Redis, ZooKeeper and others: make bench FORM=quick|contention|figures|full
	@scripts/bench $(or $(FORM),quick)

.PHONY: compare
compare: $(if $(filter checkout,$(OLD) $(or $(NEW),checkout)),build) ## Find ordinary apps that run worse than on an earlier release: make compare OLD=0.5.0 ROWS="batches election"
	@loadtest/compare/main.py $(if $(OLD),--old "$(OLD)") $(if $(NEW),--new "$(NEW)") $(ROWS)

.PHONY: openapi
openapi: build ## Generate openapi/sidelock.json and openapi/node.json from the code
	@mkdir -p openapi
	bin/sidelock openapi > openapi/.new && mv -f openapi/.new openapi/sidelock.json
	bin/sidelock openapi --node > openapi/.new && mv -f openapi/.new openapi/node.json

.PHONY: reference
reference: setup ## Generate the commands, settings, limits and metrics in docs/reference from the code
	@REWRITE=1 scripts/test --test reference

.PHONY: clean
clean: ## Remove the binary and the build output (RocksDB stays compiled)
	. scripts/env && cargo clean --workspace
	rm -rf bin target
