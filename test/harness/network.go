package harness

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/sys/freeport"
)

// Network puts a TCP proxy in front of each node's peer port, so that a test can partition nodes without privileges. A partition holds
// bytes back in both directions and delivers them when it heals, as TCP's retransmission would. Clients still reach every node.
// Partitions and delays need /proc.
type Network struct {
	tb testing.TB
	// behind is the address that each node really listens on.
	behind  map[*Node]string
	proxies sync.WaitGroup

	mu        sync.Mutex
	changed   sync.Cond
	listeners map[*Node]net.Listener
	// cut says whether two nodes are partitioned. It is nil while there is no partition.
	cut func(a, b *Node) bool
	// links are the open connections, oldest first.
	links  []*link
	delays []*delay

	// scanMu guards diallers, which has the node that owned each socket at scannedAt, by the socket's local and remote port.
	scanMu    sync.Mutex
	scannedAt time.Time
	diallers  map[[2]int]*Node
}

// NewNetwork must be called before the clusters are made, so that its clean-up runs after their processes have been killed.
func NewNetwork(tb testing.TB) *Network {
	w := &Network{tb: tb, behind: map[*Node]string{}, listeners: map[*Node]net.Listener{}}
	w.changed.L = &w.mu
	tb.Cleanup(func() {
		w.Partition(nil)
		for _, l := range w.listeners {
			l.Close()
		}
		w.proxies.Wait()
		for n, behind := range w.behind { // a long campaign would run out of ports
			for _, address := range []string{n.HTTP, n.Peer, n.Valkey, behind} {
				freeport.Release(address)
			}
		}
	})
	return w
}

// NewCluster makes a cluster whose nodes advertise their proxies. Start them with Start.
func (w *Network) NewCluster(prefix string, opts Options) (c *Cluster) {
	own := opts.NodeArgs
	opts.NodeArgs = func(id string) (args []string) {
		if !opts.Gateway {
			args = []string{"--peer", w.behind[c.Node(id)]}
		}
		if own != nil {
			args = append(args, own(id)...)
		}
		return args
	}
	c = New(w.tb, opts)
	w.scanMu.Lock()
	defer w.scanMu.Unlock()
	for _, n := range c.Nodes {
		n.ID = prefix + n.ID
		w.behind[n] = FreeAddr(w.tb)
	}
	return c
}

// Start starts a node and its proxy.
func (w *Network) Start(n *Node) {
	w.tb.Helper()
	// A process that another test has just forked holds the previous listener until its exec.
	var l net.Listener
	Until(w.tb, time.Second, "the port of "+n.ID, func() (err error) {
		l, err = net.Listen("tcp", n.Peer)
		return err
	})
	w.listeners[n] = l
	w.proxies.Go(func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			w.proxies.Go(func() { w.serve(client, n) })
		}
	})
	n.Start()
}

// Kill kills a node and closes its proxy's port, because peers tell a dead process by the refused connection.
func (w *Network) Kill(n *Node) {
	w.listeners[n].Close()
	n.Kill()
}

// Refuse refuses new connections to a node, and keeps the open ones.
func (w *Network) Refuse(n *Node) { w.listeners[n].Close() }

// Partition separates the pairs of nodes for which cut is true in either order. nil heals the network.
func (w *Network) Partition(cut func(a, b *Node) bool) {
	if cut != nil {
		w.dialler([2]int{}, time.Now()) // so that open connections need not wait for the scan
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut = cut
	w.changed.Broadcast()
}

func (w *Network) serve(client net.Conn, to *Node) {
	defer client.Close()
	server, err := net.Dial("tcp", w.behind[to])
	if err != nil {
		return
	}
	ports := [2]int{client.RemoteAddr().(*net.TCPAddr).Port, client.LocalAddr().(*net.TCPAddr).Port}
	accepted := time.Now()
	l := &link{acceptor: to, dialler: sync.OnceValue(func() *Node { return w.dialler(ports, accepted) })}
	defer register(&w.mu, &w.links, l)()
	relay := func(dst, src net.Conn) {
		defer dst.Close()
		for buf := make([]byte, 32<<10); ; {
			n, err := src.Read(buf)
			w.awaitDelays(l, src == server)
			w.awaitPath(l.dialler, to)
			if err != nil {
				return
			}
			if _, err := dst.Write(buf[:n]); err != nil {
				return
			}
		}
	}
	w.proxies.Go(func() { relay(server, client) })
	relay(client, server)
}

// awaitPath waits while a partition separates the two nodes.
func (w *Network) awaitPath(dialler func() *Node, to *Node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.cut == nil {
		return
	}
	w.mu.Unlock()
	from := dialler()
	w.mu.Lock()
	for w.cut != nil && from != nil && (w.cut(from, to) || w.cut(to, from)) {
		w.changed.Wait()
	}
}

// dialler returns the node that owns the socket with these ports, or nil if it has closed it. Links between cells are encrypted, so the
// proxy asks /proc. That is slow, so one scan serves all connections that were accepted before it.
func (w *Network) dialler(ports [2]int, accepted time.Time) *Node {
	w.scanMu.Lock()
	defer w.scanMu.Unlock()
	if w.scannedAt.After(accepted) {
		return w.diallers[ports]
	}
	w.scannedAt = time.Now()
	owners := map[string]*Node{}
	for n := range w.behind {
		if p := n.Process(); p != nil {
			fds, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.PID))
			for _, fd := range fds {
				target, _ := os.Readlink(fd) // it may have been closed meanwhile
				owners[target] = n
			}
		}
	}
	table, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		w.tb.Error(err)
	}
	w.diallers = map[[2]int]*Node{}
	for line := range strings.Lines(string(table)) {
		var host, local, remote int
		if f := strings.Fields(line); len(f) > 9 && f[9] != "0" {
			if _, err := fmt.Sscanf(f[1]+" "+f[2], "%x:%x %x:%x", &host, &local, &host, &remote); err == nil {
				w.diallers[[2]int{local, remote}] = owners["socket:["+f[9]+"]"]
			}
		}
	}
	return w.diallers[ports]
}
