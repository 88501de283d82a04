package main

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"strconv"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/sys/launch"
)

// upstream is a redis-server without persistence, like a default ElastiCache, and what clients reach
// it through.
type upstream struct {
	as, front, tercet string
	// pinned gives the front CPU 1, as on a separate machine, and the server and the client CPU 0.
	pinned bool
}

// The fronts of an upstream. Without one, clients connect to the server.
const (
	frontGateway = "gateway"
	frontNode    = "pass-through"
	frontHAProxy = "haproxy"
)

func (u upstream) name() string { return u.as }

func (upstream) promise() string { return "in one server's memory" }

func (u upstream) missing() string {
	needs := map[string]bool{"redis-server": true, "haproxy": u.front == frontHAProxy, "taskset": u.pinned}
	for program, needed := range needs {
		if _, err := which(program); needed && err != nil {
			return program
		}
	}
	if u.pinned && runtime.NumCPU() < 2 {
		return "a second CPU"
	}
	return ""
}

// on returns a command line, pinned to a CPU if the system is.
func (u upstream) on(cpu string, args ...string) []string {
	if u.pinned {
		return append([]string{"taskset", "-c", cpu}, args...)
	}
	return args
}

type upstreamCluster struct {
	servers
	upstream
	// server is the server's address, and addr the one for clients.
	server, addr string
}

func (u upstream) start(ctx context.Context, h *host, dir string) (_ cluster, err error) {
	ports, err := freePorts(4)
	if err != nil {
		return nil, err
	}
	c := &upstreamCluster{upstream: u, server: loopback(ports[0]), addr: loopback(ports[0])}
	defer c.stopOnError(&err)
	probe := []string{"PING"}
	ready := func() error {
		_, err := redisCommand(ctx, c.addr, probe...)
		return err
	}
	run := func(name, cpu string, args ...string) error {
		program, err := which(args[0])
		if err != nil {
			return err
		}
		args = u.on(cpu, append([]string{program}, args[1:]...)...)
		p, err := h.start(filepath.Join(dir, name), name, []string{"TERCET_UPSTREAM=" + c.server}, args[0], args[1:]...)
		if err != nil {
			return err
		}
		c.processes = append(c.processes, p)
		return p.Await(ctx, "it serves", ready)
	}
	err = run("redis", "0", "redis-server", "--bind", "127.0.0.1", "--port", strconv.Itoa(ports[0]), "--save", "")
	if err != nil || u.front == "" {
		return c, err
	}
	switch c.addr = loopback(ports[1]); u.front {
	case frontGateway:
		ready = func() error { return launch.Default.Ready(ctx, "http://"+c.addr) }
		return c, run(u.front, "1", u.tercet, "gateway", "--upstream", c.server, "--http", c.addr)
	case frontNode:
		probe = []string{"XADD", "kept-probe", "*", "a", "b"}
		return c, run(u.front, "1", u.tercet, "server", "--node-id", "n1", "--data", filepath.Join(dir, "data"),
			"--http", loopback(ports[2]), "--peer", loopback(ports[3]), "--valkey", c.addr, "--upstream-except", "kept*")
	}
	config := "defaults\n mode tcp\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n" +
		fmt.Sprintf("listen cache\n bind %s\n server cache %s\n", c.addr, c.server)
	if err := writeFile(dir, "haproxy.cfg", config); err != nil {
		return nil, err
	}
	return c, run(u.front, "1", "haproxy", "-f", filepath.Join(dir, "haproxy.cfg"))
}

func (c *upstreamCluster) run(ctx context.Context, w bench.Workload, _ string, hooks bench.Hooks) (*bench.Result, error) {
	if c.front == frontGateway {
		return drive(ctx, w, &bench.HTTPDriver{Addrs: []string{c.addr}, Workload: w}, hooks)
	}
	return drive(ctx, w, &bench.RESPDriver{Addrs: []string{c.addr}, Workload: w}, hooks)
}

func (c *upstreamCluster) clean(ctx context.Context, w bench.Workload) error {
	_, err := redisCommand(ctx, c.server, append([]string{"UNLINK"}, topicsOf(w)...)...)
	return err
}
