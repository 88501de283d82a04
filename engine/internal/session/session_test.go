package session

import (
	"bytes"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// TestOutcome: a stored result round-trips, apart from payloads, in the compact form and in the encoded one.
func TestOutcome(t *testing.T) {
	grants := []proto.Delivery{{ID: proto.MessageID{Index: 7, Pos: 3}, Receipt: proto.Receipt{Topic: 1, Group: 2, Offset: 9, Epoch: 4}, Stream: proto.StreamID{Ms: 5, Seq: 6}, Count: 2, PublishedAt: 10, ExpiresAt: 11, LeaseUntil: 12}}
	for name, r := range map[string]proto.Result{
		"nothing":                  {},
		"value":                    {Count: 1, Stream: &proto.StreamResult{Value: []byte("v")}},
		"empty value":              {Stream: &proto.StreamResult{Value: []byte{}}},
		"no value":                 {Stream: &proto.StreamResult{}},
		"value and more":           {Stream: &proto.StreamResult{Value: []byte("v"), Statuses: []int8{1}}},
		"wrapped value":            proto.Wrap(proto.Result{Stream: &proto.StreamResult{Value: []byte("v")}}),
		"refused":                  {Code: errs.InvalidName},
		"published":                {Published: proto.Published{Index: 3, Pos: 1, Count: 2, Offset: 8, Stream: proto.StreamID{Ms: 1, Seq: 2}}},
		"given":                    {Deliveries: grants},
		"acknowledged":             {Codes: make([]errs.Code, 10)},
		"acknowledged in part":     {Codes: []errs.Code{errs.OK, errs.NotHolder, errs.OK}},
		"extended too far":         {Codes: make([]errs.Code, 2), ExpiresAt: 99},
		"too many under way":       {Code: errs.ConcurrencyLimit, RetryAfter: time.Second, Inflight: 5},
		"given and something more": {Deliveries: grants, RetryAfter: time.Second},
	} {
		var o Outcome
		o.set(&r)
		back := o.Result()
		if want, got := proto.AppendResult(nil, &r), proto.AppendResult(nil, &back); !bytes.Equal(want, got) {
			t.Errorf("%s: %+v came back as %+v", name, r, back)
		}
		if len(back.Codes) > 0 {
			back.Codes[0] = errs.Paused
			if again := o.Result(); again.Codes[0] == errs.Paused {
				t.Errorf("%s: the codes are shared", name)
			}
		}
	}
}
