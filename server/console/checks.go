package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/internal/contract/finding"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
)

const (
	// The pause between runs of the checks is at least checksPauseFactor times the length of the last, within these bounds.
	checksPauseMin, checksPauseMax = 2 * time.Second, time.Minute
	checksPauseFactor              = 10
	checksTimeout                  = 2 * time.Minute
	// checksOverdue is how long after that pause a request still gets the old findings while new ones are made.
	checksOverdue = 15 * time.Second
)

// findings returns the results of the checks that p may see, worst first, or false while there are none for the present leader, members
// and cells.
func (c *Console) findings(p *auth.Principal) ([]finding.Finding, bool) {
	const access = server.Admin | server.Monitor
	if !p.AllowsSome(access) {
		return nil, true
	}
	status := c.node.Status()
	topology := fmt.Sprint(status.Leader, status.Health, status.InSync, cellsStatusOf(c.outline()))
	for _, n := range status.Nodes {
		topology += fmt.Sprint(n.ID, n.Unreachable)
	}
	all, known := c.checks.latest(topology)
	return slices.DeleteFunc(slices.Clone(all), func(f finding.Finding) bool { return !p.AllowsPattern(access, f.Topic) }), known
}

// withFindings replaces h by the worst finding, unless h is more serious.
func (h health) withFindings(findings []finding.Finding, known bool) health {
	switch worst := cmp.Or(findings...); {
	case worst.Status == finding.Failure:
		return health{levelCritical, worst.Message, worst.Fix}
	case worst.Status == finding.Warning && h.Level != levelCritical:
		return health{levelWarning, worst.Message, worst.Fix}
	case !known && h.Level == levelOK:
		h.Detail = "The other checks are running."
	}
	return h
}

// checks runs the health checks in the background while somebody asks for them. All requests share one run.
type checks struct {
	diagnose func(context.Context) ([]finding.Finding, error)
	running  sync.WaitGroup

	mu       sync.Mutex
	closed   bool
	topology string
	cancel   context.CancelFunc // of the run in progress, or nil
	findings []finding.Finding
	known    bool
	due      time.Time
}

// latest returns the last findings without waiting. A change of topology discards them and starts the checks again.
func (c *checks) latest(topology string) (findings []finding.Finding, known bool) {
	if c.diagnose == nil {
		return nil, true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if topology != c.topology || c.cancel == nil && time.Since(c.due) > checksOverdue {
		c.abandon()
		c.topology, c.findings, c.known, c.due = topology, nil, false, time.Time{}
	}
	if c.cancel == nil && !c.closed && !time.Now().Before(c.due) {
		ctx, cancel := context.WithCancel(context.Background())
		c.cancel = cancel
		c.running.Go(func() { c.run(ctx) })
	}
	return c.findings, c.known
}

func (c *checks) run(ctx context.Context) {
	start := time.Now()
	limited, cancel := context.WithTimeout(ctx, checksTimeout)
	defer cancel()
	findings, err := c.diagnose(limited)
	if err != nil {
		findings = []finding.Finding{{Check: "doctor", Status: finding.Warning, Message: "the checks did not finish: " + err.Error(), Fix: "run `tercet doctor`"}}
	}
	slices.SortStableFunc(findings, func(a, b finding.Finding) int { return rank(a) - rank(b) })
	c.mu.Lock()
	defer c.mu.Unlock()
	if ctx.Err() == nil {
		c.abandon()
		c.findings, c.known = findings, true
		pause := max(checksPauseFactor*time.Since(start), checksPauseMin)
		c.due = time.Now().Add(min(pause, checksPauseMax))
	}
}

// rank orders findings by severity. The many passed checks of single cells come last.
func rank(f finding.Finding) int {
	order := []finding.Status{finding.Failure, finding.Warning, finding.OK}
	if f.Status == finding.OK && f.Cell != nil {
		return len(order)
	}
	return slices.Index(order, f.Status)
}

// abandon ends the run in progress, if any. The caller holds c.mu.
func (c *checks) abandon() {
	if c.cancel != nil {
		c.cancel()
		c.cancel = nil
	}
}

func (c *checks) close() {
	c.mu.Lock()
	c.closed = true
	c.abandon()
	c.mu.Unlock()
	c.running.Wait()
}
