package raft

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/repairlog"
)

func (c *scrubbed) declareLost(node, file string) (r repairlog.LoseResult) {
	c.t.Helper()
	question, _ := json.Marshal(repairlog.LoseRequest{File: file, Force: true})
	raw, err := c.node(node).AskMember(testContext(c.t), node, repairlog.LoseSubject, question)
	if err == nil {
		err = json.Unmarshal(raw, &r)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return r
}

// Two copies fail their checksums, and the third file is short. Only an operator may give up, and
// only while every member responds.
func TestOneUnreadableCopyPreventsALoss(t *testing.T) {
	testenv.Integration(t)
	c := newScrubbed(t, true)
	c.discardLogs()
	var file string
	c.restart(func() {
		file = c.damage("n1", 1, "flip")
		c.damage("n2", 1, "flip")
		c.damage("n3", 1, "truncate")
	})
	for name, s := range c.scrub() {
		if s.Totals[repairlog.Lost] != 0 || len(s.Damaged) != 1 {
			t.Fatalf("%s: %+v", name, s)
		}
	}
	c.stop("n3")
	if r := c.declareLost("n1", file); !strings.Contains(r.Refused, "node n3 may have a copy") {
		t.Fatalf("while a node is down: %+v", r)
	}
	c.start("n3")
	c.inSync(3)
	c.eventually("a connection to n3", func() bool { return c.node("n1").mesh.Connected(peerID(c.node("n3").id)) })
	if r := c.declareLost("n1", file); r.Messages["t"] != 1 {
		t.Fatalf("%+v", r)
	}
	c.scrub()
	c.sound()
	c.bodies = slices.Delete(c.bodies, 1, 2)
	c.readAll()
	for _, name := range founders {
		if kept, err := os.ReadDir(filepath.Join(c.dirs[name], "engine", "lost")); len(kept) != 1 {
			t.Errorf("%s keeps %v: %v", name, kept, err)
		}
	}
}

//tier:unraced
func TestDelayedMessageIsLostBeforeItIsDue(t *testing.T) {
	c := newScrubbed(t, true)
	n := c.node(c.leader())
	must(t, n, Proposal{Command: receiveCommand("t", "g", 1)})
	delayed := func(i int) proto.MessageID {
		return publishLarge(t, n, strings.Repeat("y", limits.PartBytes)+label(i), 30*time.Minute)
	}
	delayed(28)
	must(t, n, Proposal{Command: (&proto.Delayed{Topic: "t", ID: delayed(29), Delay: 40 * time.Minute}).AppendTo(nil)})
	intact := delayed(30)
	c.agree()
	c.discardLogs()
	c.restart(func() {
		for _, name := range founders {
			c.damage(name, 28, "flip")
			c.damage(name, 29, "flip")
		}
	})
	c.eventually("the repair of all packs", func() bool {
		return !slices.ContainsFunc(slices.Collect(maps.Values(c.scrub())), func(s repairlog.Status) bool { return s.LastScrub.Damaged > 0 })
	})
	c.restart(func() {})
	c.sound()
	n = c.node(c.leader())
	a, err := n.Query(testContext(t), proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Max: 1})
	if err != nil || maps.Collect(a.Groups[0].Lost.All())[proto.LostDamaged] != 2 || a.Groups[0].Lost.Total() != 2 {
		t.Fatalf("%+v, %v", a.Groups, err)
	}
	must(t, n, Proposal{Command: (&proto.Delayed{Topic: "t", ID: intact}).AppendTo(nil)})
	c.bodies = append(c.bodies, strings.Repeat("y", limits.PartBytes)+label(30))
	c.readAll()
}
