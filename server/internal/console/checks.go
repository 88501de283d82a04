package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/doctor/finding"
)

const (
	// The pause between runs of the checks is at least checksPauseFactor times the length of the last, within these bounds.
	checksPauseMin, checksPauseMax = 2 * time.Second, time.Minute
	checksPauseFactor              = 10
	checksTimeout                  = 2 * time.Minute
	// checksOverdue is how long after that pause a request still gets the old findings while new ones are made.
	checksOverdue = 15 * time.Second
)

// findings returns the results of the checks, worst first, or false while there are none for the present leader, members and cells.
func (c *Console) findings() ([]finding.Finding, bool) {
	status := c.node.Status()
	var topology strings.Builder
	fmt.Fprint(&topology, status.Leader, status.Health, status.InSync, cellsStatusOf(c.outline()))
	for _, n := range status.Nodes {
		fmt.Fprint(&topology, n.ID, n.Unreachable)
	}
	return c.checks.latest(topology.String())
}

// A linkedFinding has the address of the page that shows its subject.
type linkedFinding struct {
	finding.Finding
	Link string `json:"link"`
}

// visibleTo returns the findings that p may see.
func visibleTo(p *auth.Principal, findings []finding.Finding) (visible []linkedFinding) {
	for _, f := range findings {
		if p.AllowsPattern(server.Admin|server.Monitor, f.Topic) {
			visible = append(visible, linkedFinding{f, linkTo(f)})
		}
	}
	return visible
}

// checkPages has the page of each check that does not concern the cluster's nodes.
var checkPages = map[string]string{
	"groups": "topics", "losses": "topics", "endpoints": "subscriptions", "deployments": "subscriptions", "schedules": "schedules",
	"dead-letters": "dead-letters", "cells": "cells", "balancer": "cells", "routes": "cells", "valkey": "valkey", "jobs": "jobs",
}

func linkTo(f finding.Finding) string {
	switch {
	case strings.Contains(f.Group, "\uFFFD"): // a binary name does not survive the JSON that the checks read
		return "#/topics/" + escape(f.Topic)
	case f.Group != "" && f.Check == "dead-letters":
		return "#/topics/" + escape(f.Topic) + "/groups/" + escape(f.Group) + "/dead-letters"
	case f.Group != "":
		return "#/topics/" + escape(f.Topic) + "/groups/" + escape(f.Group)
	case f.Cell != nil:
		return "#/cells"
	}
	return "#/" + cmp.Or(checkPages[f.Check], "cluster")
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
