package compat

import (
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/engine"
)

// auditing says when a command leaves a line in the node's log, as changes below /v1 do: when it changes more than entries,
// or takes entries away from whoever still needs them.
type auditing uint8

const (
	notAudited auditing = iota
	// audited commands always do.
	audited
	// auditedOnStreams do when a key that they remove, replace or have expire holds a stream: strings come and go like entries.
	auditedOnStreams
	// auditedNowAndThen do at most once in auditEvery for each user, command and stream: some clients trim with every entry.
	auditedNowAndThen
)

// auditEvery is how often the same user is noted to take entries out of the same stream by the same command; auditKeysMax
// bounds what is remembered for that.
const (
	auditEvery   = time.Minute
	auditKeysMax = 1024
)

// auditArguments and auditBytes bound what a line of the log says of a command.
const (
	auditArguments = 32
	auditBytes     = 128
)

// audits remembers which lines were written a moment ago.
type audits struct {
	mu sync.Mutex
	at map[auditKey]time.Time
}

type auditKey struct{ user, command, key string }

// due reports whether it is time for another line, and notes that it is written.
func (l *audits) due(user, command string, key []byte) bool {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if at, ok := l.at[auditKey{user, command, view(key)}]; ok && now.Sub(at) < auditEvery {
		return false
	}
	if l.at == nil || len(l.at) >= auditKeysMax {
		l.at = make(map[auditKey]time.Time)
	}
	l.at[auditKey{user, command, string(key)}] = now
	return true
}

// audit leaves the line of a command that was built and is about to be carried out.
func (c *conn) audit(spec *command.Spec, args [][]byte, how auditing) {
	if handlers[spec.ID].call != nil {
		var keys [][]byte // never the values
		for _, u := range spec.Keys(nil, args) {
			keys = append(keys, args[u.Index])
		}
		if c.namesStream(keys) {
			c.logAudit(spec.Name, quoteArguments(keys))
		}
		return
	}
	args = args[1+strings.Count(spec.Name, "|"):]
	switch spec.Name {
	case "xadd":
		if c.add.Trim.By == engine.TrimNone {
			return
		}
		args = args[:1] // an entry's fields are nobody's business
	case "set":
		args = args[:1]
	case "copy":
		if !slices.ContainsFunc(args[2:], func(a []byte) bool { return is(a, "replace") }) {
			return
		}
	}
	switch how {
	case auditedOnStreams:
		if !c.namesStream(removedKeys(spec.Name, args)) {
			return
		}
	case auditedNowAndThen:
		if !c.s.audits.due(c.user.Name, spec.Name, args[0]) {
			return
		}
	}
	c.logAudit(spec.Name, quoteArguments(args))
}

func quoteArguments(args [][]byte) string {
	words := make([]string, 0, min(len(args), auditArguments))
	for _, a := range args[:cap(words)] {
		words = append(words, strconv.Quote(string(a[:min(len(a), auditBytes)])))
	}
	return strings.Join(words, " ")
}

// removedKeys are those of a command's arguments whose keys it removes, replaces, moves or has expire.
func removedKeys(name string, args [][]byte) [][]byte {
	switch name {
	case "copy":
		return args[1:2]
	case "del", "unlink", "rename", "renamenx":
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

// namesStream reports whether one of the keys is a stream, as far as this node knows.
func (c *conn) namesStream(keys [][]byte) bool {
	a, err := c.s.backend.StaleQuery(engine.Query{Kind: engine.QueryKeys, Stream: &engine.StreamQuery{Keys: c.qualifyAll(keys)}})
	return err != nil || slices.ContainsFunc(a.Stream.Keys, func(k engine.KeyInfo) bool { return k.Type == engine.KeyStream })
}
