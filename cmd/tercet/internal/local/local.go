// Package local runs a three-node cluster on this machine: one child process of a tercet binary per zone. It
// is what `tercet dev` and `tercet bench` stand on.
package local

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/freeport"
	"tercet.dev/tercet/internal/launch"
	"tercet.dev/tercet/server"
)

const (
	// restartAfterDefault is how long a child that died stays away: long enough to watch the other two go on
	// without it.
	restartAfterDefault = 2 * time.Second
	// stopPatience bounds the drain of all children; what still runs then is killed, which loses nothing.
	stopPatience = 15 * time.Second
	// lastStopPatience bounds the drain of the last node alone.
	lastStopPatience = 500 * time.Millisecond
)

// Options say how to run the cluster.
type Options struct {
	// Binary is the tercet to start.
	Binary string
	// Data holds a directory and a log file per node.
	Data string
	// Env is added to the nodes' environment: settings that do not belong on a command line.
	Env []string
	// HTTPPort and PeerPort are those of the first node; the others count up. 0 picks free ports.
	HTTPPort, PeerPort int
	// ValkeyPort is that of the first node; 0 opens no such port.
	ValkeyPort int
	// Token is presented to the nodes; a cluster without tokens needs none.
	Token string
	// Args returns further arguments of node i's `tercet server`; it is called again for a restart.
	Args func(i int) []string
	// Restart starts a child again that died, after RestartAfter (default 2 s).
	Restart      bool
	RestartAfter time.Duration
	// Notice receives one line per event that a person should see.
	Notice func(line string)
}

// Node is one node of the cluster.
type Node struct {
	ID, Zone string
	// HTTP is the base URL. Peer is the address for other nodes, and Valkey that for Valkey clients, or empty.
	HTTP, Peer, Valkey string
	// PidFile holds the ID of the node's current process.
	LogFile, PidFile string

	// spec has the listen addresses, which name no host.
	spec launch.Node
}

// Cluster is a running local cluster.
type Cluster struct {
	Nodes [3]Node

	opts     Options
	stopping chan struct{}
	stopOnce sync.Once
	// closeOnce closes stopping.
	closeOnce sync.Once
	// failed receives the first reason why the cluster cannot go on.
	failed chan error
	done   sync.WaitGroup
	// formed is set once all zones have been in sync.
	formed atomic.Bool

	mu struct {
		sync.Mutex
		processes [3]*launch.Process
		// refusals are what the nodes said that refuse to start.
		refusals [3]string
	}
}

// ExitError is a child that ended for a reason that starting it again cannot cure.
type ExitError struct {
	Node string
	Code int
	// Message says how the child ended, and why where it said so.
	Message string
}

// Error implements error.
func (e *ExitError) Error() string {
	return fmt.Sprintf("node %s: %s", e.Node, e.Message)
}

// PortError is a port that something else listens on.
type PortError struct {
	// Flag is the flag that says which ports to use, First its value.
	Flag  string
	First int
	Port  int
	Node  string
	Cause error
}

// Error implements error.
func (e *PortError) Error() string {
	none := ""
	if e.Flag == "--valkey-port" {
		none = "; 0: none"
	}
	return fmt.Sprintf("port %d for node %s is taken; choose others with %s (now %d, nodes 2 and 3 count up%s): %v",
		e.Port, e.Node, e.Flag, e.First, none, e.Cause)
}

// Unwrap returns the cause.
func (e *PortError) Unwrap() error { return e.Cause }

// Start starts the three processes. They keep running until Stop.
func Start(opts Options) (*Cluster, error) {
	if opts.RestartAfter == 0 {
		opts.RestartAfter = restartAfterDefault
	}
	c := &Cluster{opts: opts, stopping: make(chan struct{}), failed: make(chan error, 1)}
	if err := c.choosePorts(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(opts.Data, 0o700); err != nil {
		return nil, err
	}
	for i := range c.Nodes {
		if err := c.startNode(i); err != nil {
			c.Stop()
			return nil, err
		}
	}
	return c, nil
}

// choosePorts fills in the nodes and makes sure that nobody listens on their ports.
func (c *Cluster) choosePorts() (err error) {
	var free []net.Listener
	defer func() {
		for _, l := range free {
			l.Close()
		}
	}()
	choose := func(flag string, first, i int, id string) (addr string, err error) {
		port := first + i
		if first == 0 {
			if port, err = freeport.Choose(1); err != nil {
				return "", err
			}
		}
		addr = ":" + strconv.Itoa(port)
		ls, err := server.Listen(context.Background(), addr)
		if err != nil {
			return "", &PortError{flag, first, port, id, err}
		}
		free = append(free, ls...)
		return addr, nil
	}
	const host = "127.0.0.1"
	for i := range c.Nodes {
		spec := launch.NewNode(c.opts.Data, i)
		if spec.HTTP, err = choose("--http-port", c.opts.HTTPPort, i, spec.ID); err != nil {
			return err
		}
		if spec.Peer, err = choose("--peer-port", c.opts.PeerPort, i, spec.ID); err != nil {
			return err
		}
		n := Node{ID: spec.ID, Zone: spec.Zone, HTTP: "http://" + host + spec.HTTP, Peer: host + spec.Peer, LogFile: spec.Log, PidFile: spec.Data + ".pid"}
		if c.opts.ValkeyPort != 0 {
			if spec.Valkey, err = choose("--valkey-port", c.opts.ValkeyPort, i, spec.ID); err != nil {
				return err
			}
			n.Valkey = host + spec.Valkey
		}
		n.spec = spec
		c.Nodes[i] = n
	}
	return nil
}

// arguments is the command line of node i.
func (c *Cluster) arguments(i int) []string {
	peers := make([]string, len(c.Nodes))
	for j, n := range c.Nodes {
		peers[j] = n.ID + "=" + n.Peer
	}
	args := append(c.Nodes[i].spec.Arguments(), "--peers", strings.Join(peers, ","))
	if c.opts.Args != nil {
		args = append(args, c.opts.Args(i)...)
	}
	return args
}

// startNode starts node i and the goroutine that supervises it.
func (c *Cluster) startNode(i int) error {
	n := c.Nodes[i]
	cmd := exec.Command(c.opts.Binary, c.arguments(i)...)
	cmd.Env = append(launch.Environment(), c.opts.Env...)
	log, err := launch.OpenLog(n.LogFile)
	if err != nil {
		return err
	}
	pipe, stderr := io.Pipe()
	cmd.Stderr = stderr
	p, err := c.spawn(i, cmd)
	if err != nil {
		log.Close()
		return err
	}
	if err := os.WriteFile(n.PidFile, []byte(strconv.Itoa(p.PID)+"\n"), 0o600); err != nil {
		c.notice("node %s: %v", n.ID, err)
	}
	c.done.Go(func() {
		<-p.Done()
		stderr.Close()
	})
	c.done.Go(func() {
		last := c.copyLog(n, pipe, log)
		log.Close()
		os.Remove(n.PidFile)
		c.exited(i, p, last)
	})
	return nil
}

var errStopping = errors.New("the cluster is being stopped")

// spawn starts the process of node i. It holds the lock, so that Stop and Kill either see the process or prevent it.
func (c *Cluster) spawn(i int, cmd *exec.Cmd) (p *launch.Process, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isStopping() {
		return nil, errStopping
	}
	c.mu.processes[i], err = launch.Start(cmd, "")
	return c.mu.processes[i], err
}

func (c *Cluster) isStopping() bool {
	select {
	case <-c.stopping:
		return true
	default:
		return false
	}
}

// exited restarts node i after its process p has exited, or fails the cluster. last is what copyLog returned.
func (c *Cluster) exited(i int, p *launch.Process, last string) {
	if c.isStopping() {
		return
	}
	n := c.Nodes[i]
	state, _ := p.Wait()
	reason := state.String()
	if strings.HasPrefix(last, "tercet: ") {
		reason += ": " + strings.TrimPrefix(last, "tercet: ")
	}
	// A node that ends by itself before the cluster has ever been whole, or that refuses to start, would do so
	// again. The other two go on without it: what they hold can be reached, and so can whatever lets this one in again.
	code := state.ExitCode()
	refused := code == 2 || code == 4 || code > 0 && !c.formed.Load()
	if !c.opts.Restart || refused && (!c.othersRun(i) || code != 4 && !c.formed.Load()) {
		c.fail(&ExitError{Node: n.ID, Code: code, Message: reason})
		return
	}
	if !refused {
		c.refusal(i, "")
		c.notice("node %s (zone %s) ended: %s; starting it again in %s", n.ID, n.Zone, reason, c.opts.RestartAfter)
	} else if c.refusal(i, reason) {
		c.notice("node %s (zone %s) refuses to start: %s; the others go on, and it is tried every %s", n.ID, n.Zone, reason, c.opts.RestartAfter)
		if strings.Contains(reason, "tercet cluster replace ") {
			c.notice("here this is enough: tercet cluster replace %s && rm -r %s", n.ID, filepath.Join(c.opts.Data, n.ID))
		}
	}
	select {
	case <-time.After(c.opts.RestartAfter):
	case <-c.stopping:
		return
	}
	if err := c.startNode(i); err != nil {
		if !errors.Is(err, errStopping) {
			c.fail(fmt.Errorf("start node %s again: %w", n.ID, err))
		}
		return
	}
	if !refused {
		c.notice("node %s started again, pid %d", n.ID, c.Pids()[i])
	}
}

// copyLog writes the child's log to its file and shows warnings. It returns the last line.
func (c *Cluster) copyLog(n Node, pipe io.Reader, log io.Writer) string {
	last := ""
	r := bufio.NewReaderSize(pipe, 64<<10)
	for {
		line, err := r.ReadBytes('\n')
		if len(line) > 0 {
			_, _ = log.Write(line) // a full disk must not stop the node's log from being drained
			text := string(bytes.TrimRight(line, "\n"))
			if strings.HasPrefix(text, "tercet: ") || last == "" || !strings.HasPrefix(last, "tercet: ") {
				last = text
			}
			if c.alarming(text) && c.opts.Notice != nil {
				c.opts.Notice("[" + n.ID + "] " + text)
			}
		}
		if err != nil {
			return last
		}
	}
}

// alarming tells lines that belong on the terminal: crashes, and warnings that are none of the ordinary course of things.
// While nodes come and go together they miss each other, and elections are what a killed node is followed by; the log
// files have it all.
func (c *Cluster) alarming(line string) bool {
	if strings.HasPrefix(line, "panic:") || strings.HasPrefix(line, "fatal error:") {
		return true
	}
	if c.isStopping() || !c.formed.Load() || strings.Contains(line, "tercet.raft.hraft: ") || strings.Contains(line, "tercet.raft.peer: cannot connect") {
		return false
	}
	for _, mark := range []string{"[WARN]", "[ERROR]", `"@level":"warn"`, `"@level":"error"`} {
		if strings.Contains(line, mark) {
			return true
		}
	}
	return false
}

func (c *Cluster) notice(format string, args ...any) {
	if c.opts.Notice != nil {
		c.opts.Notice(fmt.Sprintf(format, args...))
	}
}

func (c *Cluster) fail(err error) {
	select {
	case c.failed <- err:
	default:
	}
}

// Failed delivers the reason when the cluster cannot go on by itself.
func (c *Cluster) Failed() <-chan error { return c.failed }

// Pids returns the nodes' process ids, 0 for one that is away.
func (c *Cluster) Pids() [3]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	var pids [3]int
	for i, p := range c.mu.processes {
		if p.Alive() {
			pids[i] = p.PID
		}
	}
	return pids
}

// othersRun reports whether the two nodes beside i run, or will again: one that was killed is on its way back, one that refuses
// is not.
func (c *Cluster) othersRun(i int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for j, p := range c.mu.processes {
		if j != i && !p.Alive() && c.mu.refusals[j] != "" {
			return false
		}
	}
	return true
}

// refusal notes why node i does not start, and reports whether that is news.
func (c *Cluster) refusal(i int, reason string) (news bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	news, c.mu.refusals[i] = reason != c.mu.refusals[i], reason
	return news
}

// ErrToken is what WaitInSync ends with when the nodes are ready and say no more without a token.
var ErrToken = errors.New("the cluster has tokens, and none that it takes was given")

// WaitInSync waits until a leader is known, all three zones are in sync, and every node is ready: one that has just
// started still refuses what it cannot judge yet.
func (c *Cluster) WaitInSync(ctx context.Context) (launch.Status, error) {
	client := launch.Client{HTTP: launch.Default.HTTP, Token: c.opts.Token}
	for {
		s, err := client.InSync(ctx, []string{c.Nodes[0].HTTP, c.Nodes[1].HTTP, c.Nodes[2].HTTP}, nil)
		var status *launch.StatusError
		if errors.As(err, &status) && (status.Code == http.StatusUnauthorized || status.Code == http.StatusForbidden) {
			err = ErrToken
		}
		if err == nil || errors.Is(err, ErrToken) {
			c.formed.Store(true)
			return s, err
		}
		select {
		case <-ctx.Done():
			return s, fmt.Errorf("the zones did not come in sync (%s): %w", err.Error(), context.Cause(ctx))
		case err := <-c.failed:
			c.fail(err) // for Failed, too
			return s, err
		case <-time.After(launch.PollInterval):
		}
	}
}

// Stop drains and ends the processes one after the other and waits for them. It may be called more than once.
func (c *Cluster) Stop() { c.stopOnce.Do(c.stop) }

func (c *Cluster) stop() {
	c.closeOnce.Do(func() { close(c.stopping) })
	tick := time.NewTicker(launch.PollInterval / 5)
	defer tick.Stop()
	patience := time.After(stopPatience)
	// One by one: a node hands over to those that are left. The last one has nobody to hand over to, and would only
	// find that out; told twice, it goes at once.
	for i := len(c.Nodes) - 1; i >= 0; i-- {
		c.signal(syscall.SIGTERM, i)
		var lastPatience <-chan time.Time
		if i == 0 {
			lastPatience = time.After(lastStopPatience)
		}
		for c.Pids()[i] != 0 {
			select {
			case <-tick.C:
			case <-lastPatience:
				c.signal(syscall.SIGTERM, i)
			case <-patience:
				c.notice("some nodes did not stop within %s and are killed the nodes; no acknowledged message is lost", stopPatience)
				c.Kill()
			}
		}
	}
	c.done.Wait()
}

// Kill ends all processes at once. Stop then waits for them.
func (c *Cluster) Kill() {
	c.closeOnce.Do(func() { close(c.stopping) })
	c.signal(syscall.SIGKILL, 0, 1, 2)
}

// signal sends a signal to those of the nodes that run.
func (c *Cluster) signal(s syscall.Signal, nodes ...int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, i := range nodes {
		if p := c.mu.processes[i]; p != nil {
			_ = p.Signal(s) // fails only for an invalid signal
		}
	}
}
