//go:build integration && !portable

package frameworks

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// TestHAProxyLeavesAFailedNode runs the manual's configuration. New connections must avoid the node, and old ones end.
func TestHAProxyLeavesAFailedNode(t *testing.T) {
	f, front, dir := startFailover(t, false), harness.FreeAddr(t), t.TempDir()
	config := strings.Replace(inManual(t, "valkey.md", "(?s)```haproxy\n(.*?)```")[0][1], "bind :6379", "bind "+front, 1)
	for i, n := range f.Nodes {
		_, port, _ := net.SplitHostPort(n.HTTP)
		config = strings.Replace(config, fmt.Sprintf("node%d:6379", i+1), n.Valkey+" port "+port, 1)
	}
	if strings.Contains(config, ":6379") {
		t.Fatalf("an address of the manual is left:\n%s", config)
	}
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	harness.StartProcess(t, filepath.Join(dir, "log"), "", nil, "haproxy", "-db", "-f", file)

	// connect returns a connection that has written, and the node that it has reached.
	connect := func() (net.Conn, string, error) {
		nc, err := net.Dial("tcp", front)
		if err != nil {
			return nil, "", err
		}
		t.Cleanup(func() { nc.Close() })
		nc.SetDeadline(time.Now().Add(time.Second))
		fmt.Fprint(nc, "AUTH SECRET\r\nSET k v\r\nINFO tercet\r\n")
		var size int
		var node string
		_, err = fmt.Fscanf(nc, "+OK\n+OK\n$%d\n# Tercet\nnode:%s", &size, &node)
		return nc, node, err
	}
	for _, fault := range []string{"cut-off leader", "cut-off follower", "frozen leader"} {
		f.WaitInSync(f.Zones()...)
		followers, victim := f.Followers()
		if fault == "cut-off follower" {
			victim = followers[0]
		}
		var old net.Conn
		harness.Until(t, 10*time.Second, "a connection to "+victim.ID, func() error {
			nc, node, err := connect()
			if node != victim.ID {
				return errors.Join(err, fmt.Errorf("reached %q", node))
			}
			old = nc
			return nil
		})
		if fault == "frozen leader" {
			victim.Pause()
		} else {
			f.network.Partition(func(a, _ *harness.Node) bool { return a == victim })
		}
		began := time.Now()
		old.SetDeadline(began.Add(time.Minute))
		if _, err := io.Copy(io.Discard, old); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: its connection stays open", fault)
		}
		harness.Until(t, 10*time.Second, "ten writes in a row", func() (err error) {
			for i := 0; i < 10 && err == nil; i++ {
				_, _, err = connect()
			}
			return err
		})
		t.Logf("%s: left after %v", fault, time.Since(began))
		victim.Resume()
		f.network.Partition(nil)
	}
}
