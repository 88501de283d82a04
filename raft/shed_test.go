package raft

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
)

func TestUndeliveredDeadLettersGiveWayOnFillingDisks(t *testing.T) {
	const letters, size = 64, 64 << 10
	c, m := startOnSmallDisks(t)
	via := c.node(c.leader())
	do := func(command proto.Command) { must(t, via, Proposal{Command: command.AppendTo(nil)}) }
	do(&proto.GroupSet{Topic: "abandoned", Group: "g", Create: true})
	for range letters {
		do(&proto.Publish{Topic: "abandoned", Messages: []proto.NewMessage{{RetentionDefault: true, Body: make([]byte, size)}}})
	}
	do(&proto.Advance{By: 25 * time.Hour})
	group := func() proto.GroupInfo {
		a, err := via.Query(testContext(t), proto.Query{Kind: proto.QueryGroup, Topic: "abandoned", Group: "g"})
		if err != nil {
			t.Fatal(err)
		}
		return a.Groups[0]
	}
	if g := group(); g.ParkedUndelivered != letters {
		t.Fatalf("before the disk fills: %+v", g)
	}
	fill := func(room int64, kept uint64) {
		c.eventually("dead letters to be shed", func() bool {
			for _, name := range founders[1:] { // the disks shrink by what checkpoints free meanwhile
				leaveRoom(c, m, name, room)
			}
			return group().ParkedUndeliveredBytes <= kept
		})
		if g := group(); g.Parked == 0 || g.Lost.Total() != uint64(letters-g.Parked) {
			t.Errorf("with %d bytes of room, %d are left and %d counted as lost", room, g.Parked, g.Lost.Total())
		}
	}
	fill(letters*size/2, letters*size/2)
	must(t, via, Proposal{Command: publishCommand("other", "x")})
	fill(-size, letters*size/4)
	c.agree()
}

func TestOnlyALastingShortageCounts(t *testing.T) {
	const ample, samples = 1 << 40, int(shortageMin / exchangeEvery)
	r := newRooms(shortageMin)
	for range 2 {
		for i := range samples {
			if room := r.add(0); room < ample {
				t.Fatalf("a room of %d after %d samples of a full disk", room, i+1)
			}
		}
		r.add(ample)
	}
	for range samples {
		r.add(100)
	}
	if room := r.add(0); room != 100 {
		t.Errorf("a room of %d, where 100 bytes were free throughout", room)
	}
}
