package control

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

func TestUnknownOutcomeIsNotAConflict(t *testing.T) {
	unknown := errs.Of(errs.OutcomeUnknown)
	for err, want := range map[error]bool{errOvertaken: true, notDone(errOvertaken): true, unknown: false, notDone(unknown): false} {
		if overtaken(err) != want {
			t.Errorf("%v: overtaken is %t", err, !want)
		}
	}
}

func TestChoose(t *testing.T) {
	busy, full, idle, half := pressure{cpu: 1.2}, pressure{cpu: 0.2, disk: 1.1}, pressure{cpu: 0.1}, pressure{cpu: 0.7}
	in0, over01 := route.In(0), route.In(0).Over([]route.Cell{0, 1}, wire.KeysIdempotency)
	for name, c := range map[string]struct {
		route route.Route
		keys  string
		share float64
		load  []pressure
		want  string // the open cells, or "" for a refusal
	}{
		"most of the load is spread":        {route.Route{Placement: in0}, wire.KeysIdempotency, 0.9, []pressure{busy, idle, half}, "[0 1 2]"},
		"a spread grows":                    {route.Route{Placement: over01, ChangedAt: time.Now()}, wire.KeysIdempotency, 0.9, []pressure{busy, busy, idle}, "[0 1 2]"},
		"spread over all that have room":    {route.Route{Placement: over01}, wire.KeysIdempotency, 0.9, []pressure{busy, idle, busy}, ""},
		"message keys":                      {route.Route{Placement: in0}, wire.KeysHome, 0.9, []pressure{busy, idle, idle}, ""},
		"a part moves to the emptiest":      {route.Route{Placement: in0}, wire.KeysHome, 0.3, []pressure{busy, half, idle}, "[2]"},
		"not to where it would be too much": {route.Route{Placement: in0}, wire.KeysHome, 0.3, []pressure{busy, half, half}, ""},
		"not again soon":                    {route.Route{Placement: in0, ChangedAt: time.Now()}, wire.KeysHome, 0.3, []pressure{busy, idle, idle}, ""},
		"a full disk is left":               {route.Route{Placement: in0}, wire.KeysIdempotency, 0.9, []pressure{full, idle, half}, "[1]"},
		"a draining cell is no reason":      {route.Route{Placement: route.In(1), Draining: []route.Cell{0}}, wire.KeysHome, 0.9, []pressure{busy, idle, idle}, "[1]"},
	} {
		all := map[route.Cell]pressure{}
		for i, p := range c.load {
			all[route.Cell(i)] = p
		}
		to, err := choose(&c.route, c.keys, activity{Share: c.share}, 0, all, byLoad(all, pressure.hasRoom), time.Minute, time.Now())
		got := ""
		if err == nil {
			got = fmt.Sprint(to.Open)
		}
		if got != c.want {
			t.Errorf("%s: got %q (%v), want %q", name, got, err, c.want)
		}
	}
}

func FuzzParseToken(f *testing.F) {
	f.Add(tokenPrefix + "eyJzIjoiQVE9PSIsImsiOiJBUUVCQVFFQkFRRUJBUUVCQVFFQkFRRUJBUUVCQVFFQkFRRUJBUUVCQVFFPSIsInAiOlsiYToxIl19")
	f.Add(tokenPrefix + "e30")
	f.Fuzz(func(t *testing.T, text string) {
		if token, err := parseToken(text); err == nil && (len(token.Key) != len(link.Key{}) || len(token.Peers) == 0) {
			t.Errorf("accepted %+v", token)
		}
	})
}

func TestTopicsMoveOnlyToAConnectedCell(t *testing.T) {
	leader, follower := &network.Status{ClusterID: "a", Leader: true}, &network.Status{ClusterID: "a"}
	other := func(ready bool, reaches ...string) *network.Status {
		return &network.Status{ClusterID: "b", Ready: ready, Reaches: reaches}
	}
	for name, c := range map[string]struct {
		nodes []*network.Status
		want  bool
	}{
		"all reach it":          {[]*network.Status{leader, follower, other(true, "a")}, true},
		"its leader is unseen":  {[]*network.Status{follower, other(true, "a")}, false},
		"a link is cut":         {[]*network.Status{leader, other(true, "c")}, false},
		"a node serves nothing": {[]*network.Status{leader, other(false, "c")}, true},
	} {
		if got := isConnected("a", c.nodes); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
