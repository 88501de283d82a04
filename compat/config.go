package compat

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/held"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/contract/advice"
)

// bound returns the hosts that the server listens on, separated by spaces, for CONFIG GET bind.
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

// configuration returns the parameters for CONFIG GET: those that clients and tools commonly request.
func (s *Server) configuration(c *conn) [][2]string {
	return [][2]string{
		{"appendfsync", "always"},
		{"appendonly", "yes"},
		{held.Parameter, s.holder.Setting.Current().String()},
		{"bind", s.bound()},
		{"cluster-enabled", map[bool]string{true: "yes", false: "no"}[s.opts.Cluster]},
		{"databases", itoa(s.databases())},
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
	var found render.Pairs
	for _, kv := range c.s.configuration(c) {
		for _, pattern := range a[2:] {
			if acl.Match(lower(pattern), kv[0]) {
				if is(pattern, kv[0]) {
					// As in Valkey, a parameter requested by its exact name is returned in the letter case that the client used.
					kv[0] = argv.Clip(pattern, len(kv[0]))
				}
				found = append(found, kv[0], kv[1])
				break
			}
		}
	}
	render.Map(&c.w, found...)
}

// cmdConfigSet changes held.Parameter. For the others it accepts only the values that are in force, which clients set to be sure of them.
func cmdConfigSet(c *conn, a [][]byte) {
	if len(a)%2 != 0 {
		c.w.Error("ERR wrong number of arguments for 'config|set' command")
		return
	}
	parameters := c.s.configuration(c)
	var patterns [][]byte
	for pair := range slices.Chunk(a[2:], 2) {
		if is(pair[0], held.Parameter) {
			patterns = append(patterns, pair[1])
			continue
		}
		name := argv.Clip(pair[0], 128)
		i := slices.IndexFunc(parameters, func(p [2]string) bool { return is(pair[0], p[0]) })
		if i < 0 {
			c.s.refusals.Add("config|set")
			c.w.Error("ERR Unknown option or number of arguments for CONFIG SET - '" + name + "'")
			return
		}
		if p := parameters[i]; !sameSetting(p[1], lower(pair[1])) {
			c.s.refusals.Add(advice.ConfigSet + p[0])
			c.w.Error(strings.TrimSpace("ERR CONFIG SET failed (possibly related to argument '" + name + "') - can't set immutable config " + render.Alternative(p[0])))
			return
		}
	}
	switch len(patterns) {
	case 0:
		c.w.OK()
	case 1:
		setHeldPatterns(c, a, patterns[0])
	default:
		c.w.Error("ERR CONFIG SET failed (possibly related to argument '" + held.Parameter + "') - duplicate parameter")
	}
}

var sizeUnits = map[string]int64{"b": 1, "k": 1e3, "kb": 1 << 10, "m": 1e6, "mb": 1 << 20, "g": 1e9, "gb": 1 << 30}

// sameSetting reports whether value is current, perhaps with a unit as in 512mb.
func sameSetting(current, value string) bool {
	digits := strings.TrimRight(value, "bkmg")
	n, err := strconv.ParseInt(digits, 10, 32)
	unit := sizeUnits[value[len(digits):]]
	return value == current || err == nil && unit != 0 && itoa(n*unit) == current
}

func cmdConfigResetStat(c *conn, _ [][]byte) {
	c.s.stats.Reset()
	c.s.refusals.Reset()
	c.s.counts.reset(time.Now(), c.s.backend.Keyspace().Expired)
	c.w.OK()
}

func cmdConfigRewrite(c *conn, _ [][]byte) {
	c.s.refusals.Add("config|rewrite")
	c.w.Error("ERR The server is running without a config file")
}
