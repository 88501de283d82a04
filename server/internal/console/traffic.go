package console

import (
	"cmp"
	"context"
	"encoding/json"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
)

const (
	busiestCommandsMax = 8
	// withoutClients is the question that asks a node for the counters of its Valkey port only.
	withoutClients = "without clients"
)

// traffic turns the command counters of all nodes' Valkey ports into the cluster's rates.
//
// Every node samples all nodes. So a page waits for none, and the chart keeps the past traffic of a node that fails.
type traffic struct {
	mu sync.Mutex
	// counters has the last response of each node.
	counters map[string]commandCounters
	latest   trafficSample
	history  []point
}

type commandCounters struct {
	at    time.Time
	calls map[string]uint64
}

// trafficSample describes the Valkey ports of the cluster since the previous sample. It is immutable.
type trafficSample struct {
	CommandRate float64       `json:"commandRate"`
	Connections int           `json:"connections"`
	Busiest     []commandRate `json:"busiest"`
	// Missing lists the nodes that did not respond.
	Missing []string `json:"missing"`
	// used is set if a node has counted a command. A connection alone may be a connector's probe.
	used bool
}

type commandRate struct {
	Command string  `json:"command"`
	Rate    float64 `json:"rate"`
}

// sampleTraffic has a goroutine of its own, because it waits for a silent node.
func (c *Console) sampleTraffic(ctx context.Context) {
	for {
		began := time.Now()
		if slices.ContainsFunc(c.node.Status().Nodes, func(n raft.NodeStatus) bool { return n.Valkey != "" }) {
			c.traffic.record(began, askMembers[*advice.Activity](c, subjectValkey, []byte(withoutClients)))
		}
		if !syncutil.Sleep(ctx, sampleInterval-time.Since(began)) {
			return
		}
	}
}

func (t *traffic) record(at time.Time, replies []reply[*advice.Activity]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var sample trafficSample
	counters, rates, measured := map[string]commandCounters{}, map[string]float64{}, false
	for _, r := range replies {
		if r.err == nil && r.value == nil { // it has no Valkey port
			continue
		}
		if r.err != nil {
			sample.Missing = append(sample.Missing, r.node.ID)
			continue
		}
		counters[r.node.ID] = commandCounters{at, r.value.Calls}
		sample.Connections += r.value.Connections
		sample.used = sample.used || len(r.value.Calls) > 0
		if before, known := t.counters[r.node.ID]; known {
			addRates(rates, before, counters[r.node.ID])
			measured = true
		}
	}
	for command, rate := range rates {
		sample.CommandRate += rate
		sample.Busiest = append(sample.Busiest, commandRate{command, rate})
	}
	slices.SortFunc(sample.Busiest, func(a, b commandRate) int {
		return cmp.Or(cmp.Compare(b.Rate, a.Rate), strings.Compare(a.Command, b.Command))
	})
	sample.Busiest = sample.Busiest[:min(len(sample.Busiest), busiestCommandsMax)]
	t.counters, t.latest = counters, sample
	if measured {
		t.history = append(t.history, point{At: at.UnixMilli(), CommandRate: math.Round(sample.CommandRate*100) / 100})
		t.history = t.history[max(len(t.history)-int(historySpan/sampleInterval), 0):]
	}
}

// addRates adds one node's calls per second to those of each command.
func addRates(rates map[string]float64, before, now commandCounters) {
	for command, calls := range now.calls {
		if calls >= before.calls[command] { // otherwise a restart or CONFIG RESETSTAT has cleared the counter
			calls -= before.calls[command]
		}
		if calls > 0 {
			rates[command] += float64(calls) / now.at.Sub(before.at).Seconds()
		}
	}
}

func (t *traffic) current() trafficSample {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.latest
}

func (t *traffic) points() []point {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.history)
}

func (c *Console) answerTraffic([]byte) ([]byte, error) { return json.Marshal(c.traffic.points()) }

var trafficCharts = []chartSpec{
	{"commands", []chartLine{{"commands", func(p *point) float64 { return p.CommandRate }}}, countAxis},
}

func (c *Console) serveTrafficHistory(call *server.Call) (any, error) {
	return chartsOf(call, trafficCharts, func() ([]point, error) {
		return c.backfilled(c.traffic.points(), backfill{subject: subjectTraffic}), nil
	})
}

// valkeySummary is the Valkey port's part of the overview.
type valkeySummary struct {
	trafficSample
	Keys int `json:"keys"`
}

// summariseValkey returns nil if there is no sign of a Valkey client. Each topic is also a key.
func (c *Console) summariseValkey(topics int) *valkeySummary {
	s := valkeySummary{c.traffic.current(), c.node.Keyspace().Keys}
	if !s.used && s.Keys <= topics {
		return nil
	}
	return &s
}
