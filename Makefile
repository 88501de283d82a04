# Everything a developer or a CI needs, as verbs. `make` alone lists them.
SHELL       := /usr/bin/env bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
# Everything is tested as it ships. Only the race detector needs cgo.
export CGO_ENABLED := 0

GO        ?= go
# A supported Go with its security fixes, if one can be had. `make GOTOOLCHAIN=local` always takes the installed one.
ifneq ($(origin GOTOOLCHAIN),command line)
ifneq ($(and $(filter 0,$(MAKELEVEL)),$(filter-out help clean,$(MAKECMDGOALS))),)
SELECTED  := $(shell GO='$(GO)' .ci/toolchain select)
ifneq ($(SELECTED),)
export GOTOOLCHAIN := $(SELECTED)
endif
endif
endif
# Between releases, the number of commits orders the packages: 1.2.0-dev.1500+0123abcd.
COMMIT    := $(shell n=$$(git rev-list --count HEAD 2>/dev/null) && echo ".$$n+$$(git describe --always --abbrev=8 --exclude='*' --dirty=.dirty)")
VERSION   ?= $(patsubst %-dev,%-dev$(COMMIT),$(shell cat internal/buildinfo/VERSION))
LDFLAGS   := -s -w -X main.version=$(VERSION)
PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
# The same flags for builds and tests, so that they share compiled packages. The linker would discard DWARF in both.
# PORTABLE=1 builds the files that macOS gets in place of Linux's own.
SHARED    := -trimpath -gcflags=all=-dwarf=false
export GOFLAGS := $(filter-out $(SHARED),$(shell GOTOOLCHAIN=local $(GO) env GOFLAGS)) $(SHARED)$(if $(PORTABLE), -tags=portable)
# Where .ci/deps puts programs from conda-forge, and where Debian puts nginx, ip and mkfs.
export PATH := $(PATH):$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/tercet/conda/bin:/usr/sbin:/sbin

# Packages whose tests run the binary, and all others.
E2E       = ./test/e2e/... ./test/compat/... ./test/frameworks/... ./test/upgrade/... ./test/deploy/... ./test/monitoring/... ./test/swarm ./test/workers
UNIT      = $(shell GOTOOLCHAIN=$(GOTOOLCHAIN) $(GO) list ./... | grep -vE '/test/(e2e|compat|frameworks|upgrade|deploy|monitoring|swarm|workers)')
# Packages that `make test` leaves to `make test-rest`: the tools, and the internal packages, which the tests of each layer also run.
REST     := /internal/|/tercet/(bench|compat/gateway/bridge|test/)
# The packages in which goroutines share the most state.
CORE     := ./raft/... ./wal ./server/internal/httpconn
# A test that has not ended after this is stuck.
TIMEOUT  ?= 30m
# Parallel tests wait more than they compute: one more at a time than there are processors.
PARALLEL ?= $(shell echo $$(( $$(getconf _NPROCESSORS_ONLN) + 1 )))
# With QUICK, tests take their short samples, and those of these tiers are left out. .ci/tier describes the tiers.
SKIPPED   = slow
# The compiler and the linker are faster when they collect garbage less often.
TOOLEXEC ?= env GOGC=400 GOMEMLIMIT=2GiB
# `make lint` runs go vet.
GOTEST    = $(GO) test -toolexec '$(TOOLEXEC)' -vet=off $(if $(QUICK),-short -skip "$$(.ci/tier $(SKIPPED))") $(TESTFLAGS) -parallel $(PARALLEL) -timeout $(TIMEOUT)
# With TERCET_TEST_RACE the harness builds its own binary.
USE_BUILD = $(if $(TERCET_TEST_RACE)$(TERCET_TEST_BINARY),,TERCET_TEST_BINARY='$(CURDIR)/bin/tercet')

.PHONY: help run kill-leader build dist test test-rest test-processes test-integration test-containers test-all swarm planted unit unit-engine unit-models unit-others e2e race race-core race-compat race-raft race-others lint apidiff vulncheck fuzz \
	bench bench-build bench-report bench-peers bench-core bench-queue bench-valkey bench-gateway bench-lists bench-soak bench-smoke \
	bench-compare deps clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## /{printf "  make %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

run: build ## build, then start three nodes on this machine (Ctrl-C stops them; DEVFLAGS go to `tercet dev`)
	@bin/tercet dev $(DEVFLAGS)

kill-leader: CLONE = .
kill-leader: ## kill the leader of `make run`, which restarts it
	@leader=$$($(CLONE)/bin/tercet cluster status -o json | sed 's/.*"leader":"\([^"]*\)".*/\1/'); \
		test -f "$(CLONE)/tercet-data/$$leader.pid" || { echo 'no leader is running: start `make run` first' >&2; exit 1; }; \
		kill -9 "$$(cat "$(CLONE)/tercet-data/$$leader.pid")"

build: ## build bin/tercet
	@echo 'building bin/tercet; the first time takes a few minutes'
	@$(GO) build -toolexec '$(TOOLEXEC)' -trimpath -ldflags '$(LDFLAGS)' -o bin/tercet ./cmd/tercet

dist: ## archives, .deb and .rpm packages, client libraries and checksums, into dist/ (PLATFORMS=linux/amd64 for one)
	@$(if $(UNPATCHED_GO),,GO='$(GO)' .ci/toolchain check)
	GO='$(GO)' deploy/package/build '$(VERSION)' $(PLATFORMS)

deps: ## install what the integration tests need, or print the command that does
	@.ci/deps

# The build comes first, because concurrent go commands would each compile the same packages.
# Then two jobs, because the engine's tests compute and most others wait.
test test-rest: export TERCET_TEST_ONLY_GO = 1
test: build ## each layer's tests and real clusters; needs only Go (FULL=1 adds test-rest, the slow tests and more seeds)
	@.ci/progress $(MAKE) --no-print-directory -o build -j2 unit-others unit-engine e2e \
		$(if $(FULL),unit-models,QUICK=1 E2E=./test/e2e SELECT=-v)

test-rest: build ## the other tests that need only Go: internal packages, engine invariants, released data, costs, tools
	@.ci/progress $(MAKE) --no-print-directory -o build -j2 unit-others unit-models e2e \
		QUICK=1 E2E="$$($(GO) list $(E2E) | grep -v '/test/e2e$$' | xargs)" SELECT=-e

unit: unit-others unit-engine unit-models ## all unit tests

# The longest packages start first. SELECT is -v to leave out the packages of REST, or -e for only those.
unit-others:
	@$(GOTEST) -p $(PARALLEL) $$(printf '%s\n' ./raft ./compat ./server $(filter-out %/engine,$(UNIT)) $(if $(SELECT),| grep -E $(SELECT) '$(REST)'))

# The engine's tests allocate much and keep little. The limit is for the few that keep more.
unit-engine unit-models: export GOGC = 400
unit-engine unit-models: export GOMEMLIMIT = 768MiB
unit-engine:
	@$(GOTEST) ./engine

# A campaign runs the models at full length without the invariant checks, and the usual sample with them.
unit-models:
	@TERCET_SEED=$(or $(TERCET_SEED),$(if $(TERCET_TEST_ALL),random)) TERCET_TEST_ALL= $(GOTEST) -tags 'invariants$(if $(PORTABLE), portable)' -run "$$(.ci/tier models)" ./engine

e2e: build ## the end-to-end tests that need only Go: real processes, real clients
	@$(USE_BUILD) $(GOTEST) -count=1 $(E2E)

test-processes: deps build ## the integration tests of every CI run: power loss, upgrade, cells, bridge, BullMQ, browser
	tests=$$(.ci/tier processes); $(USE_BUILD) $(GO) test -tags integration -run "$$tests" -vet=off $(TESTFLAGS) \
		-parallel $(PARALLEL) -count=1 -timeout $(TIMEOUT) $$(.ci/tier --packages processes)

test-integration: TIMEOUT = 1h
test-integration: deps build ## tests that are slow or need Node.js, Chromium, Redis or root (PACKAGES=./dir/... for some)
	$(USE_BUILD) .ci/integration -vet=off $(TESTFLAGS) -parallel $(PARALLEL) -count=1 -timeout $(TIMEOUT)

test-containers: build ## the image, Compose and the Helm chart on a private Docker and Kubernetes
	.ci/deps containers
	PATH="$${XDG_CACHE_HOME:-$$HOME/.cache}/tercet/kubernetes/bin:$$PATH" $(USE_BUILD) \
		$(GOTEST) -count=1 -tags integration -run '^TestContainersOn' ./test/deploy -containers

# One package after the other and with -v, so that progress and seeds are seen while a campaign runs.
test-all: export TERCET_TEST_ALL = 1
test-all: TIMEOUT = 12h
test-all: TESTFLAGS = -v -p 1 -count=1 -tags integration
test-all: deps unit e2e ## all tests with fresh seeds and the full counts of crashes and power losses (hours)

swarm: ## random scenarios on real nodes (SEED, MINUTES, BINARY, SHAPE; REPLAY=file runs one again)
	$(if $(BINARY),,$(GO) build -tags pauses -ldflags '$(LDFLAGS)' -o bin/tercet-pauses ./cmd/tercet)
	TERCET_TEST_BINARY='$(abspath $(or $(BINARY),bin/tercet-pauses))' TERCET_SEED=$(or $(SEED),random) \
		$(GO) test -vet=off -tags integration -count=1 -timeout 0 -v ./test/swarm $(if $(REPLAY), \
		-run TestReplay -replay '$(abspath $(REPLAY))', \
		-run TestSwarm -minutes $(or $(MINUTES),$(if $(SEED),0,10)) -shape '$(SHAPE)' -out '$(CURDIR)/bin/swarm') $(if $(TRACE),-requests)

planted: ## which suite finds each planted bug (BUGS=a,b for some; MINUTES for each, 10 by default)
	$(GO) test -vet=off -count=1 -timeout 0 -v ./test/planted -run TestPlanted -bugs '$(BUGS)' -minutes $(or $(MINUTES),10)

race: deps ## unit tests under the race detector
	@$(MAKE) --no-print-directory -j2 race-others race-compat race-raft

race-core race-others race-compat race-raft: export CGO_ENABLED = 1
race-core: QUICK = 1
race-core: SKIPPED = slow unraced
race-core: ## the log, replication and connection handling under the race detector
	@$(GOTEST) -race $(CORE)

race-others:
	@$(GOTEST) -race -short -p 1 $(filter-out %/engine tercet.dev/tercet/compat% tercet.dev/tercet/raft%,$(UNIT))

race-raft:
	@$(GOTEST) -race -short -p 1 ./raft/...

# With the tests that need Redis, which are most of the gateway's and the pass-through's.
race-compat:
	$(GOTEST) -race -short -p 1 -tags integration ./compat/...
	$(GOTEST) -race -short -run "$$(.ci/tier concurrent)" ./engine

lint: ## golangci-lint, which includes go vet, test/ifinit, and the console's linter and type checker
	.ci/lint

apidiff: ## check the public Go API against the last release
	.ci/apidiff

vulncheck: ## known vulnerabilities that the code can reach, in Go and the dependencies (reads vuln.go.dev)
	"$$(.ci/tool golang.org/x/vuln/cmd/govulncheck v1.11.0)" ./...

fuzz: ## every fuzz target for 10 s each (FUZZTIME=10m for longer)
	.ci/fuzz

bench: build ## throughput, latency and durability of three local nodes, in about a minute
	@bin/tercet bench summary $(BENCHFLAGS)

bench-build: build ## build what the other bench targets run: NATS and the runner of the peers
	cd bench/peers && $(GO) build -trimpath -o ../../bin/tercet-peers .
	cd bench/peers && $(GO) build -trimpath -o ../../bin/tercet-gojobs ./gojobs
	cd bench/peers && $(GO) build -trimpath -o ../../bin/nats-server github.com/nats-io/nats-server/v2

bench-report: bench-build ## Tercet beside its peers, into bench/report (allow an hour; FULL=1 for a longer run, BENCHFLAGS for more)
	.ci/deps report
	bin/tercet-peers report $(if $(FULL),-full) $(BENCHFLAGS)

bench-peers: bench-build ## one further benchmark: NAME=core, valkey, gateway, queue, lists or soak (see bench/README.md)
	bin/tercet-peers $(or $(NAME),$(error name a benchmark, as in: make bench-peers NAME=lists)) $(if $(FULL),-full) $(BENCHFLAGS)

bench-core bench-valkey bench-gateway bench-queue bench-lists bench-soak: bench-%:
	@$(MAKE) --no-print-directory bench-peers NAME=$*

bench-smoke: bench-build ## a minute of every driver, every peer, kills and pauses: do they work?
	.ci/deps smoke
	cd bench/peers && $(GO) test .
	bin/tercet-peers smoke $(BENCHFLAGS)

bench-compare: ## the Go benchmarks of wal, codec, engine and RESP, here and at BASE=rev, compared by benchstat
	.ci/bench-compare $(BASE)

clean: ## remove what the other targets made, the data of `make run` included
	rm -rf bin dist tercet-data clients/js/build {clients/js,test/e2e/clients,test/e2e/orms,test/e2e/orms/drizzle1,test/e2e/sdk,test/e2e/push,test/compat/node,test/frameworks/bullmq,test/deploy/*,server/internal/console,examples/contact-form,examples/workflow}/node_modules \
		examples/workflow/{.swc,.well-known}
