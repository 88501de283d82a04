package gateway

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"
)

// Durability says what must have stored a message, in addition to the primary's memory, before its
// publish is acknowledged.
type Durability struct {
	// Replicas is how many replicas must have the message in memory (WAIT).
	Replicas int
	// AnyReplica waits for one replica while one is connected and WAIT works. It promises nothing, so it raises no Level.
	AnyReplica bool
	// AllowEviction accepts a server that may evict streams at its memory limit.
	AllowEviction bool
	// Fsync makes the primary and Replicas replicas have it on disk as well (WAITAOF). It needs append-only files.
	Fsync bool
	// MultiAZLog declares that the service commits every write to a multi-zone log before replying (ElastiCache's synchronous durability
	// option). The server does not report this, so Probe rejects it only where the server's properties rule it out.
	MultiAZLog bool
	// Timeout bounds the wait for replicas (default 5 s). A publish that they have not confirmed by then fails with an unknown outcome.
	Timeout time.Duration
}

// Level is the durability of an acknowledged publish.
type Level struct {
	rank     int
	replicas int
}

// The kinds of durability, from weakest to strongest.
const (
	rankMemory = iota
	rankReplicas
	rankFsync
	rankMultiAZ
)

// Level returns the durability that these settings give.
func (w Durability) Level() Level {
	switch {
	case w.MultiAZLog:
		return Level{rank: rankMultiAZ}
	case w.Fsync:
		return Level{rankFsync, w.Replicas}
	case w.Replicas > 0:
		return Level{rankReplicas, w.Replicas}
	}
	return Level{}
}

// String returns the level as it appears in responses and flags: memory, replicas=N, fsync=N (N disks) or multi-az-log.
func (l Level) String() string {
	switch l.rank {
	case rankReplicas:
		return "replicas=" + strconv.Itoa(l.replicas)
	case rankFsync:
		return "fsync=" + strconv.Itoa(l.replicas+1)
	case rankMultiAZ:
		return "multi-az-log"
	}
	return "memory"
}

// ParseLevel parses a durability level in the format of Level.String. The empty string means memory.
func ParseLevel(s string) (Level, error) {
	name, n, counted := strings.Cut(s, "=")
	count, err := strconv.Atoi(n)
	switch {
	case s == "" || s == "memory":
		return Level{}, nil
	case s == "multi-az-log":
		return Level{rank: rankMultiAZ}, nil
	case name == "replicas" && counted && err == nil && count > 0:
		return Level{rankReplicas, count}, nil
	case name == "fsync" && counted && err == nil && count > 0:
		return Level{rankFsync, count - 1}, nil
	}
	return Level{}, fmt.Errorf("durability level %q: want memory, replicas=N, fsync=N or multi-az-log", s)
}

// covers reports whether durability level l is at least as strong as want.
func (l Level) covers(want Level) bool {
	if l.rank == rankMultiAZ || want.rank == rankMemory {
		return true
	}
	return l.rank >= want.rank && l.replicas >= want.replicas && want.rank != rankMultiAZ
}

// Report describes an upstream server's configuration and problems, as found by Probe.
type Report struct {
	// Server and Version are the server's name and version, as it reports them.
	Server, Version string
	// Mode is Single or Cluster. Role is the role of the node that answered.
	Mode Mode
	Role string
	// Replicas counts the replicas that are connected to the primary, in cluster mode those of the shard that has the fewest.
	Replicas int
	// AppendOnly tells whether the server keeps an append-only file, and Fsync its policy ("" where not readable).
	AppendOnly bool
	Fsync      string
	// MaxMemoryPolicy is the eviction policy ("" if not readable). The allkeys-* policies may evict streams.
	MaxMemoryPolicy string
	// TLS tells whether the connection is encrypted.
	TLS bool
	// User is the gateway's ACL user ("" if the server does not report it). Refused lists the required commands that this user may not run.
	User    string
	Refused []string
	// Latency is the median of a few round trips.
	Latency time.Duration
	// Readers are the replicas that may serve peeks (reads that lease nothing).
	Readers []ReaderReport
	// Level is the durability that the configured settings give.
	Level Level
	// Problems prevent the gateway from working as configured. Remarks are warnings. Each text ends with the remedy.
	Problems, Remarks []string

	clock *clock
	// canWait is set if the server has WAIT, and the user may call it.
	canWait bool
}

// Allows returns an error if the upstream has problems or cannot give the durability want.
func (r Report) Allows(want Level) error {
	if len(r.Problems) > 0 {
		return fmt.Errorf("the upstream is not usable: %s", strings.Join(r.Problems, "; "))
	}
	if !r.Level.covers(want) {
		return fmt.Errorf("the durability of a publish to this upstream is %s, and %s is required: raise it with --wait-replicas or --wait-fsync, "+
			"or use another upstream", r.Level, want)
	}
	if r.Level.rank != rankMultiAZ && want.replicas > r.Replicas {
		return fmt.Errorf("%s is required, and the number of connected replicas is %d: add replicas, or wait until they are back", want, r.Replicas)
	}
	return nil
}

// Probe connects to an upstream and reports its properties and the durability of a publish to it.
func Probe(ctx context.Context, t Target, w Durability, reading Reading) (Report, error) {
	c, err := t.Dial()
	if err != nil {
		return Report{}, err
	}
	defer c.Close()
	r, err := probe(ctx, c, t, w)
	if err == nil && reading.wanted() {
		r.probeReaders(ctx, t, reading)
	}
	return r, err
}

func probe(ctx context.Context, c valkey.Client, t Target, w Durability) (Report, error) {
	r := Report{TLS: t.TLS != nil, Level: w.Level()}
	one, info := c, ""
	err := anyServer(c, func(c valkey.Client) (err error) {
		one = c
		info, err = c.Do(ctx, c.B().Info().Build()).ToString()
		return err
	})
	if err != nil {
		return r, probeError("INFO", err, w)
	}
	fields := parseInfo(info)
	r.Server, r.Version = "redis", fields["redis_version"]
	if v := fields["valkey_version"]; v != "" {
		r.Server, r.Version = "valkey", v
	} else if n := fields["server_name"]; n != "" {
		r.Server = n
	}
	r.Mode = modeOf(fields)
	r.Role = fields["role"]
	r.Replicas, _ = strconv.Atoi(fields["connected_slaves"])
	if r.Mode == Cluster && t.Mode != Single {
		var away []string
		if r.Replicas, away, err = fewestReplicas(ctx, c, t.Addr); err != nil {
			return r, probeError("INFO", err, w)
		}
		// Unresponsive cluster nodes are only a warning: a failover is short, and the other shards still serve.
		if len(away) > 0 {
			r.Remarks = append(r.Remarks, fmt.Sprintf("cluster node %s does not respond: topics of a shard without a primary are unavailable until it has one", strings.Join(away, ", ")))
		}
	}
	r.AppendOnly = fields["aof_enabled"] == "1"
	r.MaxMemoryPolicy = fields["maxmemory_policy"]
	if config, err := one.Do(ctx, one.B().ConfigGet().Parameter("appendfsync").Build()).AsStrMap(); err == nil {
		r.Fsync = config["appendfsync"]
	}
	var best []time.Duration
	for range 9 {
		start := time.Now()
		if err := one.Do(ctx, one.B().Ping().Build()).Error(); err != nil {
			return r, probeError("PING", err, w)
		}
		best = append(best, time.Since(start))
	}
	slices.Sort(best)
	r.Latency = best[len(best)/2]
	r.clock = new(clock)
	if err := r.clock.sync(ctx, one); err != nil {
		return r, probeError("TIME", err, w)
	}
	if who, err := one.Do(ctx, one.B().AclWhoami().Build()).ToString(); err == nil {
		r.User = who
	}
	unknown, keys := r.checkCommands(ctx, c, w)

	problem := func(format string, args ...any) { r.Problems = append(r.Problems, fmt.Sprintf(format, args...)) }
	remark := func(format string, args ...any) { r.Remarks = append(r.Remarks, fmt.Sprintf(format, args...)) }
	if len(r.Refused) > 0 {
		problem("the user may not call %s: add them to its access string, or %s", strings.Join(r.Refused, ", "), requiredRules(w))
	}
	if len(unknown) > 0 {
		problem("the server does not know %s, or its service blocks them: upgrade it, or leave out the flags that need them (--wait-replicas, --wait-fsync)",
			strings.Join(unknown, ", "))
	}
	if keys {
		problem("the user may not touch keys named %s*: add ~tercet:gateway:*, and for each topic T ~T and ~{T}:tercet:*, to its access string", probePrefix)
	}
	majorText, _, _ := strings.Cut(r.Version, ".")
	major, _ := strconv.Atoi(majorText)
	if major < 7 {
		problem("version %s is older than 7.0: upgrade", r.Version)
	}
	if r.Mode == Single && r.Role != "master" {
		problem("the node that responded is a replica: use the primary endpoint")
	}
	if r.Mode == Cluster && t.Mode == Single {
		if shards := shardCount(ctx, c); shards > 1 {
			problem("the upstream is a cluster of %d shards, and --upstream-mode single reaches only one: leave the flag out", shards)
		}
	}
	err = c.Do(ctx, c.B().Eval().Script(luaAllowOOM+lua("clock")+"return now").Numkeys(1).Key(probePrefix+"probe").Arg("").Build()).Error()
	r.clock.inScripts = err == nil
	if isServerError(err) && !notWritable(err) && len(r.Problems) == 0 {
		remark("scripts cannot call TIME, like on ElastiCache Serverless: the gateway passes them the server's time, exact to one round trip")
	}
	err = one.Do(ctx, one.B().Wait().Numreplicas(0).Timeout(1).Build()).Error()
	noWait := lacksCommand(err)
	r.canWait = !waitRefused(err)
	if noWait {
		remark("the server has no WAIT command, like ElastiCache Serverless: publishes with Tercet-Durability: all are refused")
	}
	if w.Replicas > r.Replicas {
		// Not fatal: after a failover a replica can be missing for minutes, and receives still work.
		remark("--wait-replicas is %d and the number of connected replicas %d: publishes are refused until there are as many; add replicas, or wait for fewer", w.Replicas, r.Replicas)
	}
	if w.Fsync && !r.AppendOnly {
		problem("the server keeps no append-only file: turn it on (appendonly yes), or leave --wait-fsync out")
	}
	if w.MultiAZLog {
		switch {
		case t.serverless() || noWait:
			problem("ElastiCache Serverless has no durability option: leave --multi-az-log out, or use a node-based cluster")
		case r.Server != "valkey" || major < 9:
			problem("the durability option needs Valkey 9.0 and this is %s %s: leave --multi-az-log out", r.Server, r.Version)
		case r.Mode != Cluster:
			problem("the durability option needs cluster mode: leave --multi-az-log out, or enable cluster mode")
		case !r.TLS:
			problem("the durability option needs TLS: write rediss://")
		case r.Replicas == 0: // not fatal: after a failover the replica can be away for minutes, and the log is not
			remark("no replica is connected, and a cache with the durability option has at least one: check that the option is set to sync")
		default:
			remark("the durability option cannot be verified from the server: check that it is set to sync")
		}
	}
	// No key of the gateway has a TTL, so volatile-* evicts none.
	if p := r.MaxMemoryPolicy; strings.HasPrefix(p, "allkeys") && fields["maxmemory"] != "0" && !w.AllowEviction {
		problem("maxmemory-policy is %s, so at its memory limit the server evicts whole streams with their messages: "+
			"set noeviction or a volatile-* policy, or accept that loss with --allow-eviction", p)
	}
	switch {
	case r.Level.rank != rankMemory:
	case w.AnyReplica && r.canWait && r.Replicas > 0:
	case w.AnyReplica && r.canWait:
		remark("no replica is connected: until one is, a publish is acknowledged from the primary's memory alone")
	default:
		remark("a publish is acknowledged from the primary's memory alone: a failover loses what was not replicated")
	}
	if r.Level.rank == rankFsync && w.Replicas == 0 {
		remark("a publish is acknowledged from the primary's disk alone: a failover loses what was not replicated; wait for replicas with --wait-replicas")
	}
	if r.Level.rank == rankReplicas {
		remark("WAIT counts copies in memory: they survive the primary, not a failure of all at once")
	}
	return r, nil
}

// anyServer calls f on each of the upstream's nodes until one responds. In cluster mode the client would send a keyless command to an
// arbitrary node, which may be failing over.
func anyServer(c valkey.Client, f func(valkey.Client) error) (err error) {
	for _, one := range append(slices.Collect(maps.Values(c.Nodes())), c) {
		if err = f(one); err == nil || isServerError(err) {
			break
		}
	}
	return err
}

// fewestReplicas returns the lowest replica count among a cluster's primaries, and the nodes that did not respond. It asks every node,
// because a keyless command goes to an arbitrary one.
func fewestReplicas(ctx context.Context, c valkey.Client, asked string) (fewest int, away []string, err error) {
	fewest = -1
	nodes := c.Nodes()
	for _, addr := range slices.Sorted(maps.Keys(nodes)) {
		node := nodes[addr]
		info, err := node.Do(ctx, node.B().Info().Section("replication").Build()).ToString()
		switch {
		case isServerError(err):
			return 0, nil, err
		case err != nil:
			away = append(away, addr)
			continue
		}
		fields := parseInfo(info)
		if n, err := strconv.Atoi(fields["connected_slaves"]); err == nil && fields["role"] == "master" && (fewest < 0 || n < fewest) {
			fewest = n
		}
	}
	// The client's list omits the nodes that are marked as failed.
	_ = anyServer(c, func(c valkey.Client) error { // if none responds, all are listed already
		rows, err := c.Do(ctx, c.B().ClusterSlots().Build()).ToArray()
		shards, _ := readSlots(rows, asked)
		for _, shard := range shards {
			if nodes[shard.Addr] == nil {
				away = append(away, shard.Addr)
			}
		}
		return err
	})
	return max(fewest, 0), away, nil
}

// requiredRules returns the ACL rules that the gateway's user needs. WAITAOF is included only if needed, because a server without it
// rejects a rule that names it.
func requiredRules(w Durability) string {
	s := "+@stream +@sortedset +@hash +@string +@scripting +@connection +info +time " + clusterRules + " +wait"
	if w.Fsync {
		s += " +waitaof"
	}
	return s
}

// probeError wraps the failure of a command that the probe cannot do without.
func probeError(command string, err error, w Durability) error {
	if err != nil && strings.HasPrefix(err.Error(), "NOPERM") {
		return fmt.Errorf("the user may not call %s (%w): add to its access string %s", command, err, requiredRules(w))
	}
	return fmt.Errorf("the upstream does not respond to %s: %w", command, err)
}

// probePrefix is the prefix of the gateway's global keys, and of the probe key, which is never created.
const probePrefix = "tercet:gateway:"

// requiredCommands lists the commands that the gateway and its scripts call, each with arguments that never create a key. An empty word is
// replaced by the probe key.
var requiredCommands = [][]string{
	{"XADD", "", "NOMKSTREAM", "*", "a", "b"}, {"XRANGE", "", "-", "+", "COUNT", "1"}, {"XREVRANGE", "", "+", "-", "COUNT", "1"}, {"XLEN", ""}, {"XDEL", "", "0-1"},
	{"XACK", "", "g", "0-1"}, {"XCLAIM", "", "g", "c", "0", "0-1"}, {"XPENDING", "", "g"}, {"XINFO", "GROUPS", ""}, {"XGROUP", "SETID", "", "g", "0"},
	{"GET", ""}, {"SET", "", "x", "XX"}, {"HGET", "", "a"}, {"HDEL", "", "a"}, {"ZADD", "", "XX", "1", "a"}, {"ZRANGE", "", "0", "0"}, {"ZSCORE", "", "a"},
	{"ZCOUNT", "", "0", "1"}, {"ZREM", "", "a"}, {"ZMSCORE", "", "a"}, {"HMGET", "", "a"},
	{"HSET", "", "a", "b", "a field without value"},
	{"XREAD", "COUNT", "1", "STREAMS", "", "0"}, {"XREADGROUP", "GROUP", "g", "c", "COUNT", "1", "STREAMS", "", ">"}, {"XAUTOCLAIM", "", "g", "c", "0", "0"},
	{"EVALSHA", noScript, "1", ""}, {"EVAL", "return 1", "1", ""}, {"EVALSHA_RO", noScript, "1", ""}, {"EVAL_RO", "return 1", "1", ""},
}

// waitCommand is also needed if publishes wait for replicas or fsync, and waitAOFCommand if they wait for fsync.
var (
	waitCommand    = []string{"WAIT", "0", "1"}
	waitAOFCommand = []string{"WAITAOF", "0", "0", "1"}
)

// noScript is a SHA-1 that matches no script.
const noScript = "0000000000000000000000000000000000000000"

// checkCommands runs each required command on the probe key and adds the forbidden ones to r.Refused. It returns the unknown commands,
// which include those that a managed service blocks, and whether access to the key was denied.
func (r *Report) checkCommands(ctx context.Context, c valkey.Client, w Durability) (unknown []string, keys bool) {
	commands := slices.Clone(requiredCommands)
	if w.Replicas > 0 || w.Fsync {
		commands = append(commands, waitCommand)
	}
	if w.Fsync {
		commands = append(commands, waitAOFCommand)
	}
	for _, words := range commands {
		name := words[0]
		b := c.B().Arbitrary(name)
		for _, word := range words[1:] {
			if word == "" {
				b = b.Keys(probePrefix + "probe")
			} else {
				b = b.Args(word)
			}
		}
		text := ""
		if err := c.Do(ctx, b.Build()).Error(); err != nil {
			if !isServerError(err) && !valkey.IsValkeyNil(err) {
				r.Remarks = append(r.Remarks, fmt.Sprintf("cannot determine the user's permissions: %v", err))
				return unknown, keys
			}
			text = err.Error()
		}
		switch {
		case strings.Contains(text, "unknown command"):
			unknown = append(unknown, name)
		case !strings.HasPrefix(text, "NOPERM"):
		case strings.Contains(text, "the keys") || strings.Contains(text, " key"):
			keys = true
		default:
			r.Refused = append(r.Refused, name)
		}
	}
	return unknown, keys
}

func parseInfo(s string) map[string]string {
	m := make(map[string]string)
	for line := range strings.Lines(s) {
		if name, value, ok := strings.Cut(strings.TrimRight(line, "\r\n"), ":"); ok {
			m[name] = value
		}
	}
	return m
}

// modeOf derives the mode from INFO. It checks three fields, because servers differ in their names and managed services omit some.
func modeOf(info map[string]string) Mode {
	if info["cluster_enabled"] == "1" || info["redis_mode"] == "cluster" || info["server_mode"] == "cluster" {
		return Cluster
	}
	return Single
}
