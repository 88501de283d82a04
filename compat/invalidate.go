package compat

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/pipeline"
	"tercet.dev/tercet/compat/internal/tracking"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// invalidateChannel is the channel for invalidations that are redirected to a RESP2 client.
const invalidateChannel = "__redis__:invalidate"

// invalidateWithoutLeader empties the clients' caches when this node loses its leader, because it
// then misses the writes on other nodes.
func (s *Server) invalidateWithoutLeader() {
	changed, stop := s.backend.Watch(raft.WatchLeader, "")
	defer stop()
	for {
		select {
		case <-changed:
			if s.backend.Status().Leader == "" {
				s.keysChanged(nil, nil)
			}
		case <-s.ctx.Done():
			return
		}
	}
}

// trackers are the clients that can have cached a key.
type trackers struct {
	count atomic.Int64 // len(by), so that key changes need no lock if it is 0
	mu    sync.Mutex
	by    map[*conn]*tracker
	// stopFollowing ends keyread.Replica.FollowCommits, which runs while there are trackers.
	stopFollowing context.CancelFunc
}

// tracker sends a client its invalidations. Its fields never change, so any goroutine may use it.
type tracker struct {
	c        *conn
	keys     *tracking.Table
	redirect uint64
	noLoop   *origin.Client
	prefixes []string
}

// register gives the client a tracker with its current options.
func (c *conn) register() {
	s, t := c.s, &c.tracking
	k := &tracker{c, &tracking.Table{Broadcast: t.bcast}, t.redirect, t.noLoop, t.prefixes}
	if t.tracker != nil {
		k.keys = t.tracker.keys
	}
	b := &s.trackers
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.by) == 0 {
		var ctx context.Context
		ctx, b.stopFollowing = context.WithCancel(s.ctx)
		b.by = map[*conn]*tracker{}
		if s.keys != nil {
			s.wg.Go(func() { s.keys.FollowCommits(ctx) })
		}
	}
	t.tracker, b.by[c] = k, k
	b.count.Store(int64(len(b.by)))
}

func (b *trackers) list() []*conn {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.by))
}

func (b *trackers) remove(c *conn) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.by, c)
	if len(b.by) == 0 {
		b.stopFollowing()
	}
	b.count.Store(int64(len(b.by)))
}

// keysChanged sends invalidations to the clients that track the keys; nil means all keys. It is called
// while a log entry is applied. by, if not nil, has the command that changed each key.
func (s *Server) keysChanged(keys []string, by []origin.Command) {
	b := &s.trackers
	if b.count.Load() == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	var some []string
	for _, k := range b.by {
		if keys == nil {
			k.changedAll()
			continue
		}
		some = some[:0]
		for i, name := range keys {
			if by != nil && k.noLoop.Owns(by[i]) {
				continue // the key stays tracked: the client may have read it again already
			}
			if key := argv.PlainKey(name); k.covers(key) && k.keys.Changed(key) { // as in Valkey, tracking ignores the database
				some = append(some, key)
			}
		}
		if len(some) > 0 {
			k.send(some)
		}
	}
}

// covers applies the prefixes and the user's permissions with BCAST.
func (k *tracker) covers(key string) bool {
	if !k.keys.Broadcast {
		return true
	}
	if len(k.prefixes) > 0 && k.prefixOf(key) < 0 {
		return false
	}
	return listener{k.c}.MayRead(key)
}

func (k *tracker) prefixOf(key string) int {
	return slices.IndexFunc(k.prefixes, func(p string) bool { return strings.HasPrefix(key, p) })
}

func (k *tracker) changedAll() {
	if k.keys.ChangedAll() {
		k.send(nil)
	}
}

// send pushes the invalidation of keys, or with nil of all, to the client or its redirect target.
func (k *tracker) send(keys []string) {
	c, to := k.c, k.c
	if k.redirect != 0 {
		to = c.s.clients.get(k.redirect)
		if to == nil {
			if c.desc.isV3() {
				w := resp.Buffer{V3: true}
				w.Push(2)
				w.String("tracking-redir-broken")
				w.Int(int64(k.redirect))
				c.replies.Push(w.B)
			}
			return
		}
	}
	// A RESP2 client can receive invalidations only by subscribing to their channel.
	if w := (resp.Buffer{V3: to.desc.isV3()}); w.V3 || k.redirect != 0 && c.s.bus.Has(listener{to}, invalidateChannel) {
		k.write(&w, keys)
		to.replies.Push(w.B)
	}
}

// write writes the messages of send. Like Valkey it takes one for each key, or with BCAST for each prefix.
func (k *tracker) write(w *resp.Buffer, keys []string) {
	if k.keys.Broadcast {
		slices.Sort(keys)
		keys = slices.Compact(keys)
	}
	for more := true; more; more = len(keys) > 0 {
		if w.V3 {
			w.Push(2)
			w.String("invalidate")
		} else {
			w.Array(3)
			w.String("message")
			w.String(invalidateChannel)
		}
		if keys == nil {
			w.NullArray()
			return
		}
		n, prefix := 1, k.prefixOf(keys[0])
		for k.keys.Broadcast && n < len(keys) && k.prefixOf(keys[n]) == prefix {
			n++
		}
		render.Strings(w, keys[:n])
		keys = keys[n:]
	}
}

// pinnedWritesMax bounds the keys that a write pins. The invalidations of the others precede its reply.
const pinnedWritesMax = 1024

// track must be called before the current command, or the commands of its transaction, can run. It
// records their keys for a client with CLIENT TRACKING. A script counts as a read of its declared keys.
func (c *conn) track(commands ...queued) {
	t := &c.tracking
	if !t.on {
		return
	}
	t.commands++
	caches, pinned := t.bcast || t.tracked(), 0
	for _, q := range commands {
		if q.spec.Name == "client|caching" && (t.optIn && is(q.args[2], "yes") || t.optOut && is(q.args[2], "no")) {
			caches = t.optIn
		}
		access, h := tracking.Write, &handlers[q.spec.ID]
		if caches && (q.spec.Is(command.ReadOnly) || isEval(q.spec)) {
			access = tracking.Read
			if q.spec.Group == "stream" && !t.bcast {
				access = tracking.Volatile // expiry and XREADGROUP change a stream unreported
			}
			if t.tracker == nil {
				c.register()
			}
		}
		c.keyUses = q.spec.Keys(c.keyUses[:0], q.args)
		switch pinned += len(c.keyUses); {
		case t.tracker == nil:
		case access == tracking.Write && (t.redirect != 0 || pinned > pinnedWritesMax || !h.effects.Has(pipeline.Writes)):
		case h.call != nil && h.call.Flushes, access != tracking.Write && !c.reserveTracked(len(c.keyUses)):
			t.tracker.keys.Use(t.commands, "", tracking.All)
		default:
			for _, u := range c.keyUses {
				t.tracker.keys.Use(t.commands, string(q.args[u.Index]), access)
			}
		}
	}
	if k, number := t.tracker, t.commands; k != nil {
		c.replies.Command().After = func(out *resp.Buffer) { k.replied(number, out) }
	}
}

// reserveTracked reserves memory for n more tracked keys. If it returns false, all must be invalidated.
func (c *conn) reserveTracked(n int) bool {
	// Never charge less memory than before, because a Go map does not shrink when keys are deleted.
	bytes := max((c.tracking.tracker.keys.Len()+n)*tracking.KeyBytes, c.names[trackedNames])
	if c.tracking.bcast {
		return n*tracking.KeyBytes <= limits.RememberedBytesMax/2
	}
	if bytes <= limits.RememberedBytesMax/2 && c.reserveNames(trackedNames, bytes) {
		return true
	}
	c.reserveNames(trackedNames, 0)
	return false
}

// replied implements replies.Command.After.
func (k *tracker) replied(command uint64, out *resp.Buffer) {
	switch keys, all := k.keys.Replied(command); {
	case !all && len(keys) == 0:
	case k.redirect != 0:
		go k.send(keys) // the caller holds a reply queue's lock
	case out.V3:
		k.write(out, keys)
	}
}

// await returns when the client's write at a log index has invalidated its cache. A follower has the
// result before it applies the entry. k may be nil.
func (k *tracker) await(index uint64) {
	if k != nil && k.c.s.keys != nil && !k.c.s.keys.Reported(index) && !k.c.s.keys.AwaitReported(index) {
		k.changedAll()
	}
}

// afterInvalidations returns a callback for a submitted write that calls complete after tracker.await.
func (c *conn) afterInvalidations(complete func(raft.Reply, error)) func(raft.Reply, error) {
	k := c.tracking.tracker
	if k == nil || c.s.keys == nil {
		return complete
	}
	return func(r raft.Reply, err error) {
		if c.s.keys.Reported(r.Index) {
			complete(r, err)
			return
		}
		go func() {
			k.await(r.Index)
			complete(r, err)
		}()
	}
}
