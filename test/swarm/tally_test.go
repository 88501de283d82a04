package swarm

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
)

// rules lists the rules of test/DESIGN.md. "valkey" stands for each valkey-COMMAND.
var rules = strings.Fields(`lost unreported overcounted acknowledged corrupt refused removed duplicate redelivered lease early
	receipt retry last-delivery setting order concurrency rate push-rate paused retention deployment revoked jobs watch valkey tick date
	stale expiry pipeline key unpushed timeline notice batch doctor isolation workers connector unhealed stuck nodes intact`)

// A tally counts how often each rule had something to check.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(rule string, n int) {
	if !slices.Contains(rules, rule) {
		panic("unlisted rule " + rule)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = map[string]int{}
	}
	t.counts[rule] += n
}

// applies counts a check if the rule's precondition holds, and returns that.
func (t *tally) applies(rule string, precondition bool) bool {
	if precondition {
		t.add(rule, 1)
	}
	return precondition
}

// unchecked returns the rules that never applied.
func (t *tally) unchecked() []string {
	return slices.DeleteFunc(slices.Clone(rules), func(rule string) bool { return t.counts[rule] > 0 })
}

func (t *tally) String() string {
	var all []string
	for _, rule := range rules {
		all = append(all, fmt.Sprint(rule, " ", t.counts[rule]))
	}
	return "checks: " + strings.Join(all, ", ")
}

func TestRuleWithoutItsPreconditionIsUnchecked(t *testing.T) {
	var checks tally
	for _, rule := range rules {
		checks.applies(rule, rule != "order")
	}
	if got := checks.unchecked(); !slices.Equal(got, []string{"order"}) {
		t.Errorf("unchecked: %v, want only order", got)
	}
}
