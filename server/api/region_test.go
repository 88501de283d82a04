package api

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/errs"
)

func TestFailover(t *testing.T) {
	var homeCode atomic.Value
	var homeRequests, deferred atomic.Int32
	home := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		homeRequests.Add(1)
		w.WriteHeader(http.StatusTooManyRequests)
		fmt.Fprintf(w, `{"code":%q,"outcome":"none"}`, homeCode.Load())
	}))
	defer home.Close()
	neighbour := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/regions":
			fmt.Fprintf(w, `{"neighbours":[{"region":"fra1","urls":["https://other"]},{"region":"iad1","urls":[%q]}]}`, home.URL)
		case "/regions/iad1/api/v3/topic/t":
			deferred.Add(1)
			w.WriteHeader(http.StatusAccepted)
			io.WriteString(w, `{"deferred":true}`)
		default:
			w.WriteHeader(http.StatusTooManyRequests)
			io.WriteString(w, `{"code":"deferred_quota_exceeded","outcome":"none"}`)
		}
	}))
	defer neighbour.Close()
	c, err := New(Options{Servers: []string{home.URL}, Failover: []string{neighbour.URL}, Patience: time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	send := func(code errs.Code, topic, key string, want errs.Code, wantDeferred int32) {
		t.Helper()
		homeCode.Store(code.String())
		id, _, err := c.Send(t.Context(), topic, Message{Key: key}, Default)
		if id != "" || (err == nil) != (want == errs.OK) || err != nil && !errors.Is(err, errs.Of(want)) || deferred.Load() != wantDeferred {
			t.Errorf("after %s: %q, %v with %d deferred; want %s with %d", code, id, err, deferred.Load(), want, wantDeferred)
		}
	}
	send(errs.RateLimited, "t", "k", errs.RateLimited, 0) // a limit is not an outage
	send(errs.NoLeader, "t", "", errs.NoLeader, 0)        // without a key it could be stored twice
	send(errs.NoLeader, "full", "k", errs.DeferredQuota, 0)
	send(errs.NoLeader, "t", "k", errs.OK, 1)
	before := homeRequests.Load()
	c.failedOverAt.Store(new(time.Now().Add(time.Hour))) // however slow the machine is
	send(errs.NoLeader, "t", "k", errs.OK, 2)
	if homeRequests.Load() != before {
		t.Error("the next publish waited for the home again")
	}
}
