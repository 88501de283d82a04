package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/pprof"
	"runtime"
	"sync"
	"time"
)

// Endpoint is a listener inside a server process that runs workloads against its own node and serves profiles. A hidden flag opens it. It
// has no authentication, so it listens only on loopback.
type Endpoint struct {
	node   Node
	l      net.Listener
	server http.Server
	served sync.WaitGroup
}

// Listen opens an endpoint. addr must be a loopback address.
func Listen(addr string, node Node) (*Endpoint, error) {
	tcp, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		return nil, err
	}
	if !tcp.IP.IsLoopback() {
		return nil, fmt.Errorf("%s is not a loopback address", addr)
	}
	l, err := net.ListenTCP("tcp", tcp)
	if err != nil {
		return nil, err
	}
	e := &Endpoint{node: node, l: l}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /load", e.load)
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	// Block and mutex profiling have a cost, so they are turned on only on request.
	mux.HandleFunc("POST /debug/contention", func(_ http.ResponseWriter, r *http.Request) {
		rate, fraction := 0, 0
		if r.URL.Query().Get("on") == "true" {
			rate, fraction = 10_000, 10
		}
		runtime.SetBlockProfileRate(rate)
		runtime.SetMutexProfileFraction(fraction)
	})
	e.server = http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	e.served.Go(func() { _ = e.server.Serve(l) }) // Serve returns when Close is called
	return e, nil
}

// Addr is the address the endpoint listens on.
func (e *Endpoint) Addr() string { return e.l.Addr().String() }

// Close stops the endpoint's HTTP server and cancels the workloads that it is running.
func (e *Endpoint) Close() error {
	err := e.server.Close()
	e.served.Wait()
	return err
}

// event is one line of the response to POST /load.
type event struct {
	// Phase is "begin" or "end" for the bounds of the measured period, "progress", or "result".
	Phase        string  `json:"phase"`
	Published    int64   `json:"published,omitempty"`
	Acknowledged int64   `json:"acknowledged,omitempty"`
	Result       *Result `json:"result,omitempty"`
	Error        string  `json:"error,omitempty"`
}

// load runs the workload in the request's body, and streams one line of JSON per event.
func (e *Endpoint) load(w http.ResponseWriter, r *http.Request) {
	var workload Workload
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<16)).Decode(&workload); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if err := workload.Validate(); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	var mu sync.Mutex
	enc, flush := json.NewEncoder(w), http.NewResponseController(w).Flush
	say := func(ev event) {
		mu.Lock()
		defer mu.Unlock()
		_ = enc.Encode(ev) // ignore the error: a client's disconnect cancels the request's context, which ends the run
		_ = flush()
	}
	driver := &NodeDriver{Node: e.node, Workload: workload}
	driver.Prepare()
	result, err := Run(r.Context(), workload, driver, Hooks{
		Begin:    func() { say(event{Phase: "begin"}) },
		End:      func() { say(event{Phase: "end"}) },
		Progress: func(p, a int64) { say(event{Phase: "progress", Published: p, Acknowledged: a}) },
	})
	last := event{Phase: "result", Result: result}
	if err != nil {
		last.Error = err.Error()
	}
	say(last)
}

// RunRemote runs a workload on the Endpoint at addr. The Published hook is not called.
func RunRemote(ctx context.Context, addr string, w Workload, hooks Hooks) (*Result, error) {
	body, err := json.Marshal(w)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/load", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 4<<10)) // on a read error, report whatever text arrived
		return nil, fmt.Errorf("the leader's endpoint returned %s: %s", resp.Status, bytes.TrimSpace(text))
	}
	call := func(f func()) {
		if f != nil {
			f()
		}
	}
	dec := json.NewDecoder(resp.Body)
	for {
		var ev event
		if err := dec.Decode(&ev); err != nil {
			return nil, fmt.Errorf("the leader ended the run: %w", err)
		}
		switch ev.Phase {
		case "begin":
			call(hooks.Begin)
		case "end":
			call(hooks.End)
		case "progress":
			if hooks.Progress != nil {
				hooks.Progress(ev.Published, ev.Acknowledged)
			}
		case "result":
			if ev.Error != "" {
				return ev.Result, errors.New(ev.Error)
			}
			return ev.Result, nil
		}
	}
}
