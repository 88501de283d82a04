package proxy

import (
	"context"
	"errors"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/compat/resp"
)

// routes is an immutable slot map of a cluster.
type routes struct {
	shards []string // addresses of primaries
	slot   [slotCount]uint16
	// patched is set if MOVED redirections have modified this slot map since it was fetched from the cluster.
	patched bool
}

// noShard marks an unassigned slot.
const noShard = math.MaxUint16

// RetryAfter is the minimum interval between requests for the slot map, whether or not the last one succeeded.
const RetryAfter = time.Second

// hopsMax bounds the redirections that a command follows.
const hopsMax = 16

// LoadShards finds out whether the upstream is a cluster. It must have succeeded before a Client sends anything.
func (p *Pool) LoadShards(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.fetchRoutes(ctx)
}

// fetchRoutes fetches the slot map. p.mu must be held.
func (p *Pool) fetchRoutes(ctx context.Context) error {
	var known []string
	old := p.routes.Load()
	if old != nil {
		known = old.shards
	}
	p.asked = time.Now()
	shards, err := p.Shards(ctx, known)
	if err != nil || shards == nil {
		return err
	}
	r := &routes{}
	for i := range r.slot {
		r.slot[i] = noShard
	}
	slices.SortFunc(shards, func(a, b Shard) int { return strings.Compare(a.Addr, b.Addr) })
	for i, s := range shards {
		r.shards = append(r.shards, s.Addr)
		for _, span := range s.Slots {
			for n := max(span[0], 0); n <= min(span[1], slotCount-1); n++ {
				r.slot[n] = uint16(i)
			}
		}
	}
	if old == nil || old.patched || old.slot != r.slot || !slices.Equal(old.shards, r.shards) {
		p.routes.Store(r)
	}
	return nil
}

// refresh fetches the slot map, at most once per RetryAfter.
func (p *Pool) refresh() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.asked) < RetryAfter {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), DialTimeout)
	defer cancel()
	return p.fetchRoutes(ctx)
}

// moved updates the slot map after a MOVED redirection.
func (p *Pool) moved(slot int, addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.routes.Load()
	if n := old.slot[slot]; n != noShard && old.shards[n] == addr {
		return
	}
	r := &routes{shards: old.shards, slot: old.slot, patched: true}
	i := slices.Index(r.shards, addr)
	if i < 0 {
		i = len(r.shards)
		r.shards = append(slices.Clone(r.shards), addr)
	}
	r.slot[slot] = uint16(i)
	p.routes.Store(r)
}

// Clustered reports whether the upstream is known to be in cluster mode.
func (p *Pool) Clustered() bool { return p.routes.Load() != nil }

// errUnserved means that a key's slot is unassigned.
var errUnserved = errors.New("no shard serves the slot of the key")

// sessionOf returns the client's connection to the shard that owns a hash slot. For -1 (no keys), each client always uses the same shard.
func (c *Client) sessionOf(slot int) (*session, error) {
	if c.v3.Load() != c.conn.V3() {
		c.v3.Store(c.conn.V3())
	}
	if c.one != nil && !c.one.isClosed() {
		return c.one, nil
	}
	if !c.p.Clustered() {
		if !c.own {
			c.conn.Settle() // commands already sent on the shared connection must finish first
			c.leaveShared()
			c.own = true
		}
		u, err := c.sessionAt("")
		if err == nil {
			c.one = u
		}
		return u, err
	}
	c.adoptRoutes()
	u, err := c.shardOf(slot)
	if err != nil {
		// The shard may have failed over, so refresh the slot map.
		if again := c.p.refresh(); again != nil {
			return nil, err
		}
		c.adoptRoutes()
		u, err = c.shardOf(slot)
	}
	return u, err
}

func (c *Client) shardOf(slot int) (*session, error) {
	r := c.routes
	if slot < 0 {
		return c.sessionAt(r.shards[c.id%uint64(len(r.shards))])
	}
	if r.slot[slot] == noShard {
		return nil, errUnserved
	}
	return c.sessionAt(r.shards[r.slot[slot]])
}

// adoptRoutes switches the client to the newest slot map. It first waits for all outstanding replies, so that a command cannot overtake a
// redirected one on the same key.
func (c *Client) adoptRoutes() {
	r := c.p.routes.Load()
	if c.routes == r {
		return
	}
	if r.patched && c.p.refresh() == nil {
		r = c.p.routes.Load()
	}
	if c.routes != nil {
		c.conn.Settle()
	}
	c.routes = r
}

// follow handles a MOVED or ASK reply by resending the command. It returns false if the redirection must be passed to the client instead.
func (u *session) follow(w *pendingReply) bool {
	sent, c := w.sent, u.c
	words := strings.Fields(sent.redirect)
	sent.redirect = ""
	if len(words) != 3 || sent.merger != nil || sent.hops >= hopsMax || !c.p.Clustered() {
		return false
	}
	slot, err := strconv.Atoi(words[1])
	if err != nil || slot < 0 || slot >= slotCount {
		return false
	}
	host, port, err := net.SplitHostPort(words[2])
	if err != nil {
		return false
	}
	if host == "" { // an empty host in a redirection means the server that sent it
		host, _, _ = net.SplitHostPort(u.addr)
	}
	addr := net.JoinHostPort(host, port)
	if words[0] == "MOVED" {
		c.p.moved(slot, addr)
	}
	if sent.watched {
		// The transaction was redirected to a shard that does not have the client's WATCH, so abort it as if the watched keys had changed.
		null := resp.Buffer{V3: sent.v3}
		null.NullArray()
		if w.s.Fill(null.B) {
			c.conn.Flush()
		}
		return true
	}
	sent.hops++
	next := pendingReply{s: w.s, sent: sent}
	to, err := c.sessionAt(addr)
	refusal := errNotSent
	if err != nil {
		refusal = "-ERR the upstream's shard " + addr + " cannot be reached, nothing was done: " + oneLine(err.Error()) + "\r\n"
	} else if to.enqueueRedirected(words[0] == "ASK", next) {
		to.send()
		c.conn.Recheck() // the new connection's reader may be blocked waiting for the client
		return true
	}
	c.fail(&next, refusal)
	return true
}

// enqueueRedirected enqueues a redirected command. With asking it first sends ASKING and discards the reply. One ASKING covers a whole
// transaction.
func (u *session) enqueueRedirected(asking bool, w pendingReply) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.closed {
		return false
	}
	u.switchProtocol(&w)
	if asking {
		u.waiting = append(u.waiting, pendingReply{})
		u.out.Raw([]byte("*1\r\n$6\r\nASKING\r\n"))
	}
	w.sent.left = w.sent.replies
	u.kept += len(w.sent.raw)
	u.subscribing = u.subscribing || w.sent.sub != ""
	u.waiting = append(u.waiting, w)
	u.out.Raw(w.sent.raw)
	return true
}

// serving returns the shards that have slots.
func (r *routes) serving() []int {
	has := make([]bool, len(r.shards))
	for _, n := range r.slot {
		if n != noShard {
			has[n] = true
		}
	}
	var list []int
	for i, ok := range has {
		if ok {
			list = append(list, i)
		}
	}
	return list
}
