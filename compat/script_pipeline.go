package compat

import (
	"slices"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/internal/replies"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// scriptPipeline buffers the consecutive scripts that a connection has read and not yet run. They go to the leader as one request, before
// the connection submits any other command or reads more input. The connection then waits for the response, because the leader may execute
// a request more than once, so no later command may be in flight.
type scriptPipeline struct {
	units []*pendingUnit
	// encoded holds the queued scripts and transactions, encoded back to back.
	encoded []byte
	// user is the ACL user that sent the queued scripts. rules are its ACL rules, without the passwords.
	user  *acl.User
	rules []byte
}

// pendingUnit is a script, or a transaction with a script, that is queued for the leader and has no result yet.
type pendingUnit struct {
	scripts []*cachedScript
	// newScript is set if the leader is unlikely to have cached one of the scripts.
	newScript bool
	size      int
	format    func(w *resp.Buffer, o *unitOutcome)
	// slot is the reply's position in the reply queue. If it is nil, the reply goes to conn.w.
	slot *replies.Slot
}

// unitBytesTypical is a buffer size that fits the encoded keys and arguments of a typical job framework's script.
const unitBytesTypical = 1 << 10

// addUnit queues a script, or a transaction with scripts, for the leader. If alone is set, addUnit runs it at once, unbatched, and writes
// the reply into c.w.
func (c *conn) addUnit(p *pendingUnit, u *scriptUnit, alone bool) {
	q := &c.scripts
	if (alone || len(q.units) == 0 || q.user != c.user) && !c.settle() {
		return
	}
	if q.user != c.user {
		anonymous, _ := c.user.Set("resetpass")
		q.user, q.rules = c.user, []byte(anonymous.Rules())
	}
	if c.answering && !c.tracking.bcast {
		u.tracked, _ = c.s.cluster.HasLevel(feature.Level5)
	}
	before := len(q.encoded)
	if cap(q.encoded)-before < unitBytesTypical {
		// Grow the buffer in large steps; append would take many small ones.
		q.encoded = codec.Grow(q.encoded, 3*before+unitBytesTypical)
	}
	q.encoded = u.appendTo(q.encoded)
	p.size, q.units = len(q.encoded)-before, append(q.units, p)
	if !alone {
		p.slot = c.replies.Reserve(nil)
	}
	if alone || len(q.encoded) >= limits.EntryBytesTarget {
		c.runScripts()
	}
}

// runScripts has the leader run the queued scripts and transactions, and completes their replies.
func (c *conn) runScripts() {
	q := &c.scripts
	units, encoded := q.units, q.encoded
	q.units, q.encoded = nil, nil
	for withSources := false; len(units) > 0; {
		request, n := c.scriptRequest(units, encoded, withSources)
		reply, err := c.proposeScripts(request)
		if err == nil && reply.Code != errs.OK {
			err = errs.Of(reply.Code)
		}
		var response codec.Reader
		if reply.Stream != nil {
			response.Rest = reply.Stream.Value
		}
		withSources = response.Bool()
		for _, p := range units[:n] {
			if err == nil && !response.Failed && len(response.Rest) == 0 {
				break // the remaining scripts have not run
			}
			o := readUnitOutcome(&response)
			if err == nil && response.Failed {
				err = errs.Of(errs.OutcomeUnknown)
			}
			c.completeUnit(p, &o, err)
			units, encoded = units[1:], encoded[p.size:]
		}
		if len(c.w.B) == 0 { // otherwise emit does it
			c.memory.Release(c.replies.Held())
		}
		c.replies.Flush()
	}
}

// proposeScripts sends a request to the leader, as an upload if it is large.
func (c *conn) proposeScripts(request []byte) (raft.Reply, error) {
	if c.replies.AwaitLarge(); len(request) <= inlineBytesMax {
		reply, err := c.propose(request, nil)
		// The leader hands its own clients a reply of any size if the scripts wrote nothing. If it does
		// not fit the budget, drop it, wait, and run them again.
		size := int64(render.ContentBytes(reply.Stream))
		if err != nil || reply.Index != 0 || size <= memory.LargeBytes {
			return reply, err
		}
		if c.memory.TryReserve(c.replies.Held(), size) {
			return reply, nil
		}
		if err := c.memory.Reserve(c.replies.Held(), size); err != nil {
			return raft.Reply{}, err
		}
		return c.propose(request, nil)
	}
	uploaded, staged, err := c.stageBulk(request)
	if err != nil {
		return raft.Reply{}, err
	}
	return c.propose(uploaded, staged)
}

// scriptRequest encodes a request to the leader for the first n queued scripts or transactions.
func (c *conn) scriptRequest(units []*pendingUnit, encoded []byte, withSources bool) (cmd []byte, n int) {
	q := scriptRequest{databases: c.s.databases(), user: []byte(c.scripts.user.Name), rules: c.scripts.rules}
	var sent []*cachedScript
	size, sources := 0, 0
	for _, p := range units {
		var more []*cachedScript
		added := 0
		for _, s := range p.scripts {
			if (withSources || p.newScript) && !slices.Contains(sent, s) {
				more, added = append(more, s), added+len(s.source)
			}
		}
		if n > 0 && size+sources+p.size+added > 2*limits.EntryBytesTarget {
			break
		}
		sent, size, sources, n = append(sent, more...), size+p.size, sources+added, n+1
	}
	for _, s := range sent {
		q.sources = append(q.sources, s.source)
	}
	q.units = encoded[:size]
	cmd = (&engine.Script{}).AppendTo(make([]byte, 0, size+sources+len(q.rules)+64))
	return q.appendTo(cmd), n
}

// completeUnit performs the side effects of a finished script or transaction, such as PUBLISH, and formats its reply.
func (c *conn) completeUnit(p *pendingUnit, o *unitOutcome, err error) {
	w, s := &c.w, p.slot
	if s != nil {
		w = new(s.Buffer())
	}
	if err != nil {
		w.Error(render.ErrorText(err))
	} else {
		for _, note := range o.notes {
			c.performNote(note)
		}
		p.format(w, o)
	}
	if s != nil {
		s.Set(w.B)
	}
}

func (c *conn) performNote(note scriptNote) {
	user, a := c.scripts.user.Name, note.args
	switch note.kind {
	case notePublish, noteShardPublish:
		shard := note.kind == noteShardPublish
		c.awaitSubscribers(shard, a[0], a[1]) // the script has committed, so publish in any case
		c.s.relay.Publish(shard, a[0], a[1])
	case noteUntracked:
		c.changedKeys(c.tracking.redirect, []string{string(a[1])})
	case noteDenied:
		c.s.metrics.refused.WithLabelValues("permission").Inc()
		c.s.aclLog.add(string(a[0]), "lua", string(a[1]), user, c)
	case noteAudit:
		if name := string(a[0]); c.s.audits.due(user, name, a[1]) {
			c.logAudit(name, quoteArguments(a[1:]))
		}
	}
}
