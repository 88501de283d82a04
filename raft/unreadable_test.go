package raft

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

func TestReadableMessagesDoNotWaitForUnreadableOnes(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers, cfg.Repair = nil, true })
	c.start("n1")
	n := c.node(c.leader())
	for range 11 { // more than one entry of a search passes
		must(t, n, Proposal{Command: publishCommand("t", slices.Repeat([]string{"old"}, 100)...)})
	}
	(&scrubbed{cluster: c}).discardLogs()
	c.stop("n1")
	packs, _ := filepath.Glob(filepath.Join(c.dirs["n1"], "engine", "gen-*", "pack-*"))
	os.Rename(packs[0], packs[0]+".away")
	c.start("n1")
	n = c.node(c.leader())
	must(t, n, Proposal{Command: publishCommand("t", "1", "2", "3", "4", "5")})

	var limited proto.GroupSettings
	settings.Groups.Find("rate").Set(&limited, settings.Value{N: 1})
	settings.Groups.Find("burst").Set(&limited, settings.Value{N: 500})
	for name, s := range map[string]proto.GroupSettings{"plain": {}, "stream": {}, "limited": limited, "fair": {Fair: true}} {
		set := proto.GroupSet{Topic: "t", Group: name, Create: true, Settings: &s, Start: proto.Start{Kind: proto.StartBeginning}}
		must(t, n, Proposal{Command: set.AppendTo(nil)})
	}
	for _, group := range []string{"plain", "limited", "fair"} {
		if ds := must(t, n, Proposal{Command: receiveCommand("t", group, 2)}).Deliveries; len(ds) != 2 || string(ds[0].Body) != "1" {
			t.Errorf("%s: %+v", group, ds)
		}
	}
	read := proto.StreamReadGroup{Group: "stream", Consumer: "c", Count: 1, Streams: []proto.StreamPosition{{Key: "t", New: true}}}
	for i, want := range []string{"1", "2", "3", "4", "5", "1"} {
		entry := must(t, n, Proposal{Command: read.AppendTo(nil)}).Stream.Reads[0].Entries[0]
		if string(entry.Fields[1]) != want {
			t.Fatalf("XREADGROUP %d: %q, want %s", i, entry.Fields, want)
		}
		if i == 0 { // it is now behind the unreadable retries
			nack := proto.StreamNack{Key: "t", Group: "stream", IDs: []proto.StreamID{entry.ID}, RetryCount: -1}
			must(t, n, Proposal{Command: nack.AppendTo(nil)})
		}
	}

	var readErr error
	c.eventually("the retries", func() bool {
		_, readErr = n.Propose(testContext(t), Proposal{Command: read.AppendTo(nil)})
		return readErr != nil
	})
	_, browseErr := n.Query(testContext(t), proto.Query{Kind: proto.QueryBrowse, Topic: "t", Max: 10})
	for _, err := range []error{readErr, browseErr} {
		if err == nil || errs.From(err).Outcome() != errs.None {
			t.Errorf("a read of unreadable messages: %v", err)
		}
	}

	os.Rename(packs[0]+".away", packs[0])
	left := 1103
	c.eventually("the other messages", func() bool {
		for _, d := range must(t, n, Proposal{Command: receiveCommand("t", "plain", 1000)}).Deliveries {
			left--
			if d.Count != 1 {
				t.Fatalf("delivery count %d", d.Count)
			}
		}
		return left == 0
	})
}
