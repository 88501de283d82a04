package passthrough

import (
	"maps"
	"reflect"
	"strconv"
	"strings"
	"sync"

	"tercet.dev/tercet/compat/internal/access/acl"
)

// grants holds a client's subscriptions and blocking commands on the upstream. They outlast their ACL
// check, and the upstream does not know Tercet's users.
type grants struct {
	mu       sync.Mutex
	channels map[channel]struct{}
	// waits has one element for each combination of command and keys.
	waits map[string]acl.Access
}

// A channel is a subscription. Its kind is the prefix of its command: none, p or s.
type channel struct{ kind, name string }

// subscribe records any of the commands that subscribe or unsubscribe.
func (g *grants) subscribe(command string, names [][]byte) {
	kind, leaves := strings.CutSuffix(strings.TrimSuffix(command, "subscribe"), "un")
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.channels == nil {
		g.channels = map[channel]struct{}{}
	}
	if leaves && len(names) == 0 {
		maps.DeleteFunc(g.channels, func(c channel, _ struct{}) bool { return c.kind == kind })
	}
	for _, name := range names {
		if c := (channel{kind, string(name)}); leaves {
			delete(g.channels, c)
		} else {
			g.channels[c] = struct{}{}
		}
	}
}

// wait records a copy of a blocking command.
func (g *grants) wait(a acl.Access) {
	id, kept := strconv.AppendInt(nil, int64(a.Command), 10), acl.Access{Command: a.Command}
	for _, arg := range a.Args {
		kept.Args = append(kept.Args, append([]byte(nil), arg...))
	}
	for _, k := range a.Keys {
		id, kept.Keys = strconv.AppendQuote(id, string(a.Args[k.Index])), append(kept.Keys, k)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.waits == nil {
		g.waits = map[string]acl.Access{}
	}
	g.waits[string(id)] = kept
}

func (g *grants) endWaits() {
	g.mu.Lock()
	defer g.mu.Unlock()
	clear(g.waits)
}

func (g *grants) endSubscriptions() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.channels = nil
}

// Exceeds reports whether the client has a subscription or a waiting command that u may not have. Any
// goroutine may call it.
func (c *Client) Exceeds(u *acl.User) bool {
	g := &c.grants
	g.mu.Lock()
	defer g.mu.Unlock()
	for ch := range g.channels {
		if !u.MayReceive(ch.name, ch.kind == "p") {
			return true
		}
	}
	for _, a := range g.waits {
		if verdict, _ := u.Check(&a); verdict != acl.Allowed {
			return c.conn.Replies.InFlight()
		}
	}
	return false
}

// refreshUser updates the user of the current command, or returns an error reply.
func (c *Client) refreshUser() (refusal string) {
	u, refusal := c.conn.User()
	if refusal == "" {
		c.request.User = u
	}
	return refusal
}

// stillPermitted disconnects the client if an ACL change came between a command's check and its record
// in grants, and forbids it.
func (c *Client) stillPermitted() bool {
	checked := c.request.User
	if c.refreshUser() != "" || c.request.User != checked && c.Exceeds(c.request.User) {
		c.conn.Replies.Kill("permission")
		return false
	}
	return true
}

func samePermissions(a, b *acl.User) bool {
	if a == b {
		return true
	}
	ownA, selectorsA := a.Permissions()
	ownB, selectorsB := b.Permissions()
	return reflect.DeepEqual(ownA, ownB) && reflect.DeepEqual(selectorsA, selectorsB)
}
