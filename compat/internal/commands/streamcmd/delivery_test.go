package streamcmd

import (
	"bytes"
	"testing"
	"time"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

func TestHistoryReadThatCannotBeFinishedIsAnError(t *testing.T) {
	op, err := Commands["xreadgroup"].Parse(&Parser{}, bytes.Fields([]byte("XREADGROUP GROUP g c COUNT 3 STREAMS s 0")))
	if err != nil {
		t.Fatal(err)
	}
	// page returns the one entry after ms, and says that more follow.
	page := func(ms uint64) proto.Result {
		read := proto.StreamRead{Key: "s", Cut: true, Entries: []proto.StreamEntry{{ID: proto.StreamID{Ms: ms + 1}}}}
		return proto.Result{Count: 1, Stream: &proto.StreamResult{Reads: []proto.StreamRead{read}}}
	}
	for failAfter, want := range map[uint64]string{2: errDeliveryTooLarge + "\r\n", 9: "3-0\r\n*0\r\n"} {
		r := page(0)
		FinishDelivery(op.Command, &r, time.Now(), func(rest proto.Command) proto.Result {
			if ms := rest.(*proto.StreamReadGroup).Streams[0].ID.Ms; ms < failAfter {
				return page(ms)
			}
			return proto.Result{Code: errs.Overloaded}
		})
		var w resp.Buffer
		op.Format(&w, &r, nil)
		if !bytes.HasSuffix(w.B, []byte(want)) {
			t.Errorf("with a failure after entry %d: %q", failAfter, w.B)
		}
	}
}
