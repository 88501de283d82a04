package settle

import (
	"strings"
	"testing"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

func TestAbortReportsEntriesThatDidNotReturn(t *testing.T) {
	for name, x := range map[string]struct {
		noAck bool
		nack  engine.Result
		err   error
		want  errs.Code
	}{
		"all return":                {true, engine.Result{Count: 2}, nil, errs.Unreadable},
		"the group refuses one":     {true, engine.Result{Count: 1}, nil, errs.OutcomeUnknown},
		"one is acknowledged since": {false, engine.Result{Count: 1}, nil, errs.Unreadable},
		"the group is deleted":      {true, engine.Result{Code: errs.GroupNotFound}, nil, errs.Unreadable},
		"no leader":                 {false, engine.Result{}, errs.Of(errs.NoLeader), errs.OutcomeUnknown},
	} {
		var log strings.Builder
		d := Delivery{
			Command: &engine.StreamReadGroup{NoAck: x.noAck, Streams: []engine.StreamPosition{{Key: "s", New: true}}},
			Propose: func(engine.Command) (engine.Result, error) { return x.nack, x.err },
			Warn:    func(message string, _ ...any) { log.WriteString(message) },
		}
		r := engine.StreamResult{Reads: []engine.StreamRead{{Key: "s", Entries: make([]engine.StreamEntry, 2)}}}
		got := errs.CodeOf(d.Abort(&r, errs.Of(errs.Unreadable)))
		if got != x.want || (log.Len() > 0) != (got == errs.OutcomeUnknown) {
			t.Errorf("%s: %v, want %v; the log has %q", name, got, x.want, &log)
		}
	}
}
