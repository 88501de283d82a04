//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"testing"

	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
)

// A send reaches a starved node and is copied to another cell. While a third cell is down, the copy is refused, because that
// cell may have its key. The first request still succeeds, and later sends go on.
func TestCopiedSendWhileACellIsDown(t *testing.T) {
	in := start(t, 1, 1, 1)
	starved, other := in.at(0), in.at(1)
	starved.ok("PUT /v1/topics/t/groups/g", "{}")
	starved.ok("POST /v1/topics/t/spread", "")
	refused := make(chan struct{})
	refuse := sync.OnceFunc(func() { close(refused) })
	slow := proxyTo(t, starved, func(r *http.Request) {
		select {
		case <-refused:
		case <-r.Context().Done():
		}
	}, func(*http.Response) {})
	quick := proxyTo(t, other, func(*http.Request) {}, func(res *http.Response) {
		if res.StatusCode == http.StatusTooManyRequests {
			refuse()
		}
	})
	send := func(body string, urls ...string) {
		t.Helper()
		queue, err := client.New(client.Config{Servers: urls})
		if err != nil {
			t.Fatal(err)
		}
		defer queue.Close()
		for _, body := range []string{body + "1", body + "2"} {
			if _, err := queue.Publish(t.Context(), "t", client.Message{Body: []byte(body)}); err != nil {
				t.Fatal(err)
			}
		}
	}

	// With all cells, the node wakes up as the copy is sent, and the two requests race.
	starved.Pause()
	wake := sync.OnceFunc(starved.Resume)
	send("a", starved.URL(), proxyTo(t, other, func(r *http.Request) {
		if r.Method == http.MethodPost {
			wake()
		}
	}, func(*http.Response) {}))
	in.awaitAll()
	equal(t, "with all cells", other.consume("t", "g"), "a1 a2")

	in.Kill(in.at(2).Node)
	starved.awaitUp(2)
	other.awaitUp(2)
	send("b", slow, quick)
	<-refused
	equal(t, "with a cell down", other.consume("t", "g"), "b1 b2")
}

// A retry's key selects its cell, which for some of these keys is the one that is down.
func TestRefusedRetryBarsNoFirstAttempt(t *testing.T) {
	in := start(t, 1, 1, 1)
	slow, other := in.at(0), in.at(1)
	slow.ok("PUT /v1/topics/t/groups/g", "{}")
	slow.ok("POST /v1/topics/t/spread", "")
	in.Kill(in.at(2).Node)
	slow.awaitUp(2)
	other.awaitUp(2)
	for i := range 12 {
		key := fmt.Sprint("tercet-generated-", i)
		other.refuses("cell_unavailable", "POST /api/v3/topic/t", "1", wire.HeaderIdempotencyKey, key)
		slow.ok("POST /api/v3/topic/t", "1", wire.HeaderIdempotencyKey, key, cellhttp.HeaderFirstAttempt, "true")
	}
}

// proxyTo returns the URL of a proxy that calls before for each request, and after for each response.
func proxyTo(t *testing.T, n node, before func(*http.Request), after func(*http.Response)) string {
	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			before(r.In)
			r.SetURL(&url.URL{Scheme: "http", Host: n.HTTP})
		},
		ModifyResponse: func(res *http.Response) error {
			after(res)
			return nil
		},
	})
	t.Cleanup(proxy.Close)
	return proxy.URL
}
