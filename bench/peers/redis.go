package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// redis runs Valkey, or Redis if Valkey is not installed, as one primary and two replicas. Each fsyncs its append-only file before it
// sends any reply, so a replica's acknowledgement to WAIT follows its fsync.
type redis struct {
	as  string
	rtt time.Duration
	// secure gives the clients and the replication TLS.
	secure bool
}

const redisReplicas = 2

func (r redis) name() string { return r.as }

func (redis) promise() string {
	return "fsynced on all three: `appendfsync always` and `WAIT 2`, without AOF rewrites. Reads, acks and the rows “no WAIT” do not wait for the replicas"
}

func (redis) binary() (string, error) {
	return which("valkey-server", cached("conda/bin/valkey-server"), "redis-server")
}

func (r redis) missing() string {
	if _, err := r.binary(); err != nil {
		return ".ci/deps report"
	}
	return ""
}

type redisCluster struct {
	servers
	addrs []string
	// waitFor is the number of replicas that a client must WAIT for after a write.
	waitFor int
}

func (r redis) start(ctx context.Context, h *host, dir string) (_ cluster, err error) {
	binary, err := r.binary()
	if err != nil {
		return nil, err
	}
	ports, err := freePorts(1 + redisReplicas)
	if err != nil {
		return nil, err
	}
	primary, err := h.link(loopback(ports[0]), r.rtt, nil)
	if err != nil {
		return nil, err
	}
	version, _, _ := strings.Cut(commandVersion(ctx, binary, "--version"), " sha=") // the output looks like "Valkey server v=9.1.0 sha=…"
	c := &redisCluster{product: strings.Replace(version, "server v=", "", 1), waitFor: redisReplicas}
	defer c.stopOnError(&err)
	if r.secure {
		if c.access, err = newCredentials(dir); err != nil {
			return nil, err
		}
	}
	for i, port := range ports {
		args := []string{
			"--bind", "127.0.0.1", "--protected-mode", "no", "--save", "",
			"--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0",
			"--repl-diskless-sync-delay", "0", "--maxclients", "4096", "--tcp-backlog", "2048",
		}
		args = append(args, c.access.valkeyArguments(port)...)
		if i > 0 {
			args = append(args, "--replicaof", strings.Replace(primary, ":", " ", 1))
		}
		if err := c.launch(ctx, h, dir, fmt.Sprint("redis", i+1), port, binary, args); err != nil {
			return nil, err
		}
	}
	return c, c.awaitReplicas(ctx)
}

// launch starts one server in its own subdirectory of dir, and waits until it listens on port.
func (c *redisCluster) launch(ctx context.Context, h *host, dir, name string, port int, binary string, args []string) error {
	p, err := h.start(dir+"/"+name, name, nil, binary, args...)
	if err != nil {
		return err
	}
	c.processes, c.addrs = append(c.processes, p), append(c.addrs, loopback(port))
	return p.Await(ctx, "it listens", func() error { return dialable(loopback(port)) })
}

// awaitReplicas waits for the replicas' initial sync; until then WAIT would only time out.
func (c *redisCluster) awaitReplicas(ctx context.Context) error {
	return c.processes[0].Await(ctx, "its replicas have caught up", func() error {
		reply, err := c.driver(bench.Workload{}).Command(ctx, "WAIT", strconv.Itoa(redisReplicas), "1000")
		if err == nil && !slices.Equal(reply, []string{strconv.Itoa(redisReplicas)}) {
			err = fmt.Errorf("WAIT returned %s", reply)
		}
		return err
	})
}

// redisCommand sends one command and returns the first line of the reply.
func redisCommand(ctx context.Context, addr string, args ...string) (string, error) {
	dialer := net.Dialer{Timeout: time.Second}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		return "", err
	}
	if _, err := conn.Write([]byte(respCommand(args...))); err != nil {
		return "", err
	}
	line, err := bufio.NewReader(conn).ReadString('\n')
	line = strings.TrimSpace(line)
	if err == nil && strings.HasPrefix(line, "-") {
		err = errors.New(line)
	}
	return line, err
}

func respCommand(args ...string) string {
	var command strings.Builder
	fmt.Fprintf(&command, "*%d\r\n", len(args))
	for _, a := range args {
		fmt.Fprintf(&command, "$%d\r\n%s\r\n", len(a), a)
	}
	return command.String()
}

// commandVersion is the first line that a command prints.
func commandVersion(ctx context.Context, binary string, args ...string) string {
	out, err := exec.CommandContext(ctx, binary, args...).Output()
	if err != nil {
		return err.Error()
	}
	line, _, _ := strings.Cut(string(out), "\n")
	return strings.TrimSpace(line)
}

func (c *redisCluster) run(ctx context.Context, w bench.Workload, way string, hooks bench.Hooks) (*bench.Result, error) {
	if way == wayGoRedis {
		return bench.Run(ctx, w, &goRedisDriver{ctx: ctx, addr: c.addrs[0], replicas: c.waitFor, w: w}, hooks)
	}
	return drive(ctx, w, redisDriver{c.driver(w)}, hooks)
}

// driver returns a driver of the primary.
func (c *redisCluster) driver(w bench.Workload) *bench.RESPDriver {
	return &bench.RESPDriver{Addrs: c.addrs[:1], Workload: w, WaitReplicas: c.waitFor, Login: bench.Login{TLS: c.access.tls}}
}

// redisDriver is a RESPDriver whose publishers wait for the replicas and whose consumers do not.
type redisDriver struct{ *bench.RESPDriver }

// Consumer implements bench.Driver.
func (d redisDriver) Consumer(i int, found func(body []byte)) (bench.Consumer, error) {
	plain := *d.RESPDriver
	plain.WaitReplicas = 0
	return plain.Consumer(i, found)
}

func (c *redisCluster) respAddr(context.Context, string) (string, int, error) {
	return c.addrs[0], c.waitFor, nil
}

func (c *redisCluster) clean(ctx context.Context, w bench.Workload) error {
	d := c.driver(w)
	d.Timeout = time.Minute
	_, err := d.Command(ctx, append([]string{"UNLINK"}, topicsOf(w)...)...)
	return err
}
