// Package celltest runs installations of several cells inside a test's process.
package celltest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/daemon"
	"tercet.dev/tercet/server/internal/cell/network"
)

// patience bounds every wait. It is reached only by a test that fails.
const patience = time.Minute

// Cell is a cluster of one node.
type Cell struct {
	// Client makes one attempt at each request.
	*api.Client
	// URL is the node's HTTP address.
	URL    string
	Config daemon.Config

	t    testing.TB
	node *daemon.Node
}

// New starts a cluster that is in no installation. It has a virtual clock. TERCET_TEST_LOG shows its log.
func New(t testing.TB, change ...func(*daemon.Config)) *Cell {
	c := &Cell{t: t, Config: daemon.Defaults()}
	cfg := &c.Config
	cfg.NodeID, cfg.Data, cfg.HTTP, cfg.Peer = "n1", t.TempDir(), address(t), address(t)
	cfg.VirtualClock, cfg.Memory, cfg.WALSegmentSize, cfg.DrainGrace, cfg.PushAllow = true, 64<<20, 2*limits.EntryBytesMax, 0, []string{"127.0.0.0/8"}
	if os.Getenv("TERCET_TEST_LOG") != "" {
		cfg.Logger = hclog.New(&hclog.LoggerOptions{Name: cfg.HTTP, Level: hclog.Debug})
	}
	for _, f := range change {
		f(cfg)
	}
	c.URL = "http://" + cfg.HTTP
	c.Client = c.With("")
	t.Cleanup(c.Stop)
	c.Start()
	return c
}

func address(t testing.TB) string {
	a, err := freeport.Address()
	if err != nil {
		t.Error(err)
	}
	return a
}

// Raft returns the running node.
func (c *Cell) Raft() *raft.Node { return c.node.Raft }

// With returns a client that sends a token.
func (c *Cell) With(token string) *api.Client {
	api, err := api.New(api.Options{Servers: []string{c.URL}, Token: token, Patience: -1})
	if err != nil {
		c.t.Error(err)
	}
	c.t.Cleanup(api.Close)
	return api
}

// Start starts the node, and waits until it has a leader.
func (c *Cell) Start() {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	node, err := daemon.Start(ctx, c.Config)
	if err != nil {
		c.t.Error(err)
		return
	}
	c.node = node
	if err := await(func() error { return errors.Join(c.tokensLoaded(ctx), node.Raft.Ready()) }); err != nil {
		c.t.Error(err)
	}
}

// tokensLoaded reads that one check, because a detached cell is never ready as a whole.
func (c *Cell) tokensLoaded(ctx context.Context) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.URL+"/healthz?verbose", nil)
	if err != nil {
		return err
	}
	req.Close = true
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	checks, err := io.ReadAll(res.Body)
	if err == nil && !strings.Contains(string(checks), "[+]tokens") {
		err = errors.New(string(checks))
	}
	return err
}

// Stop stops the node without draining it.
func (c *Cell) Stop() {
	if c.node != nil {
		c.node.Close()
		c.node = nil
		c.Close()
	}
}

// Shutdown drains the node and stops it.
func (c *Cell) Shutdown() error {
	defer c.Stop()
	return c.node.Shutdown()
}

// Start starts n clusters and joins them.
func Start(t testing.TB, n int, change ...func(*daemon.Config)) []*Cell {
	cells := Clusters(t, n, change...)
	Join(t, cells)
	return cells
}

// Join makes clusters the cells of one installation, in order. The balancer is off.
func Join(t testing.TB, cells []*Cell) {
	for _, c := range cells[1:] {
		if _, err := cells[0].AddCell(t.Context(), c.Client); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := cells[0].SetBalancer(t.Context(), api.Settings{"enabled": false}); err != nil {
		t.Fatal(err)
	}
	AwaitUp(t, cells, len(cells))
}

// Clusters starts n clusters at once.
func Clusters(t testing.TB, n int, change ...func(*daemon.Config)) []*Cell {
	cells, _ := network.Each(make([]struct{}, n), func(struct{}) (*Cell, error) { return New(t, change...), nil })
	if t.Failed() {
		t.FailNow()
	}
	return cells
}

// AwaitUp waits until each of the observers sees exactly n cells up.
func AwaitUp(t testing.TB, observers []*Cell, n int) {
	t.Helper()
	for _, c := range observers {
		Await(t, func() error {
			list, err := c.Cells(t.Context())
			up := 0
			for _, cell := range list.Cells {
				if cell.Up {
					up++
				}
			}
			if err == nil && up != n {
				err = fmt.Errorf("cell %d sees %d cells up, want %d", list.Self, up, n)
			}
			return err
		})
	}
}

// Await polls until check returns nil.
func Await(t testing.TB, check func() error) {
	t.Helper()
	if err := await(check); err != nil {
		t.Fatal(err)
	}
}

func await(check func() error) error {
	for until := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		if err := check(); err == nil || time.Now().After(until) {
			return err
		}
	}
}
