package clients

import (
	"encoding/json"
	"net/http"
	"os"
	"slices"
	"testing"

	"tercet.dev/tercet/internal/errs"
)

func TestErrorTableHasEveryCode(t *testing.T) {
	text, err := os.ReadFile("testdata/errors.json")
	if err != nil {
		t.Fatal(err)
	}
	var rows []struct {
		Code, Message, Batch, Relay string
		Status                      int
		Outcome                     errs.Outcome
	}
	if err := json.Unmarshal(text, &rows); err != nil {
		t.Fatal(err)
	}
	codes := errs.Codes()
	if len(rows) != len(codes) {
		t.Errorf("the table has %d rows, and the catalogue %d codes", len(rows), len(codes))
	}
	for i := range min(len(rows), len(codes)) {
		row, want := rows[i], codes[i].Info()
		if want.Status == http.StatusServiceUnavailable {
			want.Status = http.StatusTooManyRequests
		}
		if row.Code != want.Name || row.Status != want.Status || row.Outcome != want.Outcome {
			t.Errorf("row %d is %+v, want %s with status %d and outcome %s", i, row, want.Name, want.Status, want.Outcome)
		}
		valid := slices.Contains([]string{"retried", "final"}, row.Message) &&
			slices.Contains([]string{"retried", "split", "final"}, row.Batch) &&
			slices.Contains([]string{"waits", "refused"}, row.Relay)
		if !valid {
			t.Errorf("row %+v has an unknown value", row)
		}
	}
}
