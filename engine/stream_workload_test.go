package engine

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// streamCommands draws stream and key commands on the keys that queueCommands and the queue's own commands work on too, so
// that both protocols meet in the same groups.
type streamCommands struct {
	rng *rand.Rand
	// seen are IDs that entries have, or had.
	seen []proto.StreamID
}

// number is below n, or now and then as high or low as numbers get.
func (s *streamCommands) number(n int64) int64 {
	if s.rng.IntN(12) == 0 {
		return []int64{math.MaxInt64, math.MaxInt64 - 1, math.MinInt64, -1, math.MaxUint32, math.MaxUint32 + 1, 0}[s.rng.IntN(7)]
	}
	return s.rng.Int64N(n)
}

// answered takes note of the IDs in a result.
func (s *streamCommands) answered(r *proto.Result) {
	if r.Published.Stream != (proto.StreamID{}) {
		s.seen = append(s.seen, r.Published.Stream)
	}
	if r.Stream != nil {
		for i := range r.Stream.Exec {
			s.answered(&r.Stream.Exec[i].Result)
		}
	}
}

func (s *streamCommands) id() proto.StreamID {
	if len(s.seen) > 0 && s.rng.IntN(8) > 0 {
		return s.seen[max(0, len(s.seen)-1-s.rng.IntN(40))]
	}
	return proto.StreamID{Ms: uint64(testStart.Wall) + uint64(s.rng.IntN(2_000_000)), Seq: uint64(s.rng.IntN(3))}
}

func (s *streamCommands) ids() (all []proto.StreamID) {
	for range 1 + s.rng.IntN(5) {
		all = append(all, s.id())
	}
	return all
}

func (s *streamCommands) trim() proto.Trim {
	t := proto.Trim{By: proto.TrimMaxLen, MaxLen: uint64(s.rng.IntN(60)), Approx: s.rng.IntN(4) == 0}
	if s.rng.IntN(2) == 0 {
		t = proto.Trim{By: proto.TrimMinID, MinID: s.id()}
	}
	return t
}

// drawAny is draw, or now and then a transaction.
func (s *streamCommands) drawAny() proto.Command {
	if s.rng.IntN(8) > 0 {
		return s.draw()
	}
	if s.rng.IntN(2) == 0 {
		return drawCalls(s.rng)
	}
	x := &proto.Exec{}
	for range 2 + s.rng.IntN(4) {
		x.Ops = append(x.Ops, proto.ExecOp{Command: s.draw()})
	}
	return x
}

func (s *streamCommands) draw() proto.Command {
	rng := s.rng
	key, group := []string{"a", "b", "c"}[rng.IntN(3)], []string{"g", "h"}[rng.IntN(2)]
	consumer := []string{"c1", "c2"}[rng.IntN(2)]
	switch rng.IntN(40) {
	case 0, 1, 2, 3, 4, 5, 6, 7:
		c := &proto.StreamAdd{Key: key, NoCreate: rng.IntN(9) == 0, Fields: fieldsOf("n", fmt.Sprint(rng.IntN(1000)), "body", strings.Repeat("x", rng.IntN(400)))}
		switch rng.IntN(10) {
		case 0:
			c.Trim = s.trim()
		case 1:
			c.By, c.ID = proto.AddExplicit, s.id()
		case 2:
			c.By, c.ID = proto.AddAutoSeq, proto.StreamID{Ms: s.id().Ms}
		case 3:
			c.Token, c.Retention = fmt.Sprint("t", rng.IntN(5)), time.Minute
		case 4:
			c.Delay, c.Retention = time.Duration(1+rng.IntN(30))*time.Second, time.Hour
		case 5:
			c.More = [][][]byte{fieldsOf("n", "more"), fieldsOf()}
		}
		return c
	case 8, 9, 10, 11, 12, 13:
		return &proto.StreamReadGroup{Group: group, Consumer: consumer, Count: uint64(rng.IntN(8)), NoAck: rng.IntN(10) == 0, Park: rng.IntN(4) == 0,
			Claim: rng.IntN(4) == 0, ClaimIdle: s.number(20_000), Streams: []proto.StreamPosition{{Key: key, New: true}}}
	case 14:
		return &proto.StreamReadGroup{Group: group, Consumer: consumer, Count: uint64(rng.IntN(8)), Streams: []proto.StreamPosition{{Key: key, ID: s.id()}}}
	case 15, 16, 17:
		return &proto.StreamAck{Key: key, Group: group, IDs: s.ids()}
	case 18:
		return &proto.StreamAck{Key: key, Group: group, IDs: s.ids(), Delete: true, Refs: proto.RefPolicy(rng.IntN(3))}
	case 19, 20:
		c := &proto.StreamClaim{Key: key, Group: group, Consumer: consumer, MinIdle: s.number(9000), IDs: s.ids(), Idle: -1, Time: -1, RetryCount: -1,
			Force: rng.IntN(3) == 0, JustID: rng.IntN(3) == 0}
		if rng.IntN(4) == 0 {
			c.Idle, c.RetryCount = s.number(20_000), s.number(4)
		}
		if rng.IntN(6) == 0 {
			c.Time = testStart.Wall + s.number(200_000)
		}
		if rng.IntN(6) == 0 {
			c.LastID = s.id()
		}
		return c
	case 21:
		return &proto.StreamAutoClaim{Key: key, Group: group, Consumer: consumer, MinIdle: s.number(9000), Start: s.id(), Count: uint64(s.number(5)), JustID: rng.IntN(2) == 0}
	case 22, 23:
		return &proto.StreamNack{Key: key, Group: group, Mode: proto.NackMode(rng.IntN(3)), IDs: s.ids(), RetryCount: []int64{-1, -1, s.number(4)}[rng.IntN(3)], Force: rng.IntN(4) == 0}
	case 24, 25:
		return &proto.StreamDelete{Key: key, IDs: s.ids(), Each: rng.IntN(3) == 0, Refs: proto.RefPolicy(rng.IntN(3))}
	case 26:
		return &proto.StreamTrim{Key: key, Trim: s.trim()}
	case 27, 28, 29:
		return &proto.StreamGroup{Op: proto.GroupCreate, Key: key, Group: group, ID: s.id(), Last: rng.IntN(3) == 0, Create: rng.IntN(2) == 0, EntriesRead: s.number(100)}
	case 30:
		return &proto.StreamGroup{Op: proto.GroupSetID, Key: key, Group: group, ID: s.id(), EntriesRead: s.number(100)}
	case 31:
		return &proto.StreamGroup{Op: proto.GroupOp(3 + rng.IntN(3)), Key: key, Group: group, Consumer: consumer}
	case 32:
		return &proto.StreamSetID{Key: key, ID: s.id(), EntriesAdded: s.number(1000)}
	case 33:
		return &proto.KeyExpire{Key: key, By: proto.Deadline{Set: rng.IntN(4) > 0, Absolute: rng.IntN(4) == 0, Ms: s.number(60_000)}, When: proto.When(rng.IntN(5))}
	case 34:
		if rng.IntN(5) == 0 {
			return &proto.Flush{}
		}
		return &proto.KeyDelete{Keys: []string{key, "string"}}
	case 35:
		return &proto.KeyRename{From: key, To: []string{"a", "b", "c"}[rng.IntN(3)], KeepTarget: rng.IntN(2) == 0}
	case 36:
		return drawCall(rng)
	case 37:
		return &proto.StringSet{Key: "string", Value: []byte{byte(rng.Uint32())}, By: proto.Deadline{Set: rng.IntN(2) == 0, Ms: s.number(30_000)}, Get: rng.IntN(2) == 0}
	case 38:
		if rng.IntN(2) == 0 {
			return &proto.KeyCopy{From: key, To: []string{"a", "b", "c"}[rng.IntN(3)], Replace: rng.IntN(3) > 0}
		}
		return &proto.KeyCopy{From: "string", To: "copy", Replace: rng.IntN(2) == 0}
	default:
		return &proto.StringGetDel{Key: "copy"}
	}
}

// showResults writes results as text that is equal for equal results: what is behind pointers in words, and of entries
// everything but their contents, which come from memory or from the disk.
func showResults(all []proto.Result) string {
	var b strings.Builder
	for _, r := range all {
		s := r.Stream
		r.Stream = nil
		fmt.Fprint(&b, r)
		if s == nil {
			continue
		}
		for _, read := range s.Reads {
			fmt.Fprintf(&b, " read %s from %v cut %t", read.Key, read.From, read.Cut)
			showContents(&b, read.Entries)
		}
		b.WriteString(" entries")
		showContents(&b, s.Entries)
		fmt.Fprintf(&b, " deleted %v next %v statuses %v value %q", s.Deleted, s.Next, s.Statuses, s.Value)
		for _, x := range s.Exec {
			fmt.Fprintf(&b, " {%s}", showResults([]proto.Result{x.Result}))
			if x.Answer != nil && !*proto.Unrecorded(&x) {
				fmt.Fprintf(&b, " answer %x", proto.AppendAnswer(nil, x.Answer))
			}
		}
	}
	return b.String()
}

func showContents(b *strings.Builder, entries []proto.StreamEntry) {
	for _, e := range entries {
		fmt.Fprintf(b, " %v %t %t %d %d at %d+%d/%d+%d", e.ID, e.Deleted, e.Claimed, e.Idle, e.Count, proto.LocationOf(&e).Topic, proto.LocationOf(&e).Offset, proto.LocationOf(&e).StagedIndex, proto.LocationOf(&e).StagedPos)
	}
}
