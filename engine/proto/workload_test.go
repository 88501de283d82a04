package proto

import (
	"strings"
	"testing"

	"tercet.dev/tercet/internal/codec"
)

func TestConsumes(t *testing.T) {
	const producer, consumer, move = "producer", "consumer", "move"
	class := func(c Command) string {
		switch consumes, grows := Consumes(c.AppendTo(nil)); {
		case !consumes:
			return producer
		case grows:
			return consumer
		}
		return move
	}
	for line, want := range map[string]string{
		"lmove a b left right": move, "rpoplpush a b": move, "zadd leases XX 5 job": consumer,
		"lpush a x": producer, "zadd z 1 x": producer, "set lock token px 100": producer, "hset h f v": producer,
	} {
		if got := class(callOf(line)); got != want {
			t.Errorf("%s: %s, want %s", line, got, want)
		}
	}
	for lines, want := range map[string]string{
		"lmove a b left right; expire b 5":                      move,
		"rpoplpush wait active; set lock t px 9; hset job at 1": consumer,
		"del lock; lrem active -1 j; lpush done j":              consumer,
		"set lock t PX 9; hset job at 1":                        consumer,
		"zadd unacked_index 1 tag; hset unacked tag job":        consumer,
		"incr id; hset job data x; lpush wait 1":                producer,
		"hset job data x; zadd delayed 5 job":                   producer,
		"set unique 1 ex 5; hset job data x; lpush wait 1":      producer,
		"lpush log x; ltrim log 0 99":                           producer,
		"set k v":                                               producer,
		"set cache " + strings.Repeat("v", 300) + " ex 5":       producer,
	} {
		exec, script := new(Exec), new(ScriptEffects)
		for line := range strings.SplitSeq(lines, "; ") {
			exec.Ops = append(exec.Ops, ExecOp{Command: callOf(line)})
			script.Writes = codec.AppendBytes(script.Writes, callOf(line).AppendTo(nil))
		}
		if inExec, inScript := class(exec), class(script); inExec != want || inScript != want {
			t.Errorf("%.60s: %s in a transaction and %s in a script, want %s", lines, inExec, inScript, want)
		}
	}
}

func TestCallsStoreLikeTheCommandsOfLevelOne(t *testing.T) {
	for line, old := range map[string]Command{
		"rename a b": &KeyRename{}, "renamenx a b": &KeyRename{}, "copy a b": &KeyCopy{}, "set a b": &StringSet{},
		"del a": &KeyDelete{}, "getdel a": &StringGetDel{}, "expire a 1": &KeyExpire{},
	} {
		if got, want := Stores(callOf(line).AppendTo(nil)), Stores(old.AppendTo(nil)); got != want {
			t.Errorf("%s stores: %v, want %v", line, got, want)
		}
	}
}
