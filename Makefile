# Everything a developer or a CI needs, as verbs. `make` alone lists them.
SHELL       := /usr/bin/env bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
# Everything is tested as it ships. Only the race detector needs cgo.
export CGO_ENABLED := 0

GO       ?= go
VERSION  ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
LDFLAGS  := -s -w -X main.version=$(VERSION)
# Packages with unit tests; the end-to-end tests run afterwards and alone, since they time real processes.
UNIT      = $(shell $(GO) list ./... | grep -v -e '/test/e2e' -e '/test/compat' -e '/test/upgrade')
# A test that has not ended after this is stuck.
TIMEOUT  ?= 30m
# Tests of a package that run beside each other wait more than they compute: one more at a time than there are processors.
PARALLEL ?= $(shell echo $$(( $$(getconf _NPROCESSORS_ONLN) + 1 )))

.PHONY: help run build test test-integration test-all unit e2e race lint apidiff fuzz bench bench-build bench-baseline bench-report \
	bench-core bench-queue bench-valkey bench-gateway bench-smoke bench-compare deps clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## /{printf "  make %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

run: build ## build, then start three nodes on this machine (Ctrl-C stops them)
	@bin/tercet dev

build: ## build bin/tercet
	$(GO) build -trimpath -ldflags '$(LDFLAGS)' -o bin/tercet ./cmd/tercet

deps: ## install what the integration tests need, or print the command that does
	@.ci/deps

test: export TERCET_TEST_ONLY_GO = 1
test: unit e2e ## unit tests and end-to-end tests that need only Go

# The checks of the engine's invariants look at the whole state after every entry: a sample will do, in campaigns too.
unit:
	$(GO) test $(TESTFLAGS) -parallel $(PARALLEL) -timeout $(TIMEOUT) $(UNIT)
	TERCET_TEST_ALL= $(GO) test $(TESTFLAGS) -timeout $(TIMEOUT) -tags invariants -run 'Model|Scenarios' ./engine

e2e: ## the end-to-end part of `make test`: three real processes, real clients
	$(GO) test $(TESTFLAGS) -parallel $(PARALLEL) -count=1 -timeout $(TIMEOUT) ./test/e2e/... ./test/compat/... ./test/upgrade/...

test-integration: deps ## tests that are slow or need Node.js, Chromium, Redis or root (PACKAGES=./dir/... for some)
	.ci/integration $(TESTFLAGS) -parallel $(PARALLEL) -count=1 -timeout $(TIMEOUT)

# One package after the other and with -v, so that progress and seeds are seen while a campaign runs.
test-all: export TERCET_TEST_ALL = 1
test-all: TIMEOUT = 12h
test-all: TESTFLAGS = -v -p 1 -count=1 -tags integration
test-all: deps unit e2e ## all tests with fresh seeds and the full counts of crashes and power losses (hours)

# -short: the engine's models, on one goroutine, take ten times as long here and show nothing more.
race: deps ## unit tests under the race detector
	CGO_ENABLED=1 $(GO) test -race -short -tags integration -timeout 40m $(UNIT)

lint: ## go vet, and golangci-lint at its pinned version
	$(GO) vet -tags integration ./...
	.ci/lint

apidiff: ## check the exported Go API against the last release
	.ci/apidiff

fuzz: ## every fuzz target for 10 s each (FUZZTIME=10m for longer)
	.ci/fuzz

bench: build ## publish at full speed to three local nodes, with a disk probe of the same minute
	bin/tercet bench publish --via leader --publishers 256 --size 1024

bench-build: build ## build what the other bench targets run: the baseline, NATS, and the runner of the peers
	cd bench/baseline && $(GO) build -trimpath -o ../../bin/tercet-baseline .
	cd bench/peers && $(GO) build -trimpath -o ../../bin/tercet-peers .
	cd bench/peers && $(GO) build -trimpath -o ../../bin/nats-server github.com/nats-io/nats-server/v2

bench-baseline: bench-build ## the same beside the same engine on hashicorp/raft-wal and the stock transport, in turn
	bin/tercet bench publish --via leader --publishers 256 --size 1024 --baseline --baseline-binary bin/tercet-baseline

bench-report: bench-build ## Tercet beside its peers, into bench/report (40 minutes; FULL=1 for all of it, BENCHFLAGS for more)
	bin/tercet-peers report $(if $(FULL),-full) $(BENCHFLAGS)

bench-core: bench-build ## the goals of the core as a table, into bench/report (10 minutes)
	bin/tercet-peers core $(if $(FULL),-full) $(BENCHFLAGS)

bench-valkey: bench-build ## the goals of the Valkey port against Redis, into bench/report (10 minutes)
	bin/tercet-peers valkey $(if $(FULL),-full) $(BENCHFLAGS)

bench-gateway: bench-build ## what gateway, bridge and pass-through cost beside a real server, into bench/report (6 minutes)
	bin/tercet-peers gateway $(BENCHFLAGS)

bench-queue: bench-build ## the figures of pushes, large messages, keys, delays, groups and topics, into bench/report (6 minutes)
	bin/tercet-peers queue $(if $(FULL),-full) $(BENCHFLAGS)

bench-smoke: bench-build ## a minute of every driver, every peer, kills and pauses: do they work?
	.ci/deps smoke
	cd bench/peers && $(GO) test .
	bin/tercet-peers smoke $(BENCHFLAGS)

bench-compare: ## the Go benchmarks of wal, codec, engine and RESP, here and at BASE=rev, compared by benchstat
	.ci/bench-compare $(BASE)

clean: ## remove what the other targets made, the data of `make run` included
	rm -rf bin dist tercet-data {test/e2e/sdk,test/e2e/push,test/compat/node,examples/contact-form}/node_modules
