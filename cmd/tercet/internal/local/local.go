// Package local runs and supervises a three-node cluster on this machine, one child process per zone, for `tercet dev` and
// `tercet bench`.
package local

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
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

	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/internal/sys/launch"
)

const (
	// restartAfterDefault is the delay before a restart. It is long enough to watch the other two nodes carry on.
	restartAfterDefault = 2 * time.Second
	// stopTimeout bounds the drain of all nodes. They are then killed, which loses no acknowledged message.
	stopTimeout = 15 * time.Second
	// lastStopTimeout bounds the drain of the last node.
	lastStopTimeout = 500 * time.Millisecond
)

// Options configure the cluster.
type Options struct {
	// Binary is the path of the tercet program.
	Binary string
	// Data holds a directory and a log file per node.
	Data string
	// Env is added to the nodes' environment, for settings such as secrets that must not appear on a command line.
	Env []string
	// HTTPPort and PeerPort are the first node's ports; the other nodes use the next ones. 0 picks free ports.
	HTTPPort, PeerPort int
	// ValkeyPort is the first node's Valkey port. 0 disables it.
	ValkeyPort int
	// Connector leaves ValkeyPort free for a connector. The first node then takes the port after the last node's.
	Connector bool
	// Token is the bearer token for status requests, if the cluster needs one.
	Token string
	// TLS, if set, is the configuration for status requests to nodes whose Args give them a certificate.
	TLS *tls.Config
	// NodeEnv returns what is added to Env for one node.
	NodeEnv func(id string) []string
	// Args returns extra arguments for node i. It is called before every start, and may block.
	Args func(i int) []string
	// Restart restarts a node that exited, after RestartAfter (default 2 s).
	Restart      bool
	RestartAfter time.Duration
	// Notice receives messages for the user, one line each.
	Notice func(line string)
}

// ValkeyPortOf returns the Valkey port of node i.
func (o *Options) ValkeyPortOf(i int) int {
	if o.Connector && i == 0 {
		i = len(Cluster{}.Nodes)
	}
	return o.ValkeyPort + i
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

	opts Options
	// stopping is cancelled by beginStop, when Stop or Kill is called.
	stopping  context.Context
	beginStop context.CancelFunc
	stopOnce  sync.Once
	// failed receives the first fatal error.
	failed chan error
	done   sync.WaitGroup
	// formed is set once all zones have been in sync.
	formed atomic.Bool

	mu struct {
		sync.Mutex
		processes [3]*launch.Process
		// refusals holds, for each node that refuses to start, its error message.
		refusals [3]string
	}
}

// ExitError reports a node that exited and is not restarted.
type ExitError struct {
	Node string
	Code int
	// Message is the exit status, followed by the node's error message if it printed one.
	Message string
}

// Error implements error.
func (e *ExitError) Error() string {
	return fmt.Sprintf("node %s: %s", e.Node, e.Message)
}

// PortError reports a port that is in use.
type PortError struct {
	// Flag is the flag that sets the ports, and First is its value.
	Flag  string
	First int
	Port  int
	// User is a node or the connector.
	User  string
	Cause error
}

// Error implements error.
func (e *PortError) Error() string {
	none := ""
	if e.Flag == "--valkey-port" {
		none = "; 0: none"
	}
	return fmt.Sprintf("port %d for %s is taken; choose others with %s (now %d, nodes 2 and 3 count up%s): %v",
		e.Port, e.User, e.Flag, e.First, none, e.Cause)
}

// Unwrap returns the cause.
func (e *PortError) Unwrap() error { return e.Cause }

// Start starts the three processes. They keep running until Stop.
func Start(opts Options) (*Cluster, error) {
	opts.RestartAfter = cmp.Or(opts.RestartAfter, restartAfterDefault)
	c := &Cluster{opts: opts, failed: make(chan error, 1)}
	c.stopping, c.beginStop = context.WithCancel(context.Background())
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

// checkUnanswered returns an error if a server accepts connections on a loopback port. Binding is
// no test for that: on macOS it succeeds beside a server that listens on all addresses, and takes
// over that server's local clients.
func checkUnanswered(port int) error {
	for _, host := range []string{"127.0.0.1", "::1"} {
		addr := net.JoinHostPort(host, strconv.Itoa(port))
		if conn, err := net.DialTimeout("tcp", addr, time.Second); err == nil {
			conn.Close()
			return fmt.Errorf("a server answers at %s: %w", addr, syscall.EADDRINUSE)
		}
	}
	return nil
}

// choosePorts fills in the nodes and checks that their ports are free.
func (c *Cluster) choosePorts() (err error) {
	var free []net.Listener
	defer func() {
		for _, l := range free {
			l.Close()
		}
	}()
	choose := func(flag string, first, i int, user string) (addr string, err error) {
		port := first + i
		if first == 0 {
			if port, err = freeport.Choose(1); err != nil {
				return "", err
			}
		}
		addr = ":" + strconv.Itoa(port)
		ls, err := reserve(port)
		if err != nil {
			return "", &PortError{flag, first, port, user, err}
		}
		free = append(free, ls...)
		return addr, nil
	}
	if c.opts.Connector && c.opts.ValkeyPort != 0 {
		if _, err := choose("--valkey-port", c.opts.ValkeyPort, 0, "the connector"); err != nil {
			return err
		}
	}
	const host = "127.0.0.1"
	scheme := "http://"
	if c.opts.TLS != nil {
		scheme = "https://"
	}
	for i := range c.Nodes {
		spec := launch.NewNode(c.opts.Data, i)
		if spec.HTTP, err = choose("--http-port", c.opts.HTTPPort, i, "node "+spec.ID); err != nil {
			return err
		}
		if spec.Peer, err = choose("--peer-port", c.opts.PeerPort, i, "node "+spec.ID); err != nil {
			return err
		}
		n := Node{ID: spec.ID, Zone: spec.Zone, HTTP: scheme + host + spec.HTTP, Peer: host + spec.Peer, LogFile: spec.Log, PidFile: spec.Data + ".pid"}
		if c.opts.ValkeyPort != 0 {
			if spec.Valkey, err = choose("--valkey-port", c.opts.ValkeyPort, c.opts.ValkeyPortOf(i)-c.opts.ValkeyPort, "node "+spec.ID); err != nil {
				return err
			}
			n.Valkey = host + spec.Valkey
		}
		n.spec = spec
		c.Nodes[i] = n
	}
	return nil
}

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

func (c *Cluster) startNode(i int) error {
	n := c.Nodes[i]
	cmd := exec.Command(c.opts.Binary, c.arguments(i)...)
	cmd.Env = append(launch.Environment(), c.opts.Env...)
	if c.opts.NodeEnv != nil {
		cmd.Env = append(cmd.Env, c.opts.NodeEnv(n.ID)...)
	}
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

func (c *Cluster) isStopping() bool { return c.stopping.Err() != nil }

// exited restarts node i after its process p has exited, or fails the cluster. last is what copyLog returned.
func (c *Cluster) exited(i int, p *launch.Process, last string) {
	if c.isStopping() {
		return
	}
	n := c.Nodes[i]
	state, _ := p.Wait()
	reason := state.String()
	if after, ok := strings.CutPrefix(last, "tercet: "); ok {
		reason += ": " + after
	}
	// Exit codes 2 (usage) and 4 (precondition), and any failure before the cluster has formed, will recur after a restart. If the
	// other two nodes run, keep them up: they serve the data and the commands that readmit this node. Before the cluster has
	// formed, that applies only to code 4.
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
		c.notice("node %s (zone %s) refuses to start: %s; the other nodes keep running; retrying every %s", n.ID, n.Zone, reason, c.opts.RestartAfter)
		if strings.Contains(reason, "tercet cluster replace ") {
			dir := filepath.Join(c.opts.Data, n.ID)
			replace := shell.Command("tercet cluster replace %s --server %s", n.ID, strings.Join(c.URLs(), ","))
			c.notice("to fix it here, run: %s && %s", replace, shell.Command("mv %s %s", dir, dir+".old"))
		}
	}
	if !syncutil.Sleep(c.stopping, c.opts.RestartAfter) {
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

// copyLog copies the node's output to its log file and passes warnings to Notice. It returns the last error message ("tercet:
// …") or, if there was none, the last line.
func (c *Cluster) copyLog(n Node, pipe io.Reader, log io.Writer) string {
	last := ""
	r := bufio.NewReaderSize(pipe, 64<<10)
	for {
		line, err := r.ReadBytes('\n')
		if len(line) > 0 {
			_, _ = log.Write(line) // a full disk must not stop the node's log from being drained
			text := string(bytes.TrimRight(line, "\n"))
			if strings.HasPrefix(text, "tercet: ") || !strings.HasPrefix(last, "tercet: ") {
				last = text
			}
			if c.alarming(text) {
				c.notice("[%s] %s", n.ID, text)
			}
		}
		if err != nil {
			return last
		}
	}
}

// alarming reports whether a log line is shown on the terminal: crashes and unexpected warnings are. Warnings during start-up
// and shutdown, elections and failed connections to peers are expected, and go only to the log file.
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

// Failed delivers the error that makes the cluster unusable.
func (c *Cluster) Failed() <-chan error { return c.failed }

// Pids returns the nodes' process IDs, with 0 for a node that is not running.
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

// URLs returns the base URLs of the nodes.
func (c *Cluster) URLs() []string { return []string{c.Nodes[0].HTTP, c.Nodes[1].HTTP, c.Nodes[2].HTTP} }

// othersRun reports whether both other nodes are running or about to be restarted, that is, neither refuses to start.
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

// refusal records why node i does not start, and reports whether the reason changed.
func (c *Cluster) refusal(i int, reason string) (changed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	changed, c.mu.refusals[i] = reason != c.mu.refusals[i], reason
	return changed
}

// ErrToken is returned by WaitInSync if the nodes are ready but refuse the status request.
var ErrToken = errors.New("the cluster requires a token, and no valid one was given")

// WaitInSync waits until every node is ready, a leader is known and all three zones are in sync. Readiness matters because a
// node that has just started refuses requests until it has loaded the cluster's tokens.
func (c *Cluster) WaitInSync(ctx context.Context) (launch.Status, error) {
	client := launch.Client{HTTP: launch.Default.HTTP, Token: c.opts.Token}
	if c.opts.TLS != nil {
		transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: c.opts.TLS}
		client.HTTP = &http.Client{Timeout: client.HTTP.Timeout, Transport: transport}
	}
	for {
		s, err := client.InSync(ctx, c.URLs(), nil)
		if status, ok := errors.AsType[*launch.StatusError](err); ok && (status.Code == http.StatusUnauthorized || status.Code == http.StatusForbidden) {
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

// Stop drains and stops the nodes and waits for them. It may be called more than once.
func (c *Cluster) Stop() { c.stopOnce.Do(c.stop) }

func (c *Cluster) stop() {
	c.beginStop()
	tick := time.NewTicker(launch.PollInterval / 5)
	defer tick.Stop()
	timeout := time.After(stopTimeout)
	// Stop one node at a time, so that each can hand over to the others. The last cannot, so a second SIGTERM cuts its drain short.
	for i := len(c.Nodes) - 1; i >= 0; i-- {
		c.signal(syscall.SIGTERM, i)
		var lastTimeout <-chan time.Time
		if i == 0 {
			lastTimeout = time.After(lastStopTimeout)
		}
		for c.Pids()[i] != 0 {
			select {
			case <-tick.C:
			case <-lastTimeout:
				c.signal(syscall.SIGTERM, i)
			case <-timeout:
				c.notice("some nodes did not stop within %s and were killed; no acknowledged message is lost", stopTimeout)
				c.Kill()
			}
		}
	}
	c.done.Wait()
}

// Kill kills all nodes. Call Stop to wait for them.
func (c *Cluster) Kill() {
	c.beginStop()
	c.signal(syscall.SIGKILL, 0, 1, 2)
}

// signal sends a signal to the given nodes, if they are running.
func (c *Cluster) signal(s syscall.Signal, nodes ...int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, i := range nodes {
		if p := c.mu.processes[i]; p != nil {
			_ = p.Signal(s) // fails only for an invalid signal
		}
	}
}
