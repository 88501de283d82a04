package streamcmd

import (
	"bytes"
	"testing"
	"time"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

func TestHistoryReadThatCannotBeFinishedIsAnError(t *testing.T) {
	op, err := Commands["xreadgroup"].Parse(&Parser{}, bytes.Fields([]byte("XREADGROUP GROUP g c COUNT 3 STREAMS s 0")))
	if err != nil {
		t.Fatal(err)
	}
	// page returns the one entry after ms, and says that more follow.
	page := func(ms uint64) engine.Result {
		read := engine.StreamRead{Key: "s", Cut: true, Entries: []engine.StreamEntry{{ID: engine.StreamID{Ms: ms + 1}}}}
		return engine.Result{Count: 1, Stream: &engine.StreamResult{Reads: []engine.StreamRead{read}}}
	}
	for failAfter, want := range map[uint64]string{2: errDeliveryTooLarge + "\r\n", 9: "3-0\r\n*0\r\n"} {
		r := page(0)
		FinishDelivery(op.Command, &r, time.Now(), func(rest engine.Command) engine.Result {
			if ms := rest.(*engine.StreamReadGroup).Streams[0].ID.Ms; ms < failAfter {
				return page(ms)
			}
			return engine.Result{Code: errs.Overloaded}
		})
		var w resp.Buffer
		if op.Format(&w, &r, nil); !bytes.HasSuffix(w.B, []byte(want)) {
			t.Errorf("with a failure after entry %d: %q", failAfter, w.B)
		}
	}
}
