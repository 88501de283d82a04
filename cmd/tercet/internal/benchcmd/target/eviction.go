package target

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/syncutil"
)

const (
	// evictionEvery is how often a server's counter is read. A load at full speed writes about a megabyte meanwhile.
	evictionEvery = 10 * time.Millisecond
	// evictionRetry is the time between two attempts at a server that is down.
	evictionRetry = 250 * time.Millisecond
)

// An Eviction says that a server has evicted keys during a run.
type Eviction struct {
	Address string `json:"address"`
	Keys    int64  `json:"keys"`
	// Policy is the server's maxmemory-policy, if it shows it.
	Policy string `json:"policy,omitempty"`
}

func (e *Eviction) Error() string {
	return fmt.Sprintf("the server at %s has evicted %s keys, which may be your own, so the load was stopped; %v",
		e.Address, bench.FormatCount(float64(e.Keys)), errNoRoom)
}

// CanIncludeOurs reports whether the policy allows the eviction of the benchmark's keys, which have no expiry.
func (e *Eviction) CanIncludeOurs() bool { return !strings.HasPrefix(e.Policy, "volatile-") }

// An EvictionWatch reads the servers' counters of evicted keys.
type EvictionWatch struct {
	// evicting ends at the first eviction, by evicted. cancel ends the readers.
	evicting        context.Context
	evicted, cancel context.CancelFunc
	readers         sync.WaitGroup

	mu       sync.Mutex
	eviction *Eviction
}

// WatchEvictions starts to watch the open ports that are not nil. Stop must follow.
func WatchEvictions(ctx context.Context, ports ...*Valkey) *EvictionWatch {
	ctx = context.WithoutCancel(ctx) // an interrupted run reports its evictions too
	w := new(EvictionWatch)
	w.evicting, w.evicted = context.WithCancel(ctx)
	var watching context.Context
	watching, w.cancel = context.WithCancel(ctx)
	for _, v := range ports {
		if v == nil || v.info.isTercet() || v.info.hidesEvictions() {
			continue
		}
		for _, addr := range v.members {
			r := &evictionReader{watch: w, addr: addr, conn: commander(addr, v.login)}
			pause := r.read(ctx)
			w.readers.Go(func() {
				defer r.conn.Close()
				for syncutil.Sleep(watching, pause) {
					pause = r.read(ctx)
				}
				if pause == evictionEvery {
					r.read(ctx)
				}
			})
		}
	}
	return w
}

func (i info) hidesEvictions() bool { return !i.isTercet() && i["evicted_keys"] == "" }

// EvictionWarnings has a sentence for each of the open ports, of which some may be nil, that WatchEvictions cannot watch.
func EvictionWarnings(ports ...*Valkey) (all []string) {
	for _, v := range ports {
		if v != nil && v.info.hidesEvictions() {
			all = append(all, fmt.Sprintf("The server at %s does not show evicted_keys, so the run cannot tell whether it evicts keys, "+
				"the benchmark's or your own.", v.serving[0]))
		}
	}
	return all
}

// Until returns a context that also ends at the first eviction.
func (w *EvictionWatch) Until(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	unbind := context.AfterFunc(w.evicting, cancel)
	return ctx, func() {
		unbind()
		cancel()
	}
}

// Stop reads the counters once more, and returns nil if no key was evicted. It may be called again.
func (w *EvictionWatch) Stop() *Eviction {
	w.cancel()
	w.readers.Wait()
	return w.eviction
}

func (w *EvictionWatch) add(e Eviction) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.eviction != nil {
		w.eviction.Keys += e.Keys
		return
	}
	w.eviction = &e
	w.evicted()
}

// An evictionReader follows the counter at one address, which can lead to another process after a failure.
type evictionReader struct {
	watch *EvictionWatch
	addr  string
	conn  *bench.Commander

	connected bool
	// server is the whole INFO of the connection's process, and count its last counter.
	server info
	count  int64
}

// read returns the time until the next call.
func (r *evictionReader) read(ctx context.Context) time.Duration {
	command := []string{"INFO"}
	if r.connected {
		command = append(command, "stats")
	}
	reply, err := r.conn.Do(ctx, command...)
	if err != nil {
		r.connected = false
		return evictionRetry
	}
	i := parseInfo(strings.Join(reply, ""))
	count := i.number("evicted_keys")
	if !r.connected {
		if r.server == nil || r.server["run_id"] != i["run_id"] {
			r.count = count
		}
		r.connected, r.server = true, i
	}
	if count > r.count {
		r.watch.add(Eviction{Address: r.addr, Keys: count - r.count, Policy: r.server["maxmemory_policy"]})
	}
	r.count = count
	return evictionEvery
}
