package upgrade

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// A ledger has the bodies of the acknowledged writes to two topics.
type ledger struct {
	// HTTP is of the topic "ledger", and Valkey of the stream "ledger-stream".
	HTTP, Valkey []string
}

// verify fails the test unless a node has every write.
func (l ledger) verify(t *testing.T, n *harness.Node) {
	t.Helper()
	s := connect(t, n)
	defer s.close()
	stored, group := map[string]bool{}, fmt.Sprint("g", time.Now().UnixNano())
	for ds := s.receive("ledger", group, 10, nil); len(ds) > 0; ds = s.receive("ledger", group, 10, nil) {
		for _, d := range ds {
			stored[string(d.Body)] = true
		}
	}
	for _, entry := range s.command("XRANGE ledger-stream - +").([]any) {
		stored[entry.([]any)[1].([]any)[1].(string)] = true
	}
	all := slices.Concat(l.HTTP, l.Valkey)
	count := len(all)
	if lost := slices.DeleteFunc(all, func(body string) bool { return stored[body] }); len(lost) > 0 {
		t.Errorf("%s lacks %d of %d acknowledged writes: %q", n.ID, len(lost), count, lost)
	}
	if len(l.HTTP) == 0 || len(l.Valkey) == 0 {
		t.Errorf("the ledger has %d writes over HTTP and %d over the Valkey port", len(l.HTTP), len(l.Valkey))
	}
}

// writers write to both ports of each node until stop, also while it is down.
type writers struct {
	t       *testing.T
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu     sync.Mutex
	ledger ledger
}

const writePace = 80 * time.Millisecond

func startWriters(t *testing.T, c *harness.Cluster) *writers {
	ctx, cancel := context.WithCancel(t.Context())
	w := &writers{t: t, cancel: cancel}
	t.Cleanup(func() { w.stop() })
	repeat := func(name string, acknowledged *[]string, write func(body string) bool) {
		pace := time.NewTicker(writePace)
		defer pace.Stop()
		for i := 0; ctx.Err() == nil; i++ {
			if body := fmt.Sprint(name, "-", i); write(body) {
				w.mu.Lock()
				*acknowledged = append(*acknowledged, body)
				w.mu.Unlock()
			}
			<-pace.C
		}
	}
	for _, n := range c.Nodes {
		w.running.Go(func() {
			client := n.NewClient()
			defer client.Close()
			repeat("http-"+n.ID, &w.ledger.HTTP, func(body string) bool {
				return client.Publish(ctx, "ledger", []byte(body), nil).Outcome == harness.OK
			})
		})
		w.running.Go(func() {
			repeat("valkey-"+n.ID, &w.ledger.Valkey, func(body string) bool { return addEntry(ctx, n, body) })
		})
	}
	w.advance()
	return w
}

// addEntry reports whether a node has acknowledged an XADD.
func addEntry(ctx context.Context, n *harness.Node, body string) bool {
	conn, err := resptest.Connect(n.Valkey)
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	reply, err := conn.Do("XADD", "ledger-stream", "*", "body", body)
	return err == nil && streamID.MatchString(reply.Text) && reply.Kind == '$'
}

// advance waits for more acknowledgements on both ports.
func (w *writers) advance() {
	w.t.Helper()
	const more = 10
	counts := func() (http, valkey int) {
		w.mu.Lock()
		defer w.mu.Unlock()
		return len(w.ledger.HTTP), len(w.ledger.Valkey)
	}
	httpBefore, valkeyBefore := counts()
	harness.Until(w.t, 30*time.Second, "acknowledged writes", func() error {
		if http, valkey := counts(); http < httpBefore+more || valkey < valkeyBefore+more {
			return fmt.Errorf("%d over HTTP and %d over the Valkey port", http-httpBefore, valkey-valkeyBefore)
		}
		return nil
	})
}

func (w *writers) stop() ledger {
	w.cancel()
	w.running.Wait()
	return w.ledger
}

// finish checks that the whole cluster takes writes, has lost none, and has one state.
func (w *writers) finish(c *harness.Cluster, reader *harness.Node) {
	w.t.Helper()
	c.WaitInSync(c.Zones()...)
	w.advance()
	w.stop().verify(w.t, reader)
	c.EqualHashes()
}
