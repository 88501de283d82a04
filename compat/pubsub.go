package compat

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/limits"
)

// Broadcaster carries messages to the front ends of the other nodes. A Backend that is one makes PUBLISH reach the
// subscribers of all nodes; *raft.Node is one.
type Broadcaster interface {
	// Broadcast hands payload to every other node that can be reached, and returns their answers.
	Broadcast(ctx context.Context, payload []byte) [][]byte
	// OnBroadcast sets what answers the payloads of other nodes.
	OnBroadcast(answer func(payload []byte) []byte)
}

// broadcastTimeout bounds how long PUBLISH waits for another node. Pub/sub promises nothing to those who are not there.
const broadcastTimeout = 500 * time.Millisecond

// The three kinds of subscription.
const (
	subChannel = iota
	subPattern
	subShard
	subKinds
)

var subWords = [subKinds][3]string{
	subChannel: {"subscribe", "unsubscribe", "message"},
	subPattern: {"psubscribe", "punsubscribe", "pmessage"},
	subShard:   {"ssubscribe", "sunsubscribe", "smessage"},
}

// bus knows who has subscribed to what on this node.
type bus struct {
	mu   sync.RWMutex
	subs [subKinds]map[string]map[*conn]struct{}
	// members are the connections with any subscription.
	members map[*conn]struct{}
}

func (b *bus) init() {
	for i := range b.subs {
		b.subs[i] = map[string]map[*conn]struct{}{}
	}
	b.members = map[*conn]struct{}{}
}

// subscriber is what one connection has subscribed to.
type subscriber struct {
	names [subKinds]map[string]struct{}
}

func (s *subscriber) count() int {
	if s == nil {
		return 0
	}
	return len(s.names[subChannel]) + len(s.names[subPattern]) + len(s.names[subShard])
}

// number is what a confirmation tells: shard channels count apart.
func (s *subscriber) number(kind int) int64 {
	if kind == subShard {
		return int64(len(s.names[subShard]))
	}
	return int64(len(s.names[subChannel]) + len(s.names[subPattern]))
}

// within reports whether a user may hear all of it; nil may hear nothing.
func (s *subscriber) within(u *acl.User) bool {
	if u == nil {
		return false
	}
	for kind := range s.names {
		for name := range s.names[kind] {
			if !u.MayReceive(name, kind == subPattern) {
				return false
			}
		}
	}
	return true
}

// subscriptionsMax bounds the subscriptions of one connection.
const subscriptionsMax = 10000

func (b *bus) add(c *conn, kind int, name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	set := b.subs[kind][name]
	if set == nil {
		set = map[*conn]struct{}{}
		b.subs[kind][name] = set
	}
	set[c] = struct{}{}
	b.members[c] = struct{}{}
}

func (b *bus) remove(c *conn, kind int, name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.removeLocked(c, kind, name)
}

func (b *bus) removeLocked(c *conn, kind int, name string) {
	if set := b.subs[kind][name]; set != nil {
		delete(set, c)
		if len(set) == 0 {
			delete(b.subs[kind], name)
		}
	}
}

// leave ends all subscriptions of a connection.
func (b *bus) leave(c *conn) {
	if c.subs == nil {
		return
	}
	c.remember(subscribedNames, 0)
	b.mu.Lock()
	defer b.mu.Unlock()
	for kind := range c.subs.names {
		for name := range c.subs.names[kind] {
			b.removeLocked(c, kind, name)
		}
	}
	delete(b.members, c)
	c.subs = nil
}

// outdated returns the clients that have subscribed to what their users, who have changed, may not hear any more.
func (b *bus) outdated(changed map[string]*acl.User) []*conn {
	b.mu.RLock()
	defer b.mu.RUnlock()
	var out []*conn
	for kind := range b.subs {
		for name, set := range b.subs[kind] {
			for c := range set {
				if u := changed[c.desc.userName()]; u != nil && !u.MayReceive(name, kind == subPattern) {
					out = append(out, c)
				}
			}
		}
	}
	return out
}

func (b *bus) clients() int {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return len(b.members)
}

func (b *bus) sizes() (channels, patterns, shard int) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return len(b.subs[subChannel]), len(b.subs[subPattern]), len(b.subs[subShard])
}

// matching returns what is subscribed to and matches. Matching may take long, and holds up nobody.
func (b *bus) matching(kind int, matches func(name string) bool) []string {
	b.mu.RLock()
	names := slices.Collect(maps.Keys(b.subs[kind]))
	b.mu.RUnlock()
	return slices.DeleteFunc(names, func(name string) bool { return !matches(name) })
}

// deliver hands a message to the subscribers of this node and returns their number.
func (b *bus) deliver(shard bool, channel, message string) int {
	var patterns []string
	if !shard {
		patterns = b.matching(subPattern, func(pattern string) bool { return acl.Match(pattern, channel) })
	}
	b.mu.RLock()
	defer b.mu.RUnlock()
	n := 0
	kind := subChannel
	if shard {
		kind = subShard
	}
	send := func(set map[*conn]struct{}, words ...string) {
		var forms [2][]byte
		for c := range set {
			v3 := 0
			if c.desc.isV3() {
				v3 = 1
			}
			if forms[v3] == nil {
				w := resp.Buffer{V3: v3 == 1}
				w.Push(len(words))
				for _, word := range words {
					w.String(word)
				}
				forms[v3] = w.B
			}
			c.push(forms[v3])
			n++
		}
	}
	if set := b.subs[kind][channel]; set != nil {
		send(set, subWords[kind][2], channel, message)
	}
	for _, pattern := range patterns {
		send(b.subs[subPattern][pattern], "pmessage", pattern, channel, message)
	}
	return n
}

func (d *description) userName() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.user
}

func (d *description) isV3() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.proto == 3
}

// publish hands a message to the subscribers of all nodes.
func (s *Server) publish(shard bool, channel, message []byte) int {
	n := s.bus.deliver(shard, string(channel), string(message))
	others, ok := s.backend.(Broadcaster)
	if !ok {
		return n
	}
	payload := make([]byte, 0, len(channel)+len(message)+12)
	kind := byte(subChannel)
	if shard {
		kind = subShard
	}
	payload = append(payload, kind)
	payload = binary.AppendUvarint(payload, uint64(len(channel)))
	payload = append(append(payload, channel...), message...)
	ctx, cancel := context.WithTimeout(context.Background(), broadcastTimeout)
	defer cancel()
	for _, answer := range others.Broadcast(ctx, payload) {
		if there, k := binary.Uvarint(answer); k > 0 && there < 1<<31 {
			n += int(there)
		}
	}
	return n
}

// received takes a message that was published on another node.
func (s *Server) received(payload []byte) []byte {
	if len(payload) < 2 {
		return nil
	}
	size, k := binary.Uvarint(payload[1:])
	if k <= 0 || size > uint64(len(payload)-1-k) {
		return nil
	}
	rest := payload[1+k:]
	n := s.bus.deliver(payload[0] == subShard, string(rest[:size]), string(rest[size:]))
	return binary.AppendUvarint(nil, uint64(n))
}

func subscribe(kind int) func(c *conn, a [][]byte) {
	return func(c *conn, a [][]byte) {
		if c.subs == nil {
			c.subs = &subscriber{}
		}
		if c.subs.count()+len(a)-1 > subscriptionsMax {
			c.w.Error("ERR a connection may have " + itoa(subscriptionsMax) + " subscriptions")
			return
		}
		bytes, most := c.names[subscribedNames], c.names[subscribedNames]
		for _, arg := range a[1:] {
			most += len(arg)
		}
		if !c.remember(subscribedNames, most) {
			c.w.Error(errRemembered)
			return
		}
		for _, arg := range a[1:] {
			name := string(arg)
			if c.subs.names[kind] == nil {
				c.subs.names[kind] = map[string]struct{}{}
			}
			if _, ok := c.subs.names[kind][name]; !ok {
				bytes += len(name)
			}
			c.subs.names[kind][name] = struct{}{}
			c.w.Push(3)
			c.w.String(subWords[kind][0])
			c.w.String(name)
			c.w.Int(c.subs.number(kind))
			// The confirmation goes out before any message.
			c.emitConfirmation()
			c.s.bus.add(c, kind, name)
		}
		c.remember(subscribedNames, bytes)
		c.describeSubscriptions()
		if c.s.usersRev.Load() != c.usersRev && !c.subs.within(c.s.users.Get(c.user.Name)) {
			c.finish("permission") // taken away meanwhile, before there was a subscription to be ended
		}
	}
}

// emitConfirmation takes the confirmation of a subscription, unless it is part of a transaction's reply.
func (c *conn) emitConfirmation() {
	if c.inExec {
		return
	}
	c.settle()
	c.emit()
}

func unsubscribe(kind int) func(c *conn, a [][]byte) {
	return func(c *conn, a [][]byte) {
		var names []string
		for _, arg := range a[1:] {
			names = append(names, string(arg))
		}
		if len(a) == 1 && c.subs != nil {
			names = slices.Sorted(maps.Keys(c.subs.names[kind]))
		}
		confirm := func(name string, null bool) {
			c.w.Push(3)
			c.w.String(subWords[kind][1])
			if null {
				c.w.Null()
			} else {
				c.w.String(name)
			}
			n := int64(0)
			if c.subs != nil {
				n = c.subs.number(kind)
			}
			c.w.Int(n)
		}
		if len(names) == 0 {
			confirm("", true)
			return
		}
		for _, name := range names {
			if c.subs != nil {
				if _, ok := c.subs.names[kind][name]; ok {
					c.remember(subscribedNames, c.names[subscribedNames]-len(name))
				}
				delete(c.subs.names[kind], name)
				c.s.bus.remove(c, kind, name)
			}
			confirm(name, false)
		}
		c.describeSubscriptions()
	}
}

func (c *conn) describeSubscriptions() {
	var n [subKinds]int
	if c.subs != nil {
		for kind := range n {
			n[kind] = len(c.subs.names[kind])
		}
		if c.subs.count() == 0 {
			c.s.bus.leave(c)
		}
	}
	c.desc.set(func(d *description) { d.sub, d.psub, d.ssub = n[subChannel], n[subPattern], n[subShard] })
}

// publishCommand answers PUBLISH. A message never overtakes the writes that stand before it in the pipeline.
func publishCommand(shard bool) func(c *conn, a [][]byte) {
	return func(c *conn, a [][]byte) {
		if len(a[1])+len(a[2]) > limits.BroadcastBytesMax {
			c.w.Error("ERR a message to subscribers may have " + itoa(limits.BroadcastBytesMax) + " bytes with its channel")
			return
		}
		c.settle()
		c.w.Int(int64(c.s.publish(shard, a[1], a[2])))
	}
}

func pubsubChannels(kind int) func(c *conn, a [][]byte) {
	return func(c *conn, a [][]byte) {
		if len(a) > 3 {
			c.w.Error(subcommandSyntax(a))
			return
		}
		pattern := "*"
		if len(a) == 3 {
			pattern = string(a[2])
		}
		names := c.s.bus.matching(kind, func(name string) bool { return acl.Match(pattern, name) })
		slices.Sort(names)
		c.w.Array(len(names))
		for _, n := range names {
			c.w.String(n)
		}
	}
}

func pubsubNumSub(kind int) func(c *conn, a [][]byte) {
	return func(c *conn, a [][]byte) {
		b := &c.s.bus
		b.mu.RLock()
		defer b.mu.RUnlock()
		c.w.Array(2 * (len(a) - 2))
		for _, name := range a[2:] {
			c.w.Bulk(name)
			c.w.Int(int64(len(b.subs[kind][string(name)])))
		}
	}
}

func cmdPubsubNumPat(c *conn, _ [][]byte) {
	_, patterns, _ := c.s.bus.sizes()
	c.w.Int(int64(patterns))
}
