package proxy

import (
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/resp"
)

// Send sends a command to the shard that owns slot, which is -1 for a command without keys.
func (c *Client) Send(args [][]byte, slot int, after []byte) {
	u, err := c.sessionOf(slot)
	if err != nil {
		c.Unreachable(err)
		return
	}
	c.sendTo(u, args, 1, after)
}

// sendTo sends a command on one session. replies is 1, or -1 for a command answered by push messages. after is sent to the client after the
// reply.
func (c *Client) sendTo(u *session, args [][]byte, replies int, after []byte) {
	full := u.prepare()
	c.p.Passed(1)
	var raw resp.Buffer
	var w *pendingReply
	if u.addr != "" {
		appendCommand(&raw, args)
	}
	switch {
	case replies > 0:
		w = &pendingReply{s: c.conn.NextReply(after)}
		if u.addr != "" {
			w.sent = &sentCommand{raw: raw.B, replies: 1}
		} else if s := selectionOf(args); s != nil {
			w.sent = &sentCommand{replies: 1, selects: s}
		}
	case command.Is(args[0], "ping"):
		w = &pendingReply{sent: &sentCommand{replies: 1, sub: "pong"}}
	// Expect no reply for an unsubscribe from all channels: it cannot fail, and has an unknown number of confirmations.
	case len(args) == 1 && strings.Contains(command.Lower(args[0]), "unsub"):
	default:
		w = &pendingReply{sent: &sentCommand{raw: raw.B, replies: max(len(args)-1, 1), sub: command.Lower(args[0])}}
	}
	if raw.B != nil {
		c.deliver(u, nil, raw.B, w)
	} else {
		c.deliver(u, args, nil, w)
	}
	if full {
		u.send()
	}
}

// deliver enqueues a command, or replies with an error if the session is closed.
func (c *Client) deliver(u *session, args [][]byte, raw []byte, w *pendingReply) {
	switch {
	case u.enqueue(args, raw, w):
	case w == nil:
		c.conn.Push([]byte(errNotSent))
	default:
		c.fail(w, errNotSent)
	}
}

// Exec sends a transaction to the upstream. after is sent to the client right after the reply.
func (c *Client) Exec(t *Transaction, after []byte) {
	watched := c.watch
	c.watch = nil
	var u *session
	var err error
	if t.commands == 0 {
		t.raw.Array(1)
		t.raw.String("MULTI")
		u = watched
	} else if u, err = c.sessionOf(t.Slot()); err != nil {
		c.Unreachable(err)
		return
	}
	if watched != nil && (u != watched || u.isClosed()) {
		// The client's WATCH was on another shard or on a lost connection, so abort EXEC as if the watched keys had changed.
		if !watched.isClosed() {
			watched.enqueue([][]byte{[]byte("UNWATCH")}, nil, &pendingReply{})
			watched.send()
		}
		c.conn.Respond((*resp.Buffer).NullArray)
		return
	}
	t.raw.Array(1)
	t.raw.String("EXEC")
	u.prepare()
	sent := &sentCommand{raw: t.raw.B, replies: t.commands + 2, watched: watched != nil, v3: c.conn.V3(), selects: t.selects}
	c.p.Passed(t.commands)
	c.deliver(u, nil, sent.raw, &pendingReply{s: c.conn.NextReply(after), sent: sent})
}

// waitChannel is the channel for Wait's dummy PUBLISH.
const waitChannel = "tercet:wait"

// Wait forwards WAIT or WAITAOF. They cover only their own connection's writes, but the client may have written over a shared or since
// broken connection. So Wait first sends a dummy PUBLISH: a replica that has it also has all earlier writes.
func (c *Client) Wait(args [][]byte) {
	u, err := c.sessionOf(-1)
	if err != nil {
		c.Unreachable(err)
		return
	}
	u.prepare()
	c.p.Passed(1)
	var raw resp.Buffer
	appendCommand(&raw, [][]byte{[]byte("PUBLISH"), []byte(waitChannel), nil})
	appendCommand(&raw, args)
	c.deliver(u, nil, raw.B, &pendingReply{s: c.conn.NextReply(nil), sent: &sentCommand{raw: raw.B, replies: 2, strict: true}})
}

// Watch forwards WATCH and waits for the reply, because Exec must know which session holds the watch.
func (c *Client) Watch(args [][]byte, slot int) {
	u, err := c.sessionOf(slot)
	switch {
	case err != nil:
		c.Unreachable(err)
		return
	case c.watch != nil && c.watch != u && !c.watch.isClosed():
		c.conn.Respond(func(w *resp.Buffer) { w.Error("CROSSSLOT Watched keys must be on the same shard") })
		return
	case c.watch != nil && c.watch != u:
		// The connection that held the client's earlier WATCH was lost. Reply OK, but leave c.watch pointing to it, so that EXEC aborts.
		c.conn.Respond((*resp.Buffer).OK)
		return
	}
	u.prepare()
	var raw resp.Buffer
	appendCommand(&raw, args)
	sent := &sentCommand{raw: raw.B, replies: 1, at: u}
	c.deliver(u, nil, raw.B, &pendingReply{s: c.conn.NextReply(nil), sent: sent})
	if c.conn.Settle() {
		c.watch = sent.at
	}
}

// Unwatch ends the current WATCH, if any.
func (c *Client) Unwatch() {
	if u := c.watch; u != nil {
		c.watch = nil
		u.enqueue([][]byte{[]byte("UNWATCH")}, nil, &pendingReply{})
	}
}

// Unreachable replies to the current command that the upstream cannot be reached.
func (c *Client) Unreachable(err error) {
	c.p.Refused(1)
	c.conn.Refuse(c.unreachableText(err))
}

func (c *Client) unreachableText(err error) string {
	return "ERR the upstream " + c.p.Upstream.String() + " cannot be reached: " + oneLine(err.Error())
}

var oneLine = strings.NewReplacer("\r", " ", "\n", " ").Replace

// Subscribe forwards a subscribe or unsubscribe command, whose replies are push messages.
func (c *Client) Subscribe(name string, args [][]byte, slot int) {
	c.subscribing = true
	sharded := name == "ssubscribe" || name == "sunsubscribe"
	clustered := c.p.Clustered()
	if !sharded || !clustered {
		slot = -1 // any shard will do, because non-sharded pub/sub messages reach all of them
	}
	if sharded && clustered && slot < 0 {
		// SUNSUBSCRIBE without channels goes to every shard with subscriptions.
		any := false
		for _, u := range c.allSessions() {
			if u.subscribed() {
				any = true
				c.sendTo(u, args, -1, nil)
			}
		}
		if any {
			return
		}
	}
	u, err := c.channels, error(nil)
	if u == nil || u.isClosed() || slot >= 0 {
		if u, err = c.sessionOf(slot); err != nil {
			c.Unreachable(err)
			return
		}
	}
	if slot < 0 {
		c.channels = u
	}
	u.mu.Lock()
	u.subscribing = true
	u.mu.Unlock()
	c.sendTo(u, args, -1, nil)
}

// SendKeyless sends a command without keys to all shards if everywhere is set, and otherwise to one. policy is the response policy for
// merging the replies.
func (c *Client) SendKeyless(name string, args [][]byte, everywhere bool, policy string) {
	switch {
	case name == "select" && (len(args) != 2 || string(args[1]) != "0"):
		c.conn.Respond(func(w *resp.Buffer) { w.Error("ERR SELECT is not allowed in cluster mode") })
		return
	case name == "scan":
		c.scan(args)
		return
	case !everywhere:
		c.Send(args, -1, nil)
		return
	}
	if _, err := c.sessionOf(-1); err != nil {
		c.Unreachable(err)
		return
	}
	if c.routes.patched {
		// Refresh the slot map, so that a shard that has lost its slots is not counted.
		_ = c.p.refresh()
		c.adoptRoutes()
	}
	if name == "randomkey" {
		policy = "first"
	}
	f := &merger{policy: policy}
	if onAllKeys(name) {
		if !c.coverAllSlots() {
			return
		}
		f.routes = c.routes
	}
	f.targets = c.routes.serving()
	c.sendMerged(f, args)
}

// sendMerged sends a command to the merger's targets.
func (c *Client) sendMerged(f *merger, args [][]byte) {
	var raw resp.Buffer
	appendCommand(&raw, args)
	commands := [][]byte{raw.B}
	if f.routes != nil {
		commands = append(commands, []byte(clusterNodes))
	}
	f.s, f.left = c.conn.NextReply(nil), len(commands)*len(f.targets)
	f.replies = make([][]byte, f.left)
	c.p.Passed(1)
	for i, at := range f.targets {
		u, err := c.sessionAt(c.routes.shards[at])
		for n, raw := range commands {
			w := &pendingReply{sent: &sentCommand{merger: f, part: n*len(f.targets) + i, replies: 1}}
			if err != nil {
				c.fail(w, "-ERR the upstream's shard "+c.routes.shards[at]+" cannot be reached: "+oneLine(err.Error())+"\r\n")
				continue
			}
			u.prepare()
			c.deliver(u, nil, raw, w)
		}
	}
}

// scan runs SCAN over the shards in turn. The cursor encodes the current shard.
func (c *Client) scan(args [][]byte) {
	if _, err := c.sessionOf(-1); err != nil {
		c.Unreachable(err)
		return
	}
	cursor, err := uint64(0), error(nil)
	if len(args) > 1 {
		cursor, err = strconv.ParseUint(string(args[1]), 10, 64)
	}
	if len(args) < 2 || err != nil {
		c.Send(args, -1, nil) // let the upstream report the syntax error
		return
	}
	// A cursor can come from another node, which has a newer map.
	if _, _, sameMap := c.routes.cursorFormat().unpack(cursor); (cursor == 0 || !sameMap) && !c.coverAllSlots() {
		return
	}
	format := c.routes.cursorFormat()
	cursor, at, sameMap := format.unpack(cursor)
	if !sameMap {
		c.conn.Refuse(errUncovered)
		return
	}
	words := slices.Clone(args)
	words[1] = strconv.AppendUint(nil, cursor, 10)
	c.sendMerged(&merger{policy: "scan", shard: at, cursors: format, routes: c.routes, targets: c.routes.serving()[at : at+1]}, words)
}
