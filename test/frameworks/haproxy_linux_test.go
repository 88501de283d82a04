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

// startHAProxy runs the manual's configuration with a test's DNS server. host returns what stands for a node's name in the manual.
func startHAProxy(t *testing.T, c *harness.Cluster, dns *dnsServer, host func(*harness.Node) string) (front string) {
	front, dir := harness.FreeAddr(t), t.TempDir()
	replacements := []string{"bind :6379", "bind " + front, "parse-resolv-conf", "nameserver test " + dns.address}
	for i, n := range c.Nodes {
		_, valkey, _ := net.SplitHostPort(n.Valkey)
		_, http, _ := net.SplitHostPort(n.HTTP)
		replacements = append(replacements, fmt.Sprintf("node%d:6379", i+1), host(n)+":"+valkey+" port "+http)
	}
	config := strings.NewReplacer(replacements...).Replace(inManual(t, "valkey.md", "(?s)```haproxy\n(.*?)```")[0][1])
	if strings.Contains(config, ":6379") {
		t.Fatalf("an address of the manual is left:\n%s", config)
	}
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	harness.StartProcess(t, filepath.Join(dir, "log"), "", nil, "haproxy", "-db", "-f", file)
	return front
}

// writeThrough returns a connection that has written, and the node that it has reached.
func writeThrough(t *testing.T, front string) (net.Conn, string, error) {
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

// reach connects until the load balancer chooses the given node.
func reach(t *testing.T, front string, n *harness.Node) (nc net.Conn) {
	t.Helper()
	harness.Until(t, 10*time.Second, "a connection to "+n.ID, func() (err error) {
		var node string
		nc, node, err = writeThrough(t, front)
		if node != n.ID {
			return errors.Join(err, fmt.Errorf("reached %q", node))
		}
		return nil
	})
	return nc
}

// TestHAProxyFollowsANodeToANewAddress also has a node whose name does not resolve yet when HAProxy starts.
func TestHAProxyFollowsANodeToANewAddress(t *testing.T) {
	c, dns := harness.New(t, harness.Options{Args: []string{"--valkey-acl", manualUsers(t)}}), startDNS(t)
	name := func(n *harness.Node) string { return n.ID + ".tercet.test" }
	last := byte(1)
	startAtNewAddress := func(n *harness.Node) net.IP {
		last++
		ip := net.IPv4(127, 0, 0, last)
		for _, address := range []*string{&n.HTTP, &n.Valkey} {
			_, port, _ := net.SplitHostPort(*address)
			*address = net.JoinHostPort(ip.String(), port)
		}
		n.Start()
		return ip
	}
	for _, n := range c.Nodes[:2] {
		dns.set(name(n), startAtNewAddress(n))
	}
	late := startAtNewAddress(c.Nodes[2])
	front := startHAProxy(t, c, dns, name)
	reach(t, front, c.Nodes[0])
	dns.set(name(c.Nodes[2]), late)
	reach(t, front, c.Nodes[2])

	moved := c.Leader()
	moved.Kill()
	dns.set(name(moved), startAtNewAddress(moved))
	reach(t, front, moved)
}

// TestHAProxyLeavesAFailedNode checks that new connections avoid the node, and that old ones end.
func TestHAProxyLeavesAFailedNode(t *testing.T) {
	f := startFailover(t, false)
	front := startHAProxy(t, f.Cluster, startDNS(t), func(*harness.Node) string { return "127.0.0.1" })
	for _, fault := range []string{"cut-off leader", "cut-off follower", "frozen leader"} {
		f.WaitInSync(f.Zones()...)
		followers, victim := f.Followers()
		if fault == "cut-off follower" {
			victim = followers[0]
		}
		old := reach(t, front, victim)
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
				_, _, err = writeThrough(t, front)
			}
			return err
		})
		t.Logf("%s: left after %v", fault, time.Since(began))
		victim.Resume()
		f.network.Partition(nil)
	}
}
