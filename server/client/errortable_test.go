package client_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/wire"
)

// An errorRow is a row of the table that all clients share.
type errorRow struct {
	Code, Outcome, Message string
	Status                 int
	GoReturns              bool
}

func TestErrorTable(t *testing.T) {
	text, err := os.ReadFile("../../clients/testdata/errors.json")
	if err != nil {
		t.Fatal(err)
	}
	var rows []errorRow
	if err := json.Unmarshal(text, &rows); err != nil || len(rows) == 0 {
		t.Fatal(len(rows), err)
	}
	for _, row := range rows {
		t.Run(row.Code, func(t *testing.T) {
			_, err := refusingOnce(t, row).Publish(t.Context(), "t", client.Message{})
			if row.Message == "retried" && !row.GoReturns {
				if err != nil {
					t.Errorf("not retried: %v", err)
				}
				return
			}
			e, ok := errors.AsType[*client.Error](err)
			if !ok || e.Code != row.Code || e.Hint != "do this" || errors.Is(err, client.ErrOutcomeUnknown) != (row.Outcome == "unknown") {
				t.Errorf("%#v", err)
			}
			if row.GoReturns && !errors.Is(err, client.ErrUnavailable) {
				t.Errorf("%v is no ErrUnavailable", err)
			}
		})
	}
}

// refusingOnce returns a client whose first request is refused. It has two URLs, so that it retries without a pause.
func refusingOnce(t *testing.T, row errorRow) *client.Client {
	var refused atomic.Bool
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if refused.Swap(true) {
			json.NewEncoder(w).Encode(wire.Sent{MessageID: "m"})
			return
		}
		w.WriteHeader(row.Status)
		json.NewEncoder(w).Encode(wire.Error{Error: "refused", Code: row.Code, Outcome: row.Outcome, Hint: "do this"})
	}))
	t.Cleanup(node.Close)
	return connect(t, client.Config{Servers: []string{node.URL, node.URL}})
}

// A message that a batch's result refuses with 501 was not stored, and says nothing about the messages after it.
func TestUnsupportedMessageInABatch(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var results []byte
		for frames := wire.NewReader(r.Body, 1<<20); ; {
			_, body, err := frames.Next()
			if err != nil {
				w.Write(results)
				return
			}
			var head []byte
			if string(body) == "new" {
				head = []byte("status: 501\ncode: unsupported\n")
			}
			results = wire.AppendFrame(results, head, []byte("m"))
		}
	}))
	defer node.Close()
	messages := make([]client.Message, client.MaxBatch+1)
	messages[0].Body = []byte("new")
	results, _ := connect(t, client.Config{Servers: []string{node.URL}}).PublishBatch(t.Context(), "t", messages)
	if first := results[0].Err; first == nil || errors.Is(first, client.ErrOutcomeUnknown) || results[client.MaxBatch].Err != nil {
		t.Errorf("the first result is %v, and the last %v", first, results[client.MaxBatch].Err)
	}
}
