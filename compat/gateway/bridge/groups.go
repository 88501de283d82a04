package bridge

import (
	"context"
	"fmt"
	"maps"
	"math"
	"strconv"
	"strings"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/compat/gateway/internal/tuple"
	"tercet.dev/tercet/engine/proto"
)

// copyGroups copies the source's consumer groups: their positions and their pending entries, with owners, idle times and delivery counts.
// Entries that are no longer pending at the source are acknowledged. It leaves alone groups that exist only at the destination, and groups
// that a consumer has read from there.
func (b *Bridge) copyGroups(ctx context.Context) error {
	groups, err := b.groups(ctx, b.from, b.o.Stream)
	if err != nil || len(groups) == 0 {
		return err
	}
	list, err := b.groups(ctx, b.to, b.o.Copy)
	if err != nil {
		return err
	}
	there := make(map[string]groupInfo, len(list))
	for _, g := range list {
		there[g.name] = g
	}
	for _, g := range groups {
		if err := b.copyGroup(ctx, g, there); err != nil {
			return fmt.Errorf("group %s: %w", g.name, err)
		}
	}
	return nil
}

// groupInfo is a line of XINFO GROUPS.
type groupInfo struct{ name, position, read string }

func (b *Bridge) groups(ctx context.Context, side *gateway.Upstream, stream string) ([]groupInfo, error) {
	rows, err := b.do(ctx, side, "XINFO GROUPS", stream).ToArray()
	if err != nil {
		if missing(err) {
			return nil, nil
		}
		return nil, err
	}
	var out []groupInfo
	for _, row := range rows {
		m, err := row.ToMap()
		if err != nil {
			return nil, err
		}
		var g groupInfo
		text := func(name string) string {
			v := m[name]
			if n, err := v.ToInt64(); err == nil {
				return strconv.FormatInt(n, 10)
			}
			s, _ := v.ToString()
			return s
		}
		g.name, g.position, g.read = text("name"), text("last-delivered-id"), text("entries-read")
		out = append(out, g)
	}
	return out, nil
}

// pending is a row of the extended form of XPENDING. consumer is empty for a message leased over HTTP, because source and destination use
// different consumer names for those leases, and the leases are not carried over.
type pending struct {
	id, consumer string
	idle, count  int64
}

// pageSize limits the pending entries per XPENDING call and the changes per transaction.
const pageSize = 1000

// command is a Valkey command that changes a consumer group at the destination.
type command struct {
	words []string // command and subcommand
	args  []string // arguments after the key
}

// changes collects the commands that make a destination group match the source's.
type changes struct {
	b     *Bridge
	group string
	// first holds the commands that create the group or set its position, and rest the XACK, XCLAIM and XNACK commands. The order of
	// execution is first, the import of HTTP leases, then rest.
	first, rest []command
	// held lists the HTTP leases to import, as pairs of entry ID and delivery count.
	held []string
}

func (c *changes) size() int { return len(c.first) + len(c.held)/2 + len(c.rest) }

func (c *changes) clear() { c.first, c.held, c.rest = c.first[:0], c.held[:0], c.rest[:0] }

// ack queues the command that acknowledges a pending entry at the destination.
func (c *changes) ack(p pending) {
	if p.consumer == "" && !c.b.toTercet {
		c.held = append(c.held, p.id, "-1")
		return
	}
	c.rest = append(c.rest, command{[]string{"XACK"}, []string{c.group, p.id}})
}

// hold queues the command that adds a source entry to the destination group's pending entries list, with the same consumer, idle time and
// delivery count. An entry that was leased over HTTP keeps only its delivery count, and can be delivered again at once.
func (c *changes) hold(p pending) {
	count := strconv.FormatInt(p.count, 10)
	switch {
	case p.consumer != "":
		c.rest = append(c.rest, command{[]string{"XCLAIM"}, []string{c.group, p.consumer, "0", p.id, "IDLE", strconv.FormatInt(p.idle, 10),
			"RETRYCOUNT", count, "FORCE", "JUSTID"}})
	case c.b.toTercet:
		c.rest = append(c.rest, command{[]string{"XNACK"}, []string{c.group, "SILENT", "IDS", "1", p.id, "RETRYCOUNT", count, "FORCE"}})
	default:
		c.held = append(c.held, p.id, count)
	}
}

func (c *changes) build(client valkey.Client) []valkey.Completed {
	stream := c.b.o.Copy
	cmds := make([]valkey.Completed, 0, len(c.first)+len(c.rest)+1)
	add := func(list []command) {
		for _, k := range list {
			cmds = append(cmds, client.B().Arbitrary(k.words...).Keys(stream).Args(k.args...).Build())
		}
	}
	add(c.first)
	if len(c.held) > 0 {
		cmds = append(cmds, gateway.Hold(client.B(), stream, c.group, c.b.o.Consumer, c.held))
	}
	add(c.rest)
	return cmds
}

func (b *Bridge) copyGroup(ctx context.Context, g groupInfo, theirs map[string]groupInfo) error {
	name := groupName(g.name)
	if b.Own[name] {
		return nil
	}
	old, exists := theirs[g.name]
	if given, ok := b.Groups[name]; ok && exists && less(given, old.position) {
		b.log.Warn("the group has consumers at the destination: its state is no longer copied", "group", g.name)
		next := b.record
		next.Own = with(b.Own, name, true)
		return b.saveRecord(ctx, next)
	}
	position, read := g.position, g.read
	if less(b.LastID, position) {
		position, read = b.LastID, "" // the group's position at the destination must not be ahead of the last entry copied
	}
	todo := changes{b: b, group: g.name}
	if !exists || old.position != position || read != "" && old.read != read {
		args := []string{g.name, position}
		words := []string{"XGROUP", "SETID"}
		if !exists {
			words[1] = "CREATE"
			args = append(args, "MKSTREAM")
		}
		if read != "" {
			args = append(args, "ENTRIESREAD", read)
		}
		todo.first = append(todo.first, command{words, args})
	}
	flush := func(least int) error {
		if n := todo.size(); n <= least && (least > 0 || b.Groups[name] == position && n == 0) {
			return nil
		}
		next := b.record
		next.Groups = with(b.Groups, name, position)
		results, err := b.transact(ctx, next, todo.build)
		if err != nil {
			return err
		}
		for _, r := range results {
			if err := r.Error(); err != nil {
				return err
			}
		}
		todo.clear()
		return nil
	}
	here, err := newPages(ctx, b, b.from, b.fromTercet, b.o.Stream, g.name)
	if err != nil {
		return err
	}
	there := &pages{}
	if exists {
		if there, err = newPages(ctx, b, b.to, b.toTercet, b.o.Copy, g.name); err != nil {
			return err
		}
	}
	// Both lists are sorted by ID, so merge them to find the differences.
	for here.ok || there.ok {
		switch {
		case !here.ok || there.ok && less(there.at.id, here.at.id):
			todo.ack(there.at)
			err = there.advance(ctx)
		default:
			same := there.ok && there.at.id == here.at.id
			if !less(b.LastID, here.at.id) && (!same || there.at.consumer != here.at.consumer || there.at.count != here.at.count) {
				if same && there.at.consumer == "" && here.at.consumer != "" {
					todo.ack(there.at)
				}
				todo.hold(here.at)
			}
			if same {
				if err := there.advance(ctx); err != nil {
					return err
				}
			}
			err = here.advance(ctx)
		}
		if err == nil {
			err = flush(pageSize)
		}
		if err != nil {
			return err
		}
	}
	return flush(0)
}

// with returns a copy of m, which may be nil, with key set to value.
func with[V any](m map[string]V, key string, value V) map[string]V {
	out := maps.Collect(maps.All(m))
	out[key] = value
	return out
}

// pages iterates over a group's pending entries, a page at a time.
type pages struct {
	b          *Bridge
	side       *gateway.Upstream
	key, group string
	queue      string // this server's consumer name for HTTP leases
	list       []pending
	more       bool
	at         pending
	ok         bool
}

// newPages returns an iterator at the first pending entry of a group. tercet says whether side is a Tercet cluster.
func newPages(ctx context.Context, b *Bridge, side *gateway.Upstream, tercet bool, key, group string) (*pages, error) {
	p := &pages{b: b, side: side, key: key, group: group, queue: b.o.Consumer, more: true}
	if tercet {
		p.queue = proto.HTTPConsumer // a Tercet cluster uses this reserved consumer name for HTTP leases
	}
	return p, p.fetch(ctx, "-")
}

func (p *pages) fetch(ctx context.Context, from string) error {
	rows, err := p.b.do(ctx, p.side, "XPENDING", p.key, p.group, from, "+", strconv.Itoa(pageSize)).ToArray()
	if err != nil {
		return err
	}
	p.list = p.list[:0]
	for _, row := range rows {
		var e pending
		if err := tuple.Of(row.ToArray()).Scan("XPENDING", &e.id, &e.consumer, &e.idle, &e.count); err != nil {
			return err
		}
		e.count = min(e.count, math.MaxUint32) // XNACK FATAL sets a count too large for a Lua number
		if e.consumer == p.queue || e.consumer == proto.HTTPConsumer {
			e.consumer = ""
		}
		p.list = append(p.list, e)
	}
	p.more = len(rows) == pageSize
	return p.advance(ctx)
}

func (p *pages) advance(ctx context.Context) error {
	if len(p.list) == 0 {
		last := p.at.id
		if p.more && p.ok {
			p.more = false
			return p.fetch(ctx, "("+last)
		}
		p.ok = false
		return nil
	}
	p.at, p.list, p.ok = p.list[0], p.list[1:], true
	return nil
}

// less reports whether stream ID a is lower than b.
func less(a, b string) bool {
	ams, aseq := split(a)
	bms, bseq := split(b)
	return ams < bms || ams == bms && aseq < bseq
}

func split(id string) (ms, seq uint64) {
	a, s, _ := strings.Cut(id, "-")
	ms, _ = strconv.ParseUint(a, 10, 64)
	seq, _ = strconv.ParseUint(s, 10, 64)
	return ms, seq
}
