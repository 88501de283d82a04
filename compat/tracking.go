package compat

import (
	"cmp"
	"hash/maphash"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/origin"
	"tercet.dev/tercet/raft"
)

// Client-side caching. A client receives an invalidation when a log entry changes a key, whichever node proposed it. With BCAST it covers
// the keys with the client's prefixes, and otherwise the keys that the client has read since their last change.

type tracking struct {
	on, optIn, optOut, bcast bool
	// noLoop has the client's recent writes if it has asked for NOLOOP, and is nil otherwise.
	noLoop *origin.Client
	// caching is the CLIENT CACHING choice (yes or no) for the next command. It is valid only if cachingSet is true.
	caching, cachingSet bool
	// redirect is the client that invalidations go to, 0 for this one.
	redirect uint64
	prefixes []string
}

// KeyFollower is a Backend that reports changed keys, as *raft.Node does. Without one, CLIENT TRACKING BCAST is unavailable, and every
// tracked read is invalidated right after its reply.
type KeyFollower interface {
	// OnKeys sets the callback for the keys that each applied entry changes; nil means all keys. The callback must not keep the slice.
	OnKeys(changed func(keys []string))
}

// originFollower is a KeyFollower that also reports who changed the keys.
type originFollower interface {
	OnKeyOrigins(changed func(keys []string, by []origin.Command))
}

// invalidateChannel is the channel for invalidations that are redirected to a RESP2 client.
const invalidateChannel = "__redis__:invalidate"

type trackers struct {
	count atomic.Int64 // number of tracking clients, so that key changes need no lock if it is 0
	mu    sync.Mutex
	by    map[*conn]*tracker
}

type tracker struct {
	redirect uint64
	bcast    bool
	noLoop   *origin.Client
	prefixes []string
	// reads are hashes of the keys that a client without BCAST has read since they last changed.
	reads map[uint64]struct{}
}

// trackedReadBytes is the memory charged for each tracked key.
const trackedReadBytes = 24

var trackedSeed = maphash.MakeSeed()

// ofLocked returns the client's tracker, creating it if needed and updating it from c.tracking.
func (b *trackers) ofLocked(c *conn) *tracker {
	k := b.by[c]
	if k == nil {
		if b.by == nil {
			b.by = map[*conn]*tracker{}
		}
		k = new(tracker)
		b.by[c] = k
		b.count.Store(int64(len(b.by)))
	}
	k.redirect, k.bcast, k.prefixes = c.tracking.redirect, c.tracking.bcast, c.tracking.prefixes
	k.noLoop = c.tracking.noLoop
	return k
}

func (b *trackers) remove(c *conn) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.by, c)
	b.count.Store(int64(len(b.by)))
}

// wants reports whether a change of key must be sent to the client. Without BCAST it also stops tracking the key.
func (k *tracker) wants(key string) bool {
	if k.bcast {
		return len(k.prefixes) == 0 || slices.ContainsFunc(k.prefixes, func(p string) bool { return strings.HasPrefix(key, p) })
	}
	h := maphash.String(trackedSeed, key)
	_, read := k.reads[h]
	delete(k.reads, h)
	return read
}

// keysChanged sends invalidations to the clients that track the keys. It is called while a log entry is applied.
// by, if not nil, has the command that changed each key.
func (s *Server) keysChanged(keys []string, by []origin.Command) {
	b := &s.trackers
	if b.count.Load() == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	var some []string
	for c, k := range b.by {
		if keys == nil {
			clear(k.reads)
			c.changedKeys(k.redirect, nil)
			continue
		}
		some = some[:0]
		for i, name := range keys {
			if by != nil && k.noLoop.Owns(by[i]) {
				continue // the key stays tracked: on a follower, the client may have read it again already
			}
			if key := argv.PlainKey(name); k.wants(key) { // as in Valkey, tracking ignores the database
				some = append(some, key)
			}
		}
		if k.bcast && len(some) > 0 {
			u := s.users.Get(c.desc.userName())
			some = slices.DeleteFunc(some, func(k string) bool { return u == nil || !u.MayRead(k) })
		}
		slices.Sort(some)
		some = slices.Compact(some)
		if len(some) > 0 {
			c.changedKeys(k.redirect, some)
		}
	}
}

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

// lateMax limits the keys whose cache invalidations are deferred until after a reply. With more, the client's whole cache is invalidated.
const lateMax = 1024

// changedKeys sends invalidations for keys, or for all keys if it is nil. During a tracked read they are deferred until after the reply,
// which may hold an old value that the client would otherwise keep.
func (c *conn) changedKeys(redirect uint64, keys []string) {
	c.mu.Lock()
	answering := c.answering
	switch {
	case !answering || c.lateAll:
	case keys == nil || len(c.late)+len(keys) > lateMax:
		c.late, c.lateAll = nil, true
	default:
		c.late = append(c.late, keys...)
	}
	c.mu.Unlock()
	if !answering {
		c.invalidate(redirect, keys)
	}
}

// trackReads must be called before the commands run. For a client with CLIENT TRACKING on, it records the keys that the commands read, and
// defers cache invalidations until conn.answered is called after the reply.
func (c *conn) trackReads(commands ...queued) {
	if !c.tracking.on || !c.tracking.bcast && !c.tracking.tracked() {
		return
	}
	var names, late []string
	for _, q := range commands {
		if !q.spec.Is(command.ReadOnly) {
			continue
		}
		for _, u := range q.spec.Keys(nil, q.args) {
			if name := string(q.args[u.Index]); q.spec.Group == "stream" && !c.tracking.bcast {
				late = append(late, name) // do not track a stream, but invalidate it after the reply: expiry and XREADGROUP change it unreported
			} else {
				names = append(names, name)
			}
		}
	}
	if len(names)+len(late) == 0 && !slices.ContainsFunc(commands, func(q queued) bool { return isEval(q.spec) }) {
		return
	}
	b := &c.s.trackers
	b.mu.Lock()
	defer b.mu.Unlock()
	if !c.tracking.bcast && !c.rememberReads(names) {
		late = append(late, names...)
	}
	c.mu.Lock()
	c.answering, c.late = true, late
	c.mu.Unlock()
}

// rememberReads starts tracking keys that the client is about to read. It returns false if they cannot be tracked. trackers.mu must be
// held.
func (c *conn) rememberReads(names []string) bool {
	if _, follows := c.s.backend.(KeyFollower); !follows {
		return false
	}
	k := c.s.trackers.ofLocked(c)
	// Never charge less memory than before, because a Go map does not shrink when keys are deleted.
	bytes := max((len(k.reads)+len(names))*trackedReadBytes, c.names[trackedNames])
	if bytes > limits.RememberedBytesMax/2 || !c.reserveNames(trackedNames, bytes) {
		if len(k.reads) > 0 {
			c.invalidate(k.redirect, nil) // too many tracked keys: invalidate the client's whole cache and start again
		}
		k.reads = nil
		c.reserveNames(trackedNames, 0)
		return false
	}
	if k.reads == nil {
		k.reads = map[uint64]struct{}{}
	}
	for _, name := range names {
		k.reads[maphash.String(trackedSeed, name)] = struct{}{}
	}
	return true
}

// answered sends the invalidations that were deferred during a tracked read.
func (c *conn) answered() {
	c.mu.Lock()
	late, all := c.late, c.lateAll
	c.answering, c.late, c.lateAll = false, nil, false
	c.mu.Unlock()
	if all || len(late) > 0 {
		slices.Sort(late)
		c.invalidate(c.tracking.redirect, slices.Compact(late))
	}
}

// invalidate sends an invalidation to the client or its redirect target. nil keys means all. It may be called from any goroutine.
func (c *conn) invalidate(redirect uint64, keys []string) {
	to := c
	if redirect != 0 {
		if to = c.s.clients.get(redirect); to == nil {
			if c.desc.isV3() {
				w := resp.Buffer{V3: true}
				w.Push(2)
				w.String("tracking-redir-broken")
				w.Int(int64(redirect))
				c.replies.Push(w.B)
			}
			return
		}
	}
	w := resp.Buffer{V3: to.desc.isV3()}
	switch {
	case w.V3:
		w.Push(2)
		w.String("invalidate")
	case redirect != 0 && c.s.bus.Has(listener{to}, invalidateChannel):
		w.Array(3)
		w.String("message")
		w.String(invalidateChannel)
	default:
		return // a RESP2 client can receive invalidations only by subscribing to their channel
	}
	if keys == nil {
		w.NullArray()
	} else {
		render.Strings(&w, keys)
	}
	to.replies.Push(w.B)
}

func cmdClientTracking(c *conn, a [][]byte) {
	old := &c.tracking
	var t tracking
	redirected := false
	for i := 3; i < len(a); i++ {
		more := i+1 < len(a)
		switch word := lower(a[i]); {
		case word == "redirect" && more:
			i++
			n, ok := resp.ParseInt(a[i])
			switch {
			case redirected:
				c.w.Error("ERR A client can only redirect to a single other client")
				return
			case !ok:
				c.w.Error(argv.ErrNotInteger)
				return
			case n < 1 || c.s.clients.get(uint64(n)) == nil:
				c.w.Error("ERR The client ID you want redirect to does not exist")
				return
			}
			redirected, t.redirect = true, uint64(n)
		case word == "bcast":
			t.bcast = true
		case word == "optin":
			t.optIn = true
		case word == "optout":
			t.optOut = true
		case word == "noloop":
			t.noLoop = cmp.Or(old.noLoop, new(origin.Client))
		case word == "prefix" && more:
			i++
			t.prefixes = append(t.prefixes, string(a[i]))
		default:
			c.w.Error(argv.ErrSyntax)
			return
		}
	}
	switch lower(a[2]) {
	case "on":
	case "off":
		c.endTracking()
		c.w.OK()
		return
	default:
		c.w.Error(argv.ErrSyntax)
		return
	}
	_, follows := c.s.backend.(KeyFollower)
	switch {
	case !t.bcast && len(t.prefixes) > 0:
		c.w.Error("ERR PREFIX option requires BCAST mode to be enabled")
	case old.on && old.bcast != t.bcast:
		c.w.Error("ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.")
	case t.bcast && (t.optIn || t.optOut):
		c.w.Error("ERR OPTIN and OPTOUT are not compatible with BCAST")
	case t.optIn && t.optOut:
		c.w.Error("ERR You can't specify both OPTIN mode and OPTOUT mode")
	case t.optIn && old.optOut, t.optOut && old.optIn:
		c.w.Error("ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.")
	case t.bcast && !follows:
		c.w.Error("ERR CLIENT TRACKING BCAST is not available here")
	case t.bcast && len(old.prefixes)+len(t.prefixes) > prefixesMax:
		c.w.Error("ERR a client may track at most " + itoa(prefixesMax) + " prefixes")
	default:
		if text := cmp.Or(overlap(old.prefixes, t.prefixes), c.s.upstream.RefuseTracking(t.bcast, t.prefixes, t.redirect != 0)); text != "" {
			c.w.Error(text)
			return
		}
		t.prefixes = slices.Concat(old.prefixes, t.prefixes)
		if t.bcast && !c.reserveNames(trackedNames, len(strings.Join(t.prefixes, ""))) {
			c.w.Error(errNamesLimit)
			return
		}
		slices.Sort(t.prefixes)
		t.on = true
		c.tracking = t
		if t.bcast || c.names[trackedNames] > 0 {
			c.s.trackers.mu.Lock()
			c.s.trackers.ofLocked(c)
			c.s.trackers.mu.Unlock()
		}
		c.describeTracking()
		c.w.OK()
	}
}

// prefixesMax bounds the prefixes of one client: each changed key is compared with all of them.
const prefixesMax = 64

// overlap returns Valkey's error if one prefix is a prefix of another, or "".
func overlap(old, given []string) string {
	both := func(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }
	for i, p := range given {
		for _, o := range old {
			if both(p, o) {
				return "ERR Prefix '" + p + "' overlaps with an existing prefix '" + o + "'. Prefixes for a single client must not overlap."
			}
		}
		for _, o := range given[i+1:] {
			if both(p, o) {
				return "ERR Prefix '" + p + "' overlaps with another provided prefix '" + o + "'. Prefixes for a single client must not overlap."
			}
		}
	}
	return ""
}

func (c *conn) endTracking() {
	if c.tracking.on {
		c.s.trackers.remove(c)
	}
	c.tracking = tracking{}
	c.reserveNames(trackedNames, 0)
	c.describeTracking()
}

func (c *conn) describeTracking() {
	t := &c.tracking
	flags := ""
	if t.bcast {
		flags = "tB"
	} else if t.on {
		flags = "t"
	}
	c.desc.set(func(d *description) { d.flags, d.redirect = flags, t.target() })
}

func cmdClientTrackingInfo(c *conn, _ [][]byte) {
	t := &c.tracking
	flags := []string{"off"}
	if t.on {
		flags[0] = "on"
		for _, f := range []struct {
			set  bool
			name string
		}{{t.bcast, "bcast"}, {t.optIn, "optin"}, {t.cachingSet && t.caching, "caching-yes"}, {t.optOut, "optout"}, {t.cachingSet && !t.caching, "caching-no"},
			{t.noLoop != nil, "noloop"}, {t.redirect != 0 && c.s.clients.get(t.redirect) == nil, "broken_redirect"}} {
			if f.set {
				flags = append(flags, f.name)
			}
		}
	}
	render.Map(&c.w,
		"flags", func() { render.StringSet(&c.w, flags) },
		"redirect", t.target(),
		"prefixes", t.prefixes)
}

func cmdClientGetRedir(c *conn, _ [][]byte) { c.w.Int(c.tracking.target()) }

// target returns the ID of the client that receives this client's cache invalidations: 0 for itself, or -1 if tracking is off.
func (t *tracking) target() int64 {
	if !t.on {
		return -1
	}
	return int64(t.redirect)
}

// tracked reports whether CLIENT TRACKING applies to the current command's reads. It clears the CLIENT CACHING choice, which holds for one
// command.
func (t *tracking) tracked() bool {
	if !t.on || t.bcast {
		return false
	}
	tracked := !t.optIn
	if t.cachingSet {
		tracked, t.cachingSet = t.caching, false
	}
	return tracked
}
