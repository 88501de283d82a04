package node_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/server/node"
)

// A member repairs its store at start, and again while it runs, after which it serves on the same addresses.
func TestRepair(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	configs, peers := make([]node.Config, 3), map[string]string{}
	for i := range configs {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.29.%d:0", i+1)) // no other socket takes a port of this address
		if errors.Is(err, syscall.EADDRNOTAVAIL) {
			t.Skip("the system has one loopback address")
		}
		check(err)
		id := fmt.Sprint("n", i+1)
		configs[i], peers[id] = node.Config{ID: id, Dir: t.TempDir(), Peers: peers, HTTPAddr: fmt.Sprintf("127.0.29.%d:0", i+11),
			ValkeyAddr: fmt.Sprintf("127.0.29.%d:0", i+21)}, l.Addr().String()
		check(l.Close())
	}
	nodes, failures := make([]*node.Node, 3), make([]error, 3)
	var starts sync.WaitGroup
	for i := range nodes {
		starts.Go(func() { nodes[i], failures[i] = node.Start(ctx, configs[i]) })
	}
	starts.Wait()
	check(errors.Join(failures...))
	defer func() {
		for _, n := range nodes {
			check(n.Close())
		}
	}()
	value := strings.Repeat("precious", 500)
	for i := range 20 {
		command(t, nodes[1], fmt.Sprintf("SET key%02d %02d%s", i, i, value))
	}

	victim := configs[0]
	restart := func() {
		n, err := node.Start(ctx, victim)
		check(err)
		nodes[0] = n
	}
	check(nodes[0].Close())
	check(os.WriteFile(filepath.Join(victim.Dir, "engine", "CURRENT"), []byte("garbage"), 0o600))
	strict := victim
	strict.NoRepair = true
	if _, err := node.Start(ctx, strict); err == nil {
		t.Fatal("a damaged node started with NoRepair")
	}
	restart()

	tables, _ := filepath.Glob(filepath.Join(victim.Dir, "engine", "gen-*", "*.sst"))
	for _, table := range tables {
		data, err := os.ReadFile(table)
		check(errors.Join(err, os.WriteFile(table, bytes.ReplaceAll(data, []byte("10precious"), []byte("10previous")), 0o600)))
	}
	command(t, nodes[1], "APPEND key10 !") // every member reads the value
	for {
		aside, _ := filepath.Glob(filepath.Join(victim.Dir, "damaged-*"))
		if len(aside) == 2 {
			break
		}
		check(ctx.Err())
		<-time.After(5 * time.Millisecond)
	}
	if got := command(t, nodes[0], "STRLEN key10"); got != fmt.Sprint(":", len(value)+3) {
		t.Errorf("STRLEN: %s", got)
	}
}
