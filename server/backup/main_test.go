package backup_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"path/filepath"
	"testing"
	"time"

	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/backup"
)

// serve puts an HTTP server in front of a node and returns a client of it.
func serve(t testing.TB, n *raft.Node) *api.Client {
	t.Helper()
	s, err := server.New(server.Options{Backend: n, Extensions: []server.Extension{backup.Extension(n)}, Limits: server.Limits{RequestTimeout: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go s.Serve(l)
	c, err := api.New(api.Options{Servers: []string{l.Addr().String()}, Patience: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Close()
		s.Close()
	})
	return c
}

func noProgress(int64, int64) {}

func source(c *api.Client) backup.Source {
	return func(ctx context.Context, request []byte, recipientsHash string) (io.ReadCloser, error) {
		return c.Backup(ctx, request, recipientsHash, 0)
	}
}

func options(to *backup.Recipients) backup.CreateOptions {
	return backup.CreateOptions{EncryptTo: to, AllowPlaintext: true, Transfer: noProgress, ReadBack: noProgress}
}

func create(t testing.TB, s backup.Store, c *api.Client) (*backup.Manifest, int64) {
	t.Helper()
	created := createWith(t, s, c, options(nil))
	return created.Manifest, created.CopiedBytes
}

func createWith(t testing.TB, s backup.Store, c *api.Client, o backup.CreateOptions) backup.Result {
	t.Helper()
	created, err := backup.Create(t.Context(), s, source(c), o)
	if err != nil {
		t.Fatal(err)
	}
	return created
}

// restore restores a backup, starts the node, and returns a client of it.
func restore(t testing.TB, s backup.Store, m *backup.Manifest) *api.Client {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "data")
	id, err := backup.Restore(t.Context(), s, m, dir, "restored", noProgress)
	if err != nil || id == m.Cluster {
		t.Fatalf("restored cluster %q from %q: %v", id, m.Cluster, err)
	}
	return serve(t, start(t, dir, "restored"))
}

// start starts a single node on a data directory.
func start(t testing.TB, dir, name string) *raft.Node {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n, err := raft.Start(t.Context(), raft.Config{
		Name: name, Dir: dir, PeerAddr: l.Addr().String(), PeerListeners: []net.Listener{l},
		WALSegmentSize: 8 << 20, MemoryBudget: 64 << 20, DiskReserve: 1 << 20, VirtualClock: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return n
}

// body is the incompressible payload of message i.
func body(i, size int) []byte {
	b := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(i), byte(i >> 8), byte(i >> 16)}).Read(b)
	copy(b, fmt.Sprintf("%08d", i))
	return b
}

func send(ctx context.Context, c *api.Client, i, size int) error {
	_, _, err := c.Send(ctx, "t", api.Message{Body: body(i, size), Key: fmt.Sprint(i)}, api.Default)
	return err
}

// fill publishes messages 0 to count-1.
func fill(t testing.TB, c *api.Client, count, size int) {
	t.Helper()
	for i := range count {
		if err := send(t.Context(), c, i, size); err != nil {
			t.Fatal(err)
		}
	}
}

// drain receives everything for a new group and returns how often each body arrived.
func drain(t testing.TB, c *api.Client, group string) map[string]int {
	t.Helper()
	seen := make(map[string]int)
	for {
		batch, err := c.Receive(t.Context(), "t", group, api.ReceiveOptions{Max: 100, Visibility: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		messages, err := batch.All()
		if err != nil {
			t.Fatal(err)
		}
		if len(messages) == 0 {
			return seen
		}
		for _, m := range messages {
			seen[string(m.Body)]++
		}
	}
}

// expect checks that messages 0 to count-1 are each among those seen once.
func expect(t testing.TB, seen map[string]int, count, size int) {
	t.Helper()
	for i := range count {
		if n := seen[string(body(i, size))]; n != 1 {
			t.Fatalf("message %d of %d arrived %d times", i, count, n)
		}
	}
}
