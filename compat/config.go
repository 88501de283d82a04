package compat

import (
	"context"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/held"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv/keyevent"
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
		{keyevent.Parameter, ""}, // read only on demand, because that asks the leader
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
				if kv[0] == keyevent.Parameter {
					flags, _ := c.s.keyEvents()
					kv[1] = flags.String()
				}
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

// configChange is the change of a replicated parameter.
type configChange struct {
	name  string
	store func(context.Context) error
}

const errImmutable = "can't set immutable config"

func configSetFailed(name, reason string) string {
	return "ERR CONFIG SET failed (possibly related to argument '" + name + "') - " + reason
}

func cmdConfigSet(c *conn, a [][]byte) {
	if len(a)%2 != 0 {
		c.w.Error("ERR wrong number of arguments for 'config|set' command")
		return
	}
	parameters := c.s.configuration(c)
	var changes []*configChange
	seen := map[string]bool{} // whether the parameter changes
	for pair := range slices.Chunk(a[2:], 2) {
		change, refusal := c.s.checkParameter(parameters, pair[0], pair[1])
		name := lower(pair[0])
		if changed, again := seen[name]; again && (changed || change != nil) {
			refusal = configSetFailed(name, "duplicate parameter")
		}
		if refusal != "" {
			c.w.Error(refusal)
			return
		}
		seen[name] = change != nil
		if change != nil {
			changes = append(changes, change)
		}
	}
	if len(changes) == 0 {
		c.w.OK()
		return
	}
	storeParameters(c, a, changes)
}

// checkParameter returns the change that a pair of CONFIG SET asks for, if any, or an error reply. A parameter that
// is not replicated accepts only the value in force, which clients set to be sure of it.
func (s *Server) checkParameter(parameters [][2]string, name, value []byte) (*configChange, string) {
	switch i := slices.IndexFunc(parameters, func(p [2]string) bool { return is(name, p[0]) }); {
	case i < 0:
		s.refusals.Add("config|set")
		return nil, "ERR Unknown option or number of arguments for CONFIG SET - '" + argv.Clip(name, 128) + "'"
	case is(name, held.Parameter):
		return s.changeHeldPatterns(value), ""
	case is(name, keyevent.Parameter):
		return s.changeKeyEvents(value)
	case !sameSetting(parameters[i][1], lower(value)):
		s.refusals.Add(advice.ConfigSet + parameters[i][0])
		return nil, configSetFailed(string(name), errImmutable)
	}
	return nil, ""
}

// storeParameters finishes a CONFIG SET that changes replicated parameters.
func storeParameters(c *conn, args [][]byte, changes []*configChange) {
	if c.inExec {
		c.w.Error("ERR " + changes[0].name + " cannot be set inside a transaction")
		return
	}
	if c.s.host != nil {
		if err := c.s.host.RefuseValkey(); err != nil {
			c.w.Error("ERR " + err.Error())
			return
		}
	}
	// Other parameters need no leader, so the command has not waited for current ACL rules yet.
	spec, _ := command.Find(args)
	if c.admission.unconfirmed && !c.admission.confirm(spec, args) {
		return
	}
	c.logAudit(spec.Name, quoteArguments(args[2:]))
	ctx, cancel := c.requestContext()
	defer cancel()
	for i, change := range changes {
		if err := change.store(ctx); err != nil {
			text := render.ErrorText(err)
			if i > 0 {
				text = configSetFailed(change.name, changes[0].name+" is set, and then: "+text)
			}
			c.w.Error(text)
			return
		}
	}
	c.w.OK()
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
