package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/sys/launch"
)

// tercet describes how to start a cluster of Tercet.
type tercet struct {
	// as is the system's name in reports, and binary the program's path.
	as, binary string
	says       string
	// extra are further arguments of each server.
	extra []string
	// rtt is added to each round trip between nodes.
	rtt time.Duration
	// secure gives all ports TLS, and the HTTP port a token.
	secure bool
}

func (t tercet) name() string    { return t.as }
func (t tercet) promise() string { return t.says }

func (t tercet) missing() string {
	if _, err := which(t.binary); err != nil {
		return "make bench-build"
	}
	return ""
}

type tercetCluster struct {
	servers
	t         tercet
	http      []string // the nodes' HTTP addresses
	endpoints []string
	valkey    []string
	// launchers start each node's process.
	launchers []func() (*process, error)
}

func (t tercet) start(ctx context.Context, h *host, dir string) (_ cluster, err error) {
	binary, err := which(t.binary)
	if err != nil {
		return nil, err
	}
	ports, err := freePorts(4 * 3)
	if err != nil {
		return nil, err
	}
	c := &tercetCluster{t: t}
	defer c.stopOnError(&err)
	if t.secure {
		if c.access, err = newCredentials(dir); err != nil {
			return nil, err
		}
	}
	var peers []string
	for i := range 3 {
		addr, err := h.link(loopback(ports[4*i]), t.rtt, nil)
		if err != nil {
			return nil, err
		}
		peers = append(peers, fmt.Sprintf("n%d=%s", i+1, addr))
	}
	for i := range 3 {
		n, own := launch.NewNode(dir, i), ports[4*i:4*i+4]
		n.Peer, n.HTTP = loopback(own[0]), loopback(own[1])
		args := append(n.Arguments(), "--bench-listen", loopback(own[2]), "--peers", strings.Join(peers, ","))
		args = append(args, c.access.tercetArguments()...)
		args = append(args, "--valkey", loopback(own[3]), "--push-allow", "127.0.0.0/8")
		c.valkey = append(c.valkey, loopback(own[3]))
		c.launchers = append(c.launchers, func() (*process, error) { return h.start(dir, n.ID, nil, binary, append(args, t.extra...)...) })
		c.http, c.endpoints = append(c.http, loopback(own[1])), append(c.endpoints, loopback(own[2]))
	}
	if err := c.launch(); err != nil {
		return nil, err
	}
	if err := c.awaitInSync(ctx); err != nil {
		return nil, err
	}
	var node struct{ Version string }
	if err := c.api().JSON(ctx, c.access.url(c.http[0])+"/v1/node", &node); err != nil {
		return nil, err
	}
	c.product = strings.Replace(t.as, sysTercet, "Tercet", 1) + " " + node.Version
	return c, nil
}

func (c *tercetCluster) api() launch.Client { return c.access.client(launch.Default) }

// launch starts the nodes' processes.
func (c *tercetCluster) launch() error {
	c.processes = nil
	for _, start := range c.launchers {
		p, err := start()
		if err != nil {
			return err
		}
		c.processes = append(c.processes, p)
	}
	return nil
}

func (c *tercetCluster) awaitInSync(ctx context.Context) error {
	urls := []string{c.access.url(c.http[0]), c.access.url(c.http[1]), c.access.url(c.http[2])}
	for _, p := range c.processes {
		err := p.Await(ctx, "all zones are in sync", func() error { _, err := c.api().InSync(ctx, urls, nil); return err })
		if err != nil {
			return err
		}
	}
	return nil
}

// restart kills all nodes and starts them again. It measures the time from the start until a write is acknowledged, and returns when all
// zones are in sync.
func (c *tercetCluster) restart(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, startPatience)
	defer cancel()
	c.stop()
	began := time.Now()
	if err := c.launch(); err != nil {
		return 0, err
	}
	err := c.processes[0].Await(ctx, "a write is acknowledged", func() error {
		_, err := redisCommand(ctx, c.valkey[0], "SET", "restarted", "1")
		return err
	})
	if err != nil {
		return 0, err
	}
	took := time.Since(began)
	return took, c.awaitInSync(ctx)
}

func (c *tercetCluster) leader(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // long enough for an election
	defer cancel()
	for {
		failed := errors.New("the cluster has no leader")
		for _, addr := range c.http {
			var doc launch.Status
			if err := c.api().JSON(ctx, c.access.url(addr)+"/v1/cluster", &doc); err != nil {
				failed = err
				continue
			}
			for i, p := range c.processes {
				if p.name == doc.Leader {
					return i, nil
				}
			}
		}
		select {
		case <-ctx.Done():
			return 0, failed
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// node returns the index of the node to connect to: a follower if the client type way has the follower suffix, and otherwise the
// leader.
func (c *tercetCluster) node(ctx context.Context, way string) (int, error) {
	i, err := c.leader(ctx)
	if strings.HasSuffix(way, atFollower) {
		i = (i + 1) % len(c.processes)
	}
	return i, err
}

func (c *tercetCluster) respAddr(ctx context.Context, way string) (string, int, error) {
	i, err := c.node(ctx, way)
	return c.valkey[i], 0, err
}

func (c *tercetCluster) run(ctx context.Context, w bench.Workload, way string, hooks bench.Hooks) (*bench.Result, error) {
	i, err := c.node(ctx, way)
	if err != nil {
		return nil, err
	}
	switch strings.TrimSuffix(way, atFollower) {
	case wayLeader:
		return bench.RunRemote(ctx, c.endpoints[i], w, hooks)
	case wayHTTP:
		return drive(ctx, w, &bench.HTTPDriver{Addrs: c.http[i : i+1], Workload: w, TLS: c.access.tls, Token: c.access.token}, hooks)
	case wayPush:
		d := &bench.PushDriver{Addrs: c.http[i : i+1], Workload: w}
		res, err := drive(ctx, w, d, hooks)
		return res, errors.Join(err, d.Close())
	case wayRESP:
		return drive(ctx, w, &bench.RESPDriver{Addrs: c.valkey[i : i+1], Workload: w, Login: bench.Login{TLS: c.access.tls}}, hooks)
	case wayGoRedis:
		return bench.Run(ctx, w, &goRedisDriver{ctx: ctx, addr: c.valkey[i], w: w}, hooks)
	}
	return nil, fmt.Errorf("unknown client type %q for %s", way, c.t.as)
}

// clean deletes the workload's topics.
func (c *tercetCluster) clean(ctx context.Context, w bench.Workload) error {
	i, err := c.leader(ctx)
	if err != nil {
		return err
	}
	for _, topic := range topicsOf(w) {
		if err := httpDelete(ctx, c.access.client(launch.Patient), c.access.url(c.http[i])+"/v1/topics/"+topic); err != nil {
			return err
		}
	}
	return nil
}

// httpDelete deletes a resource, if it exists.
func httpDelete(ctx context.Context, client launch.Client, url string) error {
	_, err := client.Do(ctx, http.MethodDelete, url, nil)
	if status, ok := errors.AsType[*launch.StatusError](err); ok && status.Code == http.StatusNotFound {
		return nil
	}
	return err
}
