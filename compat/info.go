package compat

import (
	"context"
	"fmt"
	"maps"
	"net"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/raft"
)

// What this server says it is. Clients choose features by these numbers: the Redis version that Valkey names for
// compatibility, and the Valkey release whose answers are given.
const (
	redisVersion  = "7.2.4"
	valkeyVersion = "8.1.0"
)

// mode is what HELLO and INFO call the presentation.
func (s *Server) mode() string {
	if s.opts.Cluster {
		return "cluster"
	}
	return "standalone"
}

// leads reports whether this node is to be shown as the primary: every node is, except in cluster mode.
func (s *Server) leads() bool {
	if !s.opts.Cluster {
		return true
	}
	_, ok := s.backend.Leading()
	return ok
}

// role is the word of HELLO and CLUSTER SHARDS.
func (s *Server) role() string {
	if s.leads() {
		return "master"
	}
	return "replica"
}

// infoSections are the sections of INFO in their order.
var infoSections = []struct {
	name  string
	write func(c *conn, b *strings.Builder)
}{
	{"server", infoServer},
	{"clients", infoClients},
	{"memory", infoMemory},
	{"persistence", infoPersistence},
	{"stats", infoStats},
	{"replication", infoReplication},
	{"cpu", infoCPU},
	{"modules", func(*conn, *strings.Builder) {}},
	{"errorstats", infoErrors},
	{"cluster", infoCluster},
	{"keyspace", infoKeyspace},
	{"tercet", infoTercet},
}

func cmdInfo(c *conn, a [][]byte) {
	wanted := map[string]bool{}
	for _, word := range a[1:] {
		wanted[lower(word)] = true
	}
	all := len(wanted) == 0 || wanted["all"] || wanted["everything"] || wanted["default"]
	var b strings.Builder
	for _, sec := range infoSections {
		if !all && !wanted[sec.name] {
			continue
		}
		if b.Len() > 0 {
			b.WriteString("\r\n")
		}
		title := strings.ToUpper(sec.name[:1]) + sec.name[1:]
		if sec.name == "cpu" {
			title = "CPU"
		}
		b.WriteString("# " + title + "\r\n")
		sec.write(c, &b)
	}
	c.w.Verbatim(b.String())
}

func line(b *strings.Builder, name string, v any) { fmt.Fprintf(b, "%s:%v\r\n", name, v) }

func infoServer(c *conn, b *strings.Builder) {
	s := c.s
	up := int64(time.Since(s.started).Seconds())
	line(b, "redis_version", redisVersion)
	line(b, "server_name", "valkey")
	line(b, "valkey_version", valkeyVersion)
	line(b, "valkey_release_stage", "ga")
	line(b, "tercet_version", s.opts.Version)
	line(b, "redis_git_sha1", "00000000")
	line(b, "redis_git_dirty", 0)
	line(b, "redis_build_id", "0")
	line(b, "redis_mode", s.mode())
	line(b, "server_mode", s.mode())
	line(b, "os", runtime.GOOS+" "+runtime.GOARCH)
	line(b, "arch_bits", strconv.IntSize)
	line(b, "monotonic_clock", "go")
	line(b, "multiplexing_api", "go")
	line(b, "process_id", pid)
	line(b, "process_supervised", "no")
	line(b, "run_id", s.runID)
	line(b, "tcp_port", localPort(c.nc))
	line(b, "server_time_usec", time.Now().UnixMicro())
	line(b, "uptime_in_seconds", up)
	line(b, "uptime_in_days", up/86400)
	line(b, "hz", 10)
	line(b, "configured_hz", 10)
	line(b, "executable", "tercet")
	line(b, "config_file", "")
	line(b, "io_threads_active", 0)
	line(b, "availability_zone", s.zone)
}

func infoClients(c *conn, b *strings.Builder) {
	s := c.s
	line(b, "connected_clients", s.clients.count())
	line(b, "cluster_connections", 0)
	line(b, "maxclients", s.limits.Connections)
	line(b, "blocked_clients", s.blocked.Load())
	line(b, "pubsub_clients", s.bus.Clients())
}

func infoMemory(c *conn, b *strings.Builder) {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	line(b, "used_memory", m.HeapInuse)
	line(b, "used_memory_human", fmt.Sprintf("%.2fM", float64(m.HeapInuse)/(1<<20)))
	line(b, "used_memory_rss", m.Sys)
	line(b, "used_memory_rss_human", fmt.Sprintf("%.2fM", float64(m.Sys)/(1<<20)))
	line(b, "used_memory_peak", m.Sys)
	line(b, "used_memory_peak_human", fmt.Sprintf("%.2fM", float64(m.Sys)/(1<<20)))
	line(b, "used_memory_lua", 0)
	line(b, "maxmemory", 0)
	line(b, "maxmemory_human", "0B")
	line(b, "maxmemory_policy", "noeviction")
	line(b, "mem_fragmentation_ratio", "1.00")
	line(b, "mem_clients_normal", c.s.memory.used.Load())
	line(b, "mem_allocator", "go")
}

func infoPersistence(_ *conn, b *strings.Builder) {
	line(b, "loading", 0)
	line(b, "async_loading", 0)
	line(b, "rdb_changes_since_last_save", 0)
	line(b, "rdb_bgsave_in_progress", 0)
	line(b, "rdb_last_save_time", time.Now().Unix())
	line(b, "rdb_last_bgsave_status", "ok")
	line(b, "aof_enabled", 1)
	line(b, "aof_rewrite_in_progress", 0)
	line(b, "aof_last_bgrewrite_status", "ok")
	line(b, "aof_last_write_status", "ok")
}

func infoStats(c *conn, b *strings.Builder) {
	s := c.s
	line(b, "total_connections_received", s.counts.connections.Load())
	line(b, "total_commands_processed", s.counts.commands.Load())
	line(b, "rejected_connections", s.counts.rejected.Load())
	now := s.counts.rates.look(time.Now(), &s.counts)
	line(b, "instantaneous_ops_per_sec", int64(now.commands))
	line(b, "total_net_input_bytes", s.counts.input.Load())
	line(b, "total_net_output_bytes", s.counts.output.Load())
	fmt.Fprintf(b, "instantaneous_input_kbps:%.2f\r\ninstantaneous_output_kbps:%.2f\r\n", now.input/1024, now.output/1024)
	before := s.counts.expiredBefore.Load() // first, so that a concurrent reset cannot put it ahead
	line(b, "expired_keys", s.backend.Keyspace().Expired-before)
	line(b, "evicted_keys", 0)
	channels, patterns, shard := s.bus.Sizes()
	line(b, "pubsub_channels", channels)
	line(b, "pubsub_patterns", patterns)
	line(b, "pubsubshard_channels", shard)
	line(b, "total_error_replies", s.counts.errors.total())
	line(b, "total_reads_processed", s.counts.reads.Load())
	line(b, "total_writes_processed", s.counts.writes.Load())
}

func infoErrors(c *conn, b *strings.Builder) {
	e := &c.s.counts.errors
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, prefix := range slices.Sorted(maps.Keys(e.by)) {
		fmt.Fprintf(b, "errorstat_%s:count=%d\r\n", prefix, e.by[prefix])
	}
}

func infoReplication(c *conn, b *strings.Builder) {
	st := c.s.backend.Status()
	others := 0
	for _, n := range st.Nodes {
		if n.ID != st.ID {
			others++
		}
	}
	if !c.s.leads() {
		host, port := "", "0"
		linkStatus := "down"
		for _, n := range st.Nodes {
			if n.ID == st.Leader {
				host, port = c.addressOf(&n, st.ID)
				linkStatus = "up"
			}
		}
		line(b, "role", "slave")
		line(b, "master_host", host)
		line(b, "master_port", port)
		line(b, "master_link_status", linkStatus)
		line(b, "master_last_io_seconds_ago", 0)
		line(b, "master_sync_in_progress", 0)
		line(b, "slave_read_repl_offset", st.AppliedIndex)
		line(b, "slave_repl_offset", st.AppliedIndex)
		line(b, "slave_priority", 100)
		line(b, "slave_read_only", 1)
		line(b, "replica_announced", 1)
		line(b, "connected_slaves", 0)
	} else {
		line(b, "role", "master")
		line(b, "connected_slaves", others)
		i := 0
		for _, n := range st.Nodes {
			if n.ID == st.ID {
				continue
			}
			host, port := c.addressOf(&n, st.ID)
			state := "online"
			if !n.InSync {
				state = "wait_bgsave"
			}
			fmt.Fprintf(b, "slave%d:ip=%s,port=%s,state=%s,offset=%d,lag=0\r\n", i, host, port, state, n.MatchIndex)
			i++
		}
	}
	line(b, "master_failover_state", "no-failover")
	line(b, "master_replid", hexID(st.ClusterID))
	line(b, "master_replid2", strings.Repeat("0", 40))
	line(b, "master_repl_offset", st.AppliedIndex)
	line(b, "second_repl_offset", -1)
	line(b, "repl_backlog_active", 0)
}

func infoCPU(_ *conn, b *strings.Builder) {
	sys, user := cpuSeconds()
	fmt.Fprintf(b, "used_cpu_sys:%.6f\r\nused_cpu_user:%.6f\r\n", sys, user)
}

func infoCluster(c *conn, b *strings.Builder) {
	enabled := 0
	if c.s.opts.Cluster {
		enabled = 1
	}
	line(b, "cluster_enabled", enabled)
}

func infoKeyspace(c *conn, b *strings.Builder) {
	if k := c.s.backend.Keyspace(); k.Keys > 0 {
		fmt.Fprintf(b, "db0:keys=%d,expires=%d,avg_ttl=%d\r\n", k.Keys, k.Expiring, k.TTL.Milliseconds())
	}
}

// infoTercet tells what no Valkey has: who leads, and which zones hold every write.
func infoTercet(c *conn, b *strings.Builder) {
	st := c.s.backend.Status()
	line(b, "node", st.ID)
	line(b, "zone", st.Zone)
	line(b, "raft_role", st.Role)
	line(b, "raft_leader", st.Leader)
	line(b, "raft_term", st.Term)
	line(b, "durability", st.Durability)
	line(b, "zones_in_sync", strings.Join(st.InSync, ","))
}

func cmdTime(c *conn, _ [][]byte) {
	now := time.Now()
	c.w.Array(2)
	c.w.String(itoa(now.Unix()))
	c.w.String(itoa(int64(now.Nanosecond() / 1000)))
}

func cmdLastSave(c *conn, _ [][]byte) { c.w.Int(time.Now().Unix()) }

func cmdLolwut(c *conn, _ [][]byte) {
	c.w.Verbatim("Tercet " + c.s.opts.Version + ": three disks say yes before you hear it.\n")
}

func cmdRole(c *conn, _ [][]byte) {
	st := c.s.backend.Status()
	if !c.s.leads() {
		host, port := "", "0"
		state := "connect"
		for _, n := range st.Nodes {
			if n.ID == st.Leader {
				host, port = c.addressOf(&n, st.ID)
				state = "connected"
			}
		}
		n, _ := strconv.ParseInt(port, 10, 64)
		c.w.Array(5)
		c.w.String("slave")
		c.w.String(host)
		c.w.Int(n)
		c.w.String(state)
		c.w.Int(int64(st.AppliedIndex))
		return
	}
	c.w.Array(3)
	c.w.String("master")
	c.w.Int(int64(st.AppliedIndex))
	var others []raft.NodeStatus
	for _, n := range st.Nodes {
		if n.ID != st.ID {
			others = append(others, n)
		}
	}
	c.w.Array(len(others))
	for _, n := range others {
		host, port := c.addressOf(&n, st.ID)
		c.w.Array(3)
		c.w.String(host)
		c.w.String(port)
		c.w.String(strconv.FormatUint(n.MatchIndex, 10))
	}
}

// cmdWait tells how many other zones hold what the client has written. Writes are acknowledged once every in-sync zone
// holds them, so there is only something to wait for while a zone is away.
func cmdWait(c *conn, a [][]byte) {
	n, ok1 := resp.ParseInt(a[1])
	timeout, ok2 := resp.ParseInt(a[2])
	switch {
	case !ok1:
		c.w.Error("ERR value is not an integer or out of range")
	case !ok2:
		c.w.Error("ERR timeout is not an integer or out of range")
	case timeout < 0:
		c.w.Error("ERR timeout is negative")
	default:
		if others, ok := c.replicas(n, timeout); ok {
			c.w.Int(others)
		}
	}
}

func cmdWaitAOF(c *conn, a [][]byte) {
	local, ok0 := resp.ParseInt(a[1])
	n, ok1 := resp.ParseInt(a[2])
	timeout, ok2 := resp.ParseInt(a[3])
	switch {
	case !ok0 || !ok1:
		c.w.Error("ERR value is not an integer or out of range")
	case local < 0 || local > 1:
		c.w.Error("ERR value is out of range, value must between 0 and 1")
	case n < 0:
		c.w.Error("ERR value is out of range, must be positive")
	case !ok2:
		c.w.Error("ERR timeout is not an integer or out of range")
	case timeout < 0:
		c.w.Error("ERR timeout is negative")
	default:
		if others, ok := c.replicas(n, timeout); ok {
			c.w.Array(2)
			c.w.Int(1)
			c.w.Int(others)
		}
	}
}

// zonesEvery is how often WAIT looks whether a zone that was away is back.
const zonesEvery = 50 * time.Millisecond

// waitMax bounds the time-out of WAIT, in milliseconds.
const waitMax = int64(1 << 40)

// replicas waits until n other zones hold the client's writes, at most timeout milliseconds or, with 0, for ever, and returns
// their number. In a transaction it does not wait. It reports false when the client has gone, or was told otherwise.
func (c *conn) replicas(n, timeout int64) (held int64, ok bool) {
	if !c.settle() {
		return 0, false
	}
	held = int64(c.lastZones.Load()) - 1
	if !c.wrote.Load() {
		held = int64(len(c.s.backend.Status().InSync)) - 1
	}
	held = max(held, 0)
	if held >= n || c.inExec {
		return held, true
	}
	most := time.Duration(min(timeout, waitMax)) * time.Millisecond
	if held = max(held, c.heldNow(n, most)); held >= n {
		return held, true
	}
	b := c.block(most)
	defer b.end()
	for held < n {
		look := time.AfterFunc(zonesEvery, func() { signal(b.wake) })
		ended := b.next()
		look.Stop()
		switch ended {
		case woken:
			held = max(held, c.heldNow(n, most))
		case clientGone:
			return 0, false
		case unblockedError:
			c.w.Error(errUnblocked)
			return 0, false
		default:
			return held, true
		}
	}
	return held, true
}

// heldNow returns how many other zones hold everything written so far, 0 while fewer than n are in sync. A zone that holds an
// entry holds all that came before it.
func (c *conn) heldNow(n int64, most time.Duration) int64 {
	if int64(len(c.s.backend.Status().InSync)) <= n {
		return 0
	}
	// A zone that goes away now must not hold this up: it is looked for again.
	limit := time.Second
	if most > 0 {
		limit = min(limit, most)
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	tick := engine.Tick{}
	reply, err := c.s.backend.Propose(ctx, raft.Proposal{Command: tick.AppendTo(nil), Require: raft.InSyncZones})
	if err != nil {
		return 0
	}
	return int64(reply.Zones) - 1
}

func cmdCommand(c *conn, _ [][]byte) {
	specs := command.Specs()
	c.w.Array(len(specs))
	for _, s := range specs {
		writeSpec(&c.w, s)
	}
}

func cmdCommandCount(c *conn, _ [][]byte) { c.w.Int(int64(len(command.Specs()))) }

func cmdCommandInfo(c *conn, a [][]byte) {
	if len(a) == 2 {
		cmdCommand(c, a)
		return
	}
	c.w.Array(len(a) - 2)
	for _, name := range a[2:] {
		if s := command.Lookup(lower(name)); s != nil {
			writeSpec(&c.w, s)
		} else {
			c.w.Null()
		}
	}
}

func writeFlags(w *resp.Buffer, flags []string, prefix string) {
	w.Set(len(flags))
	for _, f := range flags {
		w.Simple(prefix + f)
	}
}

func writeSpec(w *resp.Buffer, s *command.Spec) {
	w.Array(10)
	w.String(s.Name)
	w.Int(int64(s.Arity))
	writeFlags(w, strings.Fields(s.Flags), "")
	w.Int(int64(s.First))
	w.Int(int64(s.Last))
	w.Int(int64(s.Step))
	writeFlags(w, strings.Fields(s.Categories), "@")
	tips := strings.Fields(s.Tips)
	w.Set(len(tips))
	for _, t := range tips {
		w.String(t)
	}
	writeKeySpecs(w, s)
	if len(s.Subcommands) == 0 {
		w.Set(0)
	} else {
		w.Array(len(s.Subcommands))
	}
	for _, sub := range s.Subcommands {
		writeSpec(w, sub)
	}
}

// writeKeySpecs says where a command's keys are, in the form of Redis 7: one range of keys for each use of them.
func writeKeySpecs(w *resp.Buffer, s *command.Spec) {
	if s.KeyFlags == "" {
		w.Set(0)
		return
	}
	uses := strings.Split(s.KeyFlags, "|")
	w.Set(len(uses))
	for i, flags := range uses {
		w.Map(3)
		w.String("flags")
		writeFlags(w, strings.Fields(flags), "")
		last, limit := 0, 0
		w.String("begin_search")
		w.Map(2)
		w.String("type")
		if s.First == 0 { // XREAD and XREADGROUP: the first half of what follows STREAMS
			last, limit = -1, 2
			w.String("keyword")
			w.String("spec")
			w.Map(2)
			w.String("keyword")
			w.String("STREAMS")
			w.String("startfrom")
			if s.Name == "xreadgroup" {
				w.Int(4) // a group or consumer may be called STREAMS
			} else {
				w.Int(1)
			}
		} else {
			if s.Last < 0 {
				last = s.Last
			}
			w.String("index")
			w.String("spec")
			w.Map(1)
			w.String("index")
			w.Int(int64(s.First + i))
		}
		w.String("find_keys")
		w.Map(2)
		w.String("type")
		w.String("range")
		w.String("spec")
		w.Map(3)
		w.String("lastkey")
		w.Int(int64(last))
		w.String("keystep")
		w.Int(int64(max(s.Step, 1)))
		w.String("limit")
		w.Int(int64(limit))
	}
}

func cmdCommandDocs(c *conn, a [][]byte) {
	specs := command.Specs()
	if len(a) > 2 {
		specs = nil
		for _, name := range a[2:] {
			if s := command.Lookup(lower(name)); s != nil {
				specs = append(specs, s)
			}
		}
	}
	c.w.Map(len(specs))
	for _, s := range specs {
		c.w.String(s.Name)
		writeDocs(&c.w, s)
	}
}

func writeDocs(w *resp.Buffer, s *command.Spec) {
	n := 3
	if len(s.Syntax) > 0 {
		n++
	}
	if len(s.Subcommands) > 0 {
		n++
	}
	w.Map(n)
	w.String("summary")
	w.String(s.Summary)
	w.String("since")
	w.String(s.Since)
	w.String("group")
	w.String(s.Group)
	if len(s.Syntax) > 0 {
		w.String("arguments")
		w.Array(len(s.Syntax))
		for _, text := range s.Syntax {
			writeArgument(w, text)
		}
	}
	if len(s.Subcommands) > 0 {
		w.String("subcommands")
		w.Map(len(s.Subcommands))
		for _, sub := range s.Subcommands {
			w.String(sub.Name)
			writeDocs(w, sub)
		}
	}
}

// writeArgument describes one argument, or several that can only be left out together.
func writeArgument(w *resp.Buffer, text string) {
	inner, optional := strings.CutPrefix(text, "[")
	if !optional {
		w.Map(2)
	} else {
		w.Map(3)
		w.String("flags")
		writeFlags(w, []string{"optional"}, "")
		inner = strings.TrimSuffix(inner, "]")
	}
	w.String("name")
	w.String(inner)
	w.String("type")
	w.String("string")
}

func cmdCommandList(c *conn, a [][]byte) {
	keep := func(*command.Spec) bool { return true }
	switch {
	case len(a) == 2:
	case len(a) == 5 && is(a[2], "filterby") && is(a[3], "module"):
		keep = func(*command.Spec) bool { return false }
	case len(a) == 5 && is(a[2], "filterby") && is(a[3], "aclcat"):
		ids, _ := command.InCategory(lower(a[4]))
		in := map[command.ID]bool{}
		for _, id := range ids {
			in[id] = true
		}
		keep = func(s *command.Spec) bool { return in[s.ID] }
	case len(a) == 5 && is(a[2], "filterby") && is(a[3], "pattern"):
		pattern := string(a[4])
		keep = func(s *command.Spec) bool { return acl.Match(command.Lower(pattern), s.Name) }
	default:
		c.w.Error("ERR syntax error")
		return
	}
	var names []string
	for _, s := range command.Specs() {
		if keep(s) {
			names = append(names, s.Name)
		}
		for _, sub := range s.Subcommands {
			if len(a) > 2 && keep(sub) {
				names = append(names, sub.Name)
			}
		}
	}
	c.w.Array(len(names))
	for _, n := range names {
		c.w.String(n)
	}
}

// keysOf finds the keys of a command that is given as arguments, or writes why that cannot be done.
func (c *conn) keysOf(a [][]byte) ([]command.KeyUse, bool) {
	spec, bad := command.Find(a)
	if spec == nil || bad {
		c.w.Error("ERR Invalid command specified")
		return nil, false
	}
	if !spec.Arguments(len(a)) {
		c.w.Error("ERR Invalid number of arguments specified for command")
		return nil, false
	}
	keys := spec.Keys(nil, a)
	if len(keys) == 0 {
		c.w.Error("ERR The command has no key arguments")
		return nil, false
	}
	return keys, true
}

func cmdCommandGetKeys(c *conn, a [][]byte) {
	keys, ok := c.keysOf(a[2:])
	if !ok {
		return
	}
	c.w.Array(len(keys))
	for _, k := range keys {
		c.w.Bulk(a[2+k.Index])
	}
}

func cmdCommandGetKeysAndFlags(c *conn, a [][]byte) {
	keys, ok := c.keysOf(a[2:])
	if !ok {
		return
	}
	c.w.Array(len(keys))
	for _, k := range keys {
		c.w.Array(2)
		c.w.Bulk(a[2+k.Index])
		writeFlags(&c.w, strings.Fields(k.Flags), "")
	}
}

// bound lists the addresses that the server listens on.
func (s *Server) bound() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var hosts []string
	for l := range s.listeners {
		if host, _, err := net.SplitHostPort(l.Addr().String()); err == nil && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	slices.Sort(hosts)
	return strings.Join(hosts, " ")
}

// configuration is what CONFIG GET answers: what clients and tools ask for.
func (s *Server) configuration(c *conn) [][2]string {
	return [][2]string{
		{"appendfsync", "always"},
		{"appendonly", "yes"},
		{"bind", s.bound()},
		{"cluster-enabled", map[bool]string{true: "yes", false: "no"}[s.opts.Cluster]},
		{"databases", "1"},
		{"maxclients", strconv.Itoa(s.limits.Connections)},
		{"maxmemory", "0"},
		{"maxmemory-policy", "noeviction"},
		{"notify-keyspace-events", ""},
		{"port", localPort(c.nc)},
		{"proto-max-bulk-len", strconv.Itoa(resp.BulkMax)},
		{"save", ""},
		{"slowlog-log-slower-than", "-1"},
		{"slowlog-max-len", "0"},
		{"stream-node-max-bytes", "4096"},
		{"stream-node-max-entries", "100"},
		{"timeout", itoa(int64(s.limits.IdleTimeout.Seconds()))},
	}
}

func cmdConfigGet(c *conn, a [][]byte) {
	var found [][2]string
	for _, kv := range c.s.configuration(c) {
		for _, pattern := range a[2:] {
			if acl.Match(lower(pattern), kv[0]) {
				if is(pattern, kv[0]) {
					kv[0] = clip(pattern, len(kv[0])) // an exact name is echoed in the client's letter case
				}
				found = append(found, kv)
				break
			}
		}
	}
	c.w.Map(len(found))
	for _, kv := range found {
		c.w.String(kv[0])
		c.w.String(kv[1])
	}
}

func cmdConfigSet(c *conn, a [][]byte) {
	if len(a)%2 != 0 {
		c.w.Error("ERR wrong number of arguments for 'config|set' command")
		return
	}
	for _, kv := range c.s.configuration(c) {
		if is(a[2], kv[0]) {
			c.w.Error("ERR CONFIG SET failed (possibly related to argument '" + clip(a[2], 128) + "') - can't set immutable config")
			return
		}
	}
	c.w.Error("ERR Unknown option or number of arguments for CONFIG SET - '" + string(a[2]) + "'")
}

func cmdConfigResetStat(c *conn, _ [][]byte) {
	if !c.inExec {
		c.settle() // errors of earlier commands in the pipeline are counted when their replies are written
	}
	c.s.counts.reset(time.Now(), c.s.backend.Keyspace().Expired)
	c.w.OK()
}

func cmdConfigRewrite(c *conn, _ [][]byte) {
	c.w.Error("ERR The server is running without a config file")
}

func cmdOK(c *conn, _ [][]byte) { c.w.OK() }

func cmdZero(c *conn, _ [][]byte) { c.w.Int(0) }

func cmdEmpty(c *conn, _ [][]byte) { c.w.Array(0) }

func cmdSlowlogGet(c *conn, a [][]byte) {
	if len(a) > 3 {
		c.w.Error(subcommandSyntax(a))
		return
	}
	if len(a) > 2 {
		if n, ok := resp.ParseInt(a[2]); !ok || n < -1 {
			c.w.Error("ERR count should be greater than or equal to -1")
			return
		}
	}
	c.w.Array(0)
}

func cmdEmptyMap(c *conn, _ [][]byte) { c.w.Map(0) }

func cmdLatencyDoctor(c *conn, _ [][]byte) {
	c.w.Verbatim("Latency is measured elsewhere: see /metrics of the HTTP port.\n")
}

func cmdLatencyGraph(c *conn, a [][]byte) {
	c.w.Error("ERR No samples available for event '" + string(a[2]) + "'")
}

func cmdLatencyReset(c *conn, _ [][]byte) { c.w.Int(0) }
