package main

import (
	"context"

	"tercet.dev/tercet/bench"
)

// A system is a queue that can be run on this machine: three servers on loopback, their data in one directory.
type system interface {
	// name returns the system's name in reports, without spaces.
	name() string
	// promise describes in one line the durability of an acknowledged publish, and the fsync policy.
	promise() string
	// missing returns the command that installs the system, or "" if it is installed.
	missing() string
	// start starts the servers in dir and returns when they serve.
	start(ctx context.Context, h *host, dir string) (cluster, error)
}

// A cluster is a running system.
type cluster interface {
	// version is the product's name and version.
	version() string
	// credentials are what its clients need.
	credentials() credentials
	// pids are the servers' processes by name.
	pids() map[string]int
	// run creates a workload's topics and consumer groups, and runs the workload. way selects the client type, such as HTTP or RESP.
	// The groups' names must be new.
	run(ctx context.Context, w bench.Workload, way string, hooks bench.Hooks) (*bench.Result, error)
	// clean deletes the workload's topics and their messages, if the system can.
	clean(ctx context.Context, w bench.Workload) error
	// stop ends the servers, without preserving their data.
	stop()
}

// The client types ("ways") with which a system can be driven.
const (
	// wayNative is the client type that uses a system's own protocol. Most systems have no other.
	wayNative = ""
	// wayLeader is the client type whose publishers run inside the leader's process.
	wayLeader = "leader"
	wayHTTP   = "http"
	wayRESP   = "resp"
	// wayGoRedis is the client type that uses the go-redis library instead of this program's minimal RESP client.
	wayGoRedis = "go-redis"
	// wayPush publishes over HTTP and has messages pushed to the consumers.
	wayPush = "push"
	// atFollower is a suffix for a client type that connects to a follower instead of the leader.
	atFollower = "-follower"
)

// contender is a system under test together with the client type that drives it, such as Tercet over HTTP.
type contender struct {
	System string `json:"system"`
	Way    string `json:"way,omitempty"`
}

// String returns the system and client type as reports show them: "tercet/http".
func (c contender) String() string {
	if c.Way == wayNative {
		return c.System
	}
	return c.System + "/" + c.Way
}

// prepared is a driver whose Prepare must be called before use.
type prepared interface {
	bench.Driver
	Prepare() error
}

func drive(ctx context.Context, w bench.Workload, d prepared, hooks bench.Hooks) (*bench.Result, error) {
	if err := d.Prepare(); err != nil {
		return nil, err
	}
	return bench.Run(ctx, w, d, hooks)
}

func topicsOf(w bench.Workload) []string {
	var names []string
	for i := range max(1, w.Topics) {
		names = append(names, w.TopicName(i))
	}
	return names
}

// groupsOf lists the names of a workload's groups, none without consumers.
func groupsOf(w bench.Workload) []string {
	if w.Group == "" {
		return nil
	}
	var names []string
	for i := range max(1, w.Groups) {
		names = append(names, w.GroupName(i))
	}
	return names
}
