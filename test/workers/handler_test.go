package workers

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
)

// A handler is the server that the workers' handlers call, so that the test decides when and how each ends.
type handler struct {
	url   string
	calls chan *call
}

// A call is one run of a worker's handler.
type call struct {
	id    string
	count int
	body  []byte
	// ended is closed when the request has ended. Before a result, that means that the handler was cancelled or killed.
	ended   <-chan struct{}
	failure chan string
}

func (c *call) succeed()         { c.failure <- "" }
func (c *call) fail(text string) { c.failure <- text }

// number returns the argument of payload, or -1 for any other body.
func (c *call) number() int {
	var p struct {
		N    int
		Text string
	}
	if json.Unmarshal(c.body, &p) != nil || p.Text != payloadText {
		return -1
	}
	return p.N
}

func newHandler(t testing.TB) *handler {
	h := &handler{calls: make(chan *call, 1000)}
	h.url = serve(t, func(w http.ResponseWriter, req *http.Request) {
		body, err := io.ReadAll(req.Body)
		if err != nil {
			return
		}
		c := &call{id: req.URL.Query().Get("id"), body: body, ended: req.Context().Done(), failure: make(chan string, 1)}
		c.count, _ = strconv.Atoi(req.URL.Query().Get("count"))
		h.calls <- c
		select {
		case text := <-c.failure:
			if text != "" {
				http.Error(w, text, http.StatusInternalServerError)
			}
		case <-c.ended:
		}
	}) + "/handle"
	return h
}

// serve runs a server until the test ends, and returns its URL.
func serve(t testing.TB, handle http.HandlerFunc) string {
	server := httptest.NewServer(handle)
	t.Cleanup(func() {
		server.Listener.Close()
		server.CloseClientConnections()
		server.Close()
	})
	return server.URL
}
