package settle

import (
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

func TestAbortReportsEntriesThatDidNotReturn(t *testing.T) {
	for name, x := range map[string]struct {
		noAck bool
		nack  proto.Result
		err   error
		want  errs.Code
	}{
		"all return":                {true, proto.Result{Count: 2}, nil, errs.Unreadable},
		"the group refuses one":     {true, proto.Result{Count: 1}, nil, errs.OutcomeUnknown},
		"one is acknowledged since": {false, proto.Result{Count: 1}, nil, errs.Unreadable},
		"the group is deleted":      {true, proto.Result{Code: errs.GroupNotFound}, nil, errs.Unreadable},
		"no leader":                 {false, proto.Result{}, errs.Of(errs.NoLeader), errs.OutcomeUnknown},
	} {
		var log strings.Builder
		d := Delivery{
			Command: &proto.StreamReadGroup{NoAck: x.noAck, Streams: []proto.StreamPosition{{Key: "s", New: true}}},
			Propose: func(proto.Command) (proto.Result, error) { return x.nack, x.err },
			Warn:    func(message string, _ ...any) { log.WriteString(message) },
		}
		r := proto.StreamResult{Reads: []proto.StreamRead{{Key: "s", Entries: make([]proto.StreamEntry, 2)}}}
		got := errs.CodeOf(d.Abort(&r, errs.Of(errs.Unreadable)))
		if got != x.want || (log.Len() > 0) != (got == errs.OutcomeUnknown) {
			t.Errorf("%s: %v, want %v; the log has %q", name, got, x.want, &log)
		}
	}
}
