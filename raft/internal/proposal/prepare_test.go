package proposal

import (
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// After the change, the receive has to pass 10,000 keys that wait for another deployment.
func TestReceiveWaitsForTheStepsOfItsIndex(t *testing.T) {
	g := newGroup(t)
	submit := func(s *Session, c engine.Command) <-chan Reply {
		return g.submit(s, Proposal{Command: c.AppendTo(nil)})
	}
	configure := func(excluded ...string) engine.Command {
		return &engine.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &engine.GroupSettings{Ordered: true, ExcludeDeployments: excluded}}
	}
	message := func(key, deployment string) engine.NewMessage {
		return engine.NewMessage{Retention: time.Hour, Deployment: deployment, Headers: []engine.Header{{Name: engine.HeaderKey, Value: key}}}
	}
	<-submit(g.local, configure())
	for key := 0; key < 10_000; {
		p := &engine.Publish{Topic: "t"}
		for ; len(p.Messages) < 100; key++ {
			p.Messages = append(p.Messages, message(strconv.Itoa(key), "old"), message(strconv.Itoa(key), "new"))
		}
		<-submit(g.local, p)
	}
	for i, wait := range []time.Duration{0, time.Minute} {
		s, name := []*Session{g.local, g.remote}[i], "round"+strconv.Itoa(i)
		<-submit(s, &engine.Publish{Topic: "t", Messages: []engine.NewMessage{message(name, "new")}})
		changed := submit(s, configure(name))
		receive := &engine.Receive{Topic: "t", Group: "g", Deployment: "new", Max: 10, Visibility: time.Minute, Park: wait > 0}
		var r Reply
		poll(t, "the receive", func() bool {
			call, _ := NewCall(Proposal{Command: receive.AppendTo(nil), Wait: wait}, InSyncZones)
			var err *errs.Error
			r, err = s.Do(t.Context(), call)
			return err == nil || err.Code != errs.Overloaded // as on a slow machine
		})
		c := <-changed
		if len(r.Deliveries) != 1 || r.Index < c.Index+3 {
			t.Errorf("%d deliveries in entry %d, after the change in entry %d", len(r.Deliveries), r.Index, c.Index)
		}
	}
}

// slowIndex is never ready.
type slowIndex struct{}

func (slowIndex) HasLargeIndex([]byte) bool { return true }
func (slowIndex) Preparation(receive []byte, _ int64, _ bool) engine.Command {
	return &engine.GroupSet{Topic: "t", Group: "g" + string(receive)}
}

func TestGroupsTakeTurnsAtPreparation(t *testing.T) {
	p := &preparer{indexes: slowIndex{}, now: func() engine.Stamp { return engine.Stamp{} }}
	steps := map[string]bool{}
	for range 3 {
		for _, group := range "aaaabaac" {
			p.hold(&command.Op{Request: command.Request{Kind: engine.CmdReceive, Bytes: []byte{byte(group)}}})
		}
		steps[string(p.endEntry().Bytes)] = true
	}
	if len(steps) != 3 {
		t.Errorf("three entries prepare %d groups", len(steps))
	}
}

func TestWaitForAnIndexEnds(t *testing.T) {
	for want, o := range map[string]*command.Op{"refused": {}, "waiting": {WaitUntil: time.Unix(1, 0)}, "proposed": {Repeat: true}} {
		var now engine.Stamp
		got := ""
		p := &preparer{indexes: slowIndex{}, now: func() engine.Stamp { return now }, enqueue: func(*command.Op) {}}
		p.wait = func(*command.Op) { got = "waiting" }
		o.Receive = &engine.Receive{}
		o.Kind, o.From = engine.CmdReceive, command.OriginFunc(func(*command.Op, command.Outcome) { got = "refused" })
		for ; got == "" && now.Cluster < 2*preparationMax; now.Cluster += 100 {
			if held := p.hold(o); held {
				p.endEntry().End(command.Outcome{})
			} else {
				got = "proposed"
			}
		}
		if got != want {
			t.Errorf("the receive ended as %q, want %q", got, want)
		}
	}
}
