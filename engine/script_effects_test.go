package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/apply"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
)

// Only the logs of release 0.2.0 have a ScriptEffects. These tests cover what its tail in test/upgrade may lack.

func openAtLevel3(t *testing.T) *testLog {
	l := openTest(t, Options{})
	t.Cleanup(func() { l.close() })
	l.apply(&proto.Level{Level: feature.Level3})
	return l
}

// effects returns the command of a script that has just read a key, and run data commands that write.
func (l *testLog) effects(read string, writes ...string) *proto.ScriptEffects {
	sh := l.e.shard
	version, _ := apply.KeyVersion(sh.Topics, sh.Keyspace.At(0, l.now.Cluster), store.KeyOf(read))
	c := &proto.ScriptEffects{At: l.now, Reads: []proto.Watch{{Key: read, Version: version}}, Reply: []byte("reply")}
	for _, line := range writes {
		c.Writes = codec.AppendBytes(c.Writes, callOf(line).AppendTo(nil))
	}
	return c
}

func TestEffectsNeedTheirReadsUnchanged(t *testing.T) {
	xadd := &proto.StreamAdd{Key: "stream", Fields: fieldsOf("f", "v")}
	for _, x := range []struct {
		read     string
		between  scriptOp
		conflict bool
	}{
		{"string", "set string 2", true},
		{"string", "del string", true},
		{"string", "flushall", true},
		{"string", "set other 2", false},
		{"missing", "rpush missing v", true},
		{"missing", "rename string missing", true},
		{"missing", "del string", false},
		{"*", "set other 2", true},
		{"*", &proto.Tick{}, false},
		{"stream", "pexpire stream 5000", true},
		{"stream", xadd, true},
		{"stream", &proto.Publish{Topic: "other", Messages: make([]proto.NewMessage, 1)}, false},
	} {
		l := openAtLevel3(t)
		l.apply(callOf("set string 1"), xadd)
		first, second := l.effects(x.read, "set out 1"), l.effects("next", "set next 1")
		first.Listed, first.Rows, second.Position = x.read == "*", l.e.shard.Keyspace.Rows.Hash, 1
		l.direct(x.between)
		name := fmt.Sprintf("%v, then %v", x.read, x.between)
		for _, res := range l.apply(first, second) {
			want(t, name+": the effects are parked", res.Parked, x.conflict)
		}
		want(t, name+": keys written", replyOf(t, []byte(l.direct("exists out next"))).Int, map[bool]int64{false: 2}[x.conflict])
	}
}

func TestEffectsAndTime(t *testing.T) {
	l := openAtLevel3(t)
	l.direct("set lock 1 px 10")
	revive := l.effects("lock", "persist lock")
	l.pass(10 * time.Millisecond)
	want(t, "a key that expired before the effects is a conflict", l.apply(revive)[0].Parked, true)

	// At the entry's time, the first command would delete the key and the second would create one that never expires.
	count := l.effects("n", fmt.Sprint("set n 1 pxat ", l.now.Wall+5), "incr n")
	l.pass(10 * time.Millisecond)
	want(t, "code", l.apply(count)[0].Code, errs.OK)
	want(t, "the key exists", replyOf(t, []byte(l.direct("exists n"))).Int, 0)
}

func TestEffectsApplyOnceAndRepeatTheirReply(t *testing.T) {
	l := openAtLevel3(t)
	session := l.apply(&proto.OpenSession{Node: "a", Nonce: 1})[0].Session
	propose := func(cmds ...proto.Command) []proto.Result {
		var eb proto.EntryBuilder
		eb.Reset(feature.Level3, l.now, 0)
		for i, c := range cmds {
			eb.Add(session, uint64(i+1), 1, c.AppendTo(nil))
		}
		return l.append(logEntry{data: eb.Bytes()})
	}
	outdated := l.effects("n", "incr n")
	l.direct("set n 10")
	want(t, "outdated effects are parked", propose(outdated)[0].Parked, true)
	want(t, "their number is free", propose(l.effects("n", "incr n"))[0].Repeat, false)
	l.checkpoint()
	l.close()
	l.open()
	second := l.effects("other", "incr n")
	second.Position = 1
	results := propose(l.effects("n", "incr n"), second)
	want(t, "the repeat's reply", fmt.Sprint(results[0].Repeat, string(results[0].Stream.Value)), "truereply")
	want(t, "effects that depend on a repeat are parked", results[1].Parked, true)
	want(t, "n", string(replyOf(t, []byte(l.direct("get n"))).Bytes), "11")
}
