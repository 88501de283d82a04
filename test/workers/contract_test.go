// Package workers is the black-box test of the contract that every worker and sender meets, whatever its language.
//
// An implementation is two programs. Both get TERCET_URL, TERCET_TOKEN, CONTRACT_TOPIC and sometimes TERCET_PREVIEW.
//
// The worker also gets CONTRACT_GROUP, CONTRACT_CONCURRENCY, CONTRACT_LEASE_SECONDS, CONTRACT_SHUTDOWN_SECONDS and sometimes
// CONTRACT_START. Its handler posts the payload to CONTRACT_HANDLER_URL?id=ID&count=DELIVERIES and waits. It returns after 200, and
// otherwise fails with the response's text. The error is final if that text starts with "final", and a snooze of one second if it starts
// with "snooze".
//
// The sender sends each line of its input as JSON, and then prints "ok", or "error" and the cause. That has the word
// "unknown" if the message may be stored.
package workers

import (
	"slices"
	"sync"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// A program says how to run an implementation.
type program struct {
	dir            string
	env            []string
	worker, sender []string
	// frame is the place in the user's code that a recorded failure must name.
	frame string
	// parsesJSON is set if the handler gets a parsed payload, so that another body fails before it.
	parsesJSON bool
	// cancels is set if a running handler can be cancelled, which ends its request.
	cancels bool
	// noBuffer is set if it never receives ahead.
	noBuffer bool
	// previewByOption is set if the preview's name is an option, for which empty means production.
	previewByOption bool
	// plainSDK is set for the unmodified SDK, which neither retries nor reads TERCET_CA.
	plainSDK bool
	// only, if set, names the scenarios of a variant that shares the rest of its code with another implementation.
	only []string
}

func (p program) runs(s scenario) bool { return p.only == nil || slices.Contains(p.only, s.name) }

// implementations has the function that prepares each one. Each language's file adds its own.
var implementations = map[string]func(testing.TB) program{}

type scenario struct {
	name string
	run  func(*rig)
}

// scenarios run on a single node, which holds no election, so only their own faults can repeat a message. The longest come first.
var scenarios = []scenario{
	{"silent-node", silentNode},
	{"alone-without-new-jobs", aloneWithoutNewJobs},
	{"alone-after-running-job", aloneAfterRunningJob},
	{"proven-culprit", provenCulprit},
	{"one-suspect", oneSuspect},
	{"bad-responses", badResponses},
	{"long-handler", longHandler},
	{"killed-with-buffer", killedWithBuffer},
	{"cancelled-in-buffer", cancelledInBuffer},
	{"buffer-behind-slow-job", bufferBehindSlowJob},
	{"buffer-at-stop", bufferAtStop},
	{"lost-lease", lostLease},
	{"cancelled-job", cancelledJob},
	{"snoozed-job", snoozedJob},
	{"redriven-job", redrivenJob},
	{"killed-worker", killedWorker},
	{"killing-job", killingJob},
	{"last-delivery", lastDelivery},
	{"drain", drain},
	{"concurrency", concurrency},
	{"failures", failures},
	{"final-error", finalError},
	{"unparsable-body", unparsableBody},
	{"acknowledgements", acknowledgements},
	{"stop-during-receive", stopDuringReceive},
	{"coalesced", coalesced},
	{"shutdown-timeout", shutdownTimeout},
	{"interrupted-only-delivery", interruptedOnlyDelivery},
	{"broken-node", brokenNode},
	{"retried-send", retriedSend},
	{"renamed-handler", renamedHandler},
	{"handler-with-start", handlerWithStart},
	{"preview", previewTopics},
	{"unnamed-preview", unnamedPreview},
	{"rejected", rejected},
}

// scenariosAtOnce bounds the processes of one implementation.
const scenariosAtOnce = 5

// The subtests mostly wait, and must overlap to share the faults, so they run in goroutines and not within the limit of -parallel.
func TestContract(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	calm := startCluster(t, harness.Options{Nodes: 1})
	shared := &faults{cluster: startCluster(t, harness.Options{}), over: make(chan struct{}), ledgers: map[*rig]*ledger{}}
	var running, joining sync.WaitGroup
	defer running.Wait()
	joining.Add(len(implementations))
	for name, prepare := range implementations {
		joined := sync.OnceFunc(joining.Done)
		running.Go(func() {
			defer joined()
			t.Run(name, func(t *testing.T) {
				p := prepare(t)
				var subtests sync.WaitGroup
				defer subtests.Wait()
				subtests.Go(func() {
					defer joined()
					t.Run("faults", func(t *testing.T) { shared.endure(newRig(t, shared.cluster, p), joined) })
				})
				joining.Wait() // the cluster's faults take longest, so they begin first
				turns := make(chan struct{}, scenariosAtOnce)
				for _, s := range slices.Concat(scenarios, silenceScenarios) {
					if !p.runs(s) {
						continue
					}
					turns <- struct{}{}
					subtests.Go(func() {
						defer func() { <-turns }()
						t.Run(s.name, func(t *testing.T) { s.run(newRig(t, calm, p)) })
					})
				}
			})
		})
	}
	joining.Wait()
	shared.inject(t)
}

// TestRenewalsAndRetries is the part of TestContract that every CI run has.
//
//tier:processes
func TestRenewalsAndRetries(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := startCluster(t, harness.Options{Nodes: 1})
	var running sync.WaitGroup
	defer running.Wait()
	for name, prepare := range implementations {
		running.Go(func() {
			t.Run(name, func(t *testing.T) {
				p := prepare(t)
				t.Run("long-handler", func(t *testing.T) { longHandler(newRig(t, c, p)) })
				t.Run("final-error", func(t *testing.T) { finalError(newRig(t, c, p)) })
				t.Run("retried-send", func(t *testing.T) { retriedSend(newRig(t, c, p)) })
				for _, s := range silenceScenarios[:3] {
					if p.runs(s) {
						t.Run(s.name, func(t *testing.T) { s.run(newRig(t, c, p)) })
					}
				}
			})
		})
	}
}
