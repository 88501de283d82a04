package compat

import (
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

// auditEvery is the minimum interval between rate-limited audit lines for one user, command and key. auditKeysMax limits how many such
// combinations are remembered.
const (
	auditEvery   = time.Minute
	auditKeysMax = 1024
)

// auditBytes is how much of an argument an audit line shows.
const auditBytes = 128

// audits holds the time of each recent rate-limited audit line.
type audits struct {
	mu sync.Mutex
	at map[auditKey]time.Time
}

type auditKey struct{ user, command, key string }

// due reports whether auditEvery has passed since the last audit line for this user, command and key. If so, it records the current time.
func (l *audits) due(user, command string, key []byte) bool {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if at, ok := l.at[auditKey{user, command, argv.View(key)}]; ok && now.Sub(at) < auditEvery {
		return false
	}
	if l.at == nil || len(l.at) >= auditKeysMax {
		l.at = make(map[auditKey]time.Time)
	}
	l.at[auditKey{user, command, string(key)}] = now
	return true
}

// auditingOf says when a data command is audited.
func auditingOf(row *kv.Command) operation.Auditing {
	switch row.Name {
	case "flushall", "flushdb":
		return operation.Audited
	case "copy", "del", "delex", "unlink", "renamenx", "expire", "expireat", "pexpire", "pexpireat":
		return operation.AuditedOnStreams
	}
	if row.Overwrites {
		return operation.AuditedOnStreams
	}
	return operation.NotAudited
}

// audit logs a command before it runs.
func (c *conn) audit(spec *command.Spec, args [][]byte, cmd proto.Command) {
	if h := &handlers[spec.ID]; h.audit == operation.NotAudited || h.call == nil && cmd == nil {
		return // a stream command with invalid arguments has no engine command
	}
	if row := handlers[spec.ID].call; row != nil && row.Overwrites {
		keys := args[1:2]
		if row.Last != 1 || row.NumKeys != 0 || row.Name == "sort" {
			keys = argv.Keys(spec, args)
		}
		if c.namesStream(keys) { // log only the keys, never the values
			c.logAudit(spec.Name, quoteArguments(keys))
		}
		return
	}
	args = args[1+strings.Count(spec.Name, "|"):]
	switch spec.Name {
	case "xadd":
		if cmd.(*proto.StreamAdd).Trim.By == proto.TrimNone {
			return
		}
		args = args[:1] // never log an entry's fields
	case "delex":
		if len(args) > 1 { // a condition restricts it to strings
			return
		}
	case "copy":
		if !slices.ContainsFunc(args[2:], func(a []byte) bool { return is(a, "replace") }) {
			return
		}
	}
	switch handlers[spec.ID].audit {
	case operation.AuditedOnStreams:
		if !c.namesStream(removedKeys(spec.Name, args)) {
			return
		}
	case operation.AuditedRateLimited:
		if !c.s.audits.due(c.user.Name, spec.Name, args[0]) {
			return
		}
	}
	c.logAudit(spec.Name, quoteArguments(args))
}

func quoteArguments(args [][]byte) string {
	words := make([]string, 0, min(len(args), operation.AuditArguments))
	for _, a := range args[:cap(words)] {
		words = append(words, strconv.Quote(string(a[:min(len(a), auditBytes)])))
	}
	return strings.Join(words, " ")
}

// removedKeys returns the keys that a command deletes, replaces, moves or expires.
func removedKeys(name string, args [][]byte) [][]byte {
	switch name {
	case "copy":
		return args[1:2]
	case "del", "unlink", "renamenx":
		return args
	}
	return args[:1]
}

func (c *conn) logAudit(name, on string) {
	if c.db != 0 {
		on += " in database " + itoa(int64(c.db))
	}
	c.s.log.Info("audit", "who", strconv.Quote(c.user.Name), "did", strings.ToUpper(strings.ReplaceAll(name, "|", " ")), "on", on, "client", c.nc.RemoteAddr().String())
}

// namesStream reports whether any of the keys is a stream in this node's local state, or the look-up fails.
func (c *conn) namesStream(keys [][]byte) bool {
	if c.s.replica != nil && !slices.ContainsFunc(keys, func(key []byte) bool {
		return c.s.replica.HasTopic(kv.Qualify(int(c.db), argv.View(key)))
	}) {
		return false
	}
	infos, err := query.With(c.s.backend.StaleQuery, query.Keys{Keys: c.qualifyAll(keys)})
	return err != nil || slices.ContainsFunc(infos, func(k proto.KeyInfo) bool { return k.Type == proto.KeyStream })
}
