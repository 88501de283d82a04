package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
)

func TestAChangeHasAnOriginOnlyIfOneCommandCausedIt(t *testing.T) {
	l := openLevel5Log(t)
	// changes applies one entry, and lists its changes with the position of their command in it.
	changes := func(cmds ...proto.Command) string {
		before := l.number
		l.submit(cmds...)
		var list []string
		by := append(l.fx.Origins.Keys, l.fx.Origins.Appended...)
		for i, key := range append(l.fx.Keys, l.fx.Appended...) {
			if by[i].Session == uint64(l.session) {
				key += fmt.Sprint(by[i].Number - before)
			}
			list = append(list, key)
		}
		return strings.Join(list, " ")
	}
	add := func(key string) proto.Command { return &proto.StreamAdd{Key: key, Fields: fieldsOf("f", "v")} }
	l.apply(add("s"), add("t"))
	want(t, "two writers", changes(callOf("incr a"), callOf("setnx a 1"), callOf("incr a")), "a1 a3")
	want(t, "a shared block", changes(add("s"), add("s"), add("t")), "s t3")
	l.apply(callOf("pexpire a 10"), callOf("psetex b 10 v"))
	l.pass(time.Second)
	want(t, "expiries", changes(callOf("incr a"), callOf("incr c")), "a c2 b")
}
