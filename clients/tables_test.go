package clients

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// A cancel waits for limits.BufferedMax, so a client with a longer time could start a cancelled job.
func TestBuffersKeepTheClustersLimit(t *testing.T) {
	for file, declaration := range map[string]string{
		"js/src/ahead.ts":                  fmt.Sprintf("BUFFERED_MAX_MS = %d;", limits.BufferedMax.Milliseconds()),
		"python/src/tercet_queue/ahead.py": fmt.Sprintf("BUFFERED_SECONDS_MAX = %g ", limits.BufferedMax.Seconds()),
	} {
		if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), declaration) {
			t.Errorf("%s lacks %q: %v", file, declaration, err)
		}
	}
}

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
