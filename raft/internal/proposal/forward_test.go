package proposal

import (
	"bytes"
	"reflect"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

func TestForwardedCommandRoundTrip(t *testing.T) {
	now := time.Now()
	for _, o := range []*command.Op{
		{Session: 7, Number: 9, Lowest: 3, Bytes: publishCommand("t", "x", "y"), Require: AllZones},
		{Session: 1 << 60, Number: 1 << 50, Lowest: 1, Bytes: receiveCommand("t", "g", 10), Since: now.Add(-3 * time.Second), Repeat: true, WaitUntil: now.Add(time.Second)},
		{Session: 7, Number: 10, Lowest: 3, Bytes: publishCommand("t", "x"), Require: InSyncZones},
		{Bytes: (&proto.OpenSession{Node: "n1.x", Nonce: 5}).AppendTo(nil), Require: Majority},
	} {
		if err := o.Inspect(); err != nil {
			t.Fatal(err)
		}
		got, err := decodeForwarded(append(appendCommand(nil, o, now), o.Bytes...), now)
		if err != nil {
			t.Fatal(err)
		}
		if got.Session != o.Session || got.Number != o.Number || got.Lowest != o.Lowest || got.Require != o.Require || got.Repeat != o.Repeat ||
			!bytes.Equal(got.Bytes, o.Bytes) || got.Kind != o.Kind || !slices.Equal(got.Groups, o.Groups) || got.BatchSize != o.BatchSize || string(got.Topic) != string(o.Topic) ||
			!got.Since.Equal(o.Since) || !got.WaitUntil.Equal(o.WaitUntil) {
			t.Errorf("sent %+v\ngot  %+v", o, got)
		}
	}
}

// What a publish requires, as releases before InSyncZones wrote it and read it.
func TestRequirementOnTheWire(t *testing.T) {
	for require, want := range map[Require]byte{Default: 0, Majority: 1, AllZones: 2, InSyncZones: 0 | 32} {
		o := &command.Op{Bytes: publishCommand("t", "x"), Require: require}
		if got := appendCommand(nil, o, time.Now())[1]; got != want {
			t.Errorf("requirement %d: flags %d, want %d", require, got, want)
		}
	}
}

func TestOutcomeRoundTrip(t *testing.T) {
	for _, c := range []struct {
		o   *command.Op
		out command.Outcome
	}{
		{&command.Op{Reply: Reply{Index: 5, Term: 2, Result: proto.Result{Published: proto.Published{Index: 5, Count: 2}}}}, command.Outcome{Kind: command.Replied, Zones: 3}},
		{&command.Op{Reply: Reply{Result: proto.Result{Codes: []errs.Code{errs.OK, errs.NotHolder}, Repeat: true}}}, command.Outcome{Kind: command.Replied}},
		{&command.Op{}, command.Outcome{Kind: command.Refused, Err: &errs.Error{Code: errs.DiskFull, Message: "n2", RetryAfter: 5 * time.Second}}},
		{&command.Op{}, command.Outcome{Kind: command.Again, Proposed: true}},
		{&command.Op{}, command.Outcome{Kind: command.Again}},
		{&command.Op{Reply: Reply{Result: proto.Result{Code: errs.ConcurrencyLimit}}}, command.Outcome{Kind: command.StillWaiting}},
	} {
		b := appendOutcome(nil, c.o, c.out)
		var o command.Op
		out, err := decodeOutcome(b, &o)
		if err != nil || !reflect.DeepEqual(out, c.out) || o.Reply.Index != c.o.Reply.Index || o.Reply.Term != c.o.Reply.Term || !reflect.DeepEqual(o.Reply.Result, c.o.Reply.Result) {
			t.Errorf("sent %+v %+v\ngot  %+v %+v, %v", c.out, c.o.Reply.Result, out, o.Reply.Result, err)
		}
		for i := range b {
			if out, err := decodeOutcome(b[:i], &o); err == nil && out.Kind != command.Replied {
				t.Errorf("%+v cut to %d bytes: accepted as %+v", c.out, i, out)
			}
		}
	}
}

// A result that no frame holds ends the command at the node that asked: it was carried out, and asking again would not help.
func TestOutcomeTooLarge(t *testing.T) {
	given := make([]byte, peer.BodyMax)
	var o command.Op
	out, err := decodeOutcome(outcomeFrame(&command.Op{Reply: Reply{Result: proto.Result{Stream: &proto.StreamResult{Value: given}}}}, command.Outcome{Kind: command.Replied}), &o)
	if err != nil || out.Kind != command.Refused || out.Err.Code != errs.OutcomeUnknown {
		t.Errorf("%+v, %v", out, err)
	}
	small := &command.Op{Reply: Reply{Result: proto.Result{Stream: &proto.StreamResult{Value: given[:10]}}}}
	if out, err = decodeOutcome(outcomeFrame(small, command.Outcome{Kind: command.Replied}), &o); err != nil || out.Kind != command.Replied {
		t.Errorf("a small one: %+v, %v", out, err)
	}
}

func FuzzForwardedCommand(f *testing.F) {
	now := time.Now()
	o := &command.Op{Session: 7, Number: 9, Lowest: 3, Bytes: publishCommand("t", "x")}
	f.Add(append(appendCommand(nil, o, now), o.Bytes...))
	f.Fuzz(func(t *testing.T, b []byte) {
		o, err := decodeForwarded(b, now)
		if err == nil && (o.Kind == 0 || o.Require > InSyncZones) {
			t.Fatalf("accepted %+v", o)
		}
	})
}

func FuzzOutcome(f *testing.F) {
	f.Add(appendOutcome(nil, &command.Op{Reply: Reply{Index: 5}}, command.Outcome{Kind: command.Replied, Zones: 3}))
	f.Add(appendOutcome(nil, &command.Op{}, command.Outcome{Kind: command.Refused, Err: errs.New(errs.DiskFull, "n2")}))
	f.Fuzz(func(t *testing.T, b []byte) {
		var o command.Op
		if out, err := decodeOutcome(b, &o); err == nil && out.Kind == command.Refused && out.Err == nil {
			t.Fatal("a refusal without a reason")
		}
	})
}
