// Package proxy carries commands to a real Valkey server, the upstream, and puts the replies into the client's reply queue.
//
// It owns the connections: a client's own sessions, the connections that clients share, and the shards of a cluster. Package compat
// decides which commands come here.
package proxy

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/compat/resp"
)

// Upstream is the part of compat.Upstream that opens and authenticates connections.
type Upstream interface {
	Session(ctx context.Context, addr string, version, database int) (net.Conn, error)
	Login(ctx context.Context) (args []string, again time.Duration, err error)
	String() string
}

// Shard is a primary of a cluster with its slot ranges, both ends included.
type Shard struct {
	Addr  string
	Slots [][2]int
}

// slotCount is the number of hash slots of a cluster.
const slotCount = 16384

// Config is what a Pool needs of its server. All fields are required.
type Config struct {
	Upstream Upstream
	// Shards returns nil for an upstream that is not a cluster. known are further addresses to ask.
	Shards func(ctx context.Context, known []string) ([]Shard, error)
	// WriteTimeout bounds a write. Silence is how long a shared connection may owe a reply without receiving anything.
	WriteTimeout, Silence time.Duration
	// Budget takes n bytes from the server's memory budget, or returns them if n is negative.
	Budget func(n int) bool
	// Passed counts commands that were sent, Refused those that found the upstream unreachable.
	Passed, Refused func(n int)
	Log             hclog.Logger
	// Group tracks the goroutines of the connections.
	Group *sync.WaitGroup
}

// Pool is the state that all clients of an upstream share.
type Pool struct {
	Config
	relays relays
	routes atomic.Pointer[routes] // nil for an upstream that is one server
	mu     sync.Mutex             // serializes changes of routes
	asked  time.Time              // when the upstream was last asked for its shards
}

// Conn is a client connection as the proxy sees it. Only the goroutine that reads the client's commands calls the methods of the
// first group.
type Conn interface {
	// V3 reports whether the client speaks RESP3.
	V3() bool
	// Place reserves the next position in the reply queue. after is sent right after the reply.
	Place(after []byte) Reply
	// Respond replies to the current command at once.
	Respond(write func(w *resp.Buffer))
	// Refuse replies with an error and makes an open transaction fail.
	Refuse(text string)
	// PassOn sends all commands that are buffered for batching, to the log and to the upstream.
	PassOn()
	// Settle waits until all replies in the queue are complete. It reports false if the connection was closed.
	Settle() bool

	// Push sends a message that is not a reply.
	Push(message []byte)
	// Flush wakes the client's writer.
	Flush()
	// AwaitRoom blocks a session's receiver while the client is too far behind to take the reply next. Recheck wakes it.
	AwaitRoom(next Reply, from Receiver)
	Recheck()
	Close()
}

// Reply is a position in a client's reply queue. Fill and Add report whether the client's writer must be woken.
type Reply interface {
	// Fill completes the position with one reply, which it keeps.
	Fill(raw []byte) bool
	// Expect makes the position stand for n replies from a shared connection. It blocks while the client has more than Ahead due.
	Expect(n int)
	// Add copies some of those replies. last completes the position.
	Add(raw []byte, last bool) bool
}

// Receiver is a session that waits in Conn.AwaitRoom.
type Receiver interface {
	// Owes reports whether the session will complete the position.
	Owes(r Reply) bool
	// SetUntaken records whether the session is waiting for the client to read.
	SetUntaken(untaken bool)
}

// Client is one client's side of the upstream. Unless noted, only the goroutine that reads the client's commands uses it.
type Client struct {
	p    *Pool
	conn Conn
	id   uint64

	// mu guards sessions, which are by address, and left, which is set once the client has stopped sending.
	mu       sync.Mutex
	sessions map[string]*session
	left     bool
	// one is the session of an upstream that is one server.
	one *session
	v3  atomic.Bool
	// own is set once the client needs a session; until then it uses a shared connection.
	own bool
	// large stops the use of shared connections. It is set after a large reply, or when the client
	// reads too slowly.
	large atomic.Bool
	// database is the selected database, or noDatabase.
	database atomic.Int32
	shared   sharedRun
	// routes is the slot map that the client's commands follow.
	routes *routes
	// watch is the session that watches keys, channels the one with subscriptions other than to shard channels.
	watch, channels *session
	subscribing     bool
}

// NewClient returns the upstream side of a client connection. It dials nothing yet.
func (p *Pool) NewClient(conn Conn, id uint64) *Client {
	c := &Client{p: p, conn: conn, id: id}
	c.database.Store(noDatabase)
	return c
}

// Watching reports whether the client watches keys on the upstream.
func (c *Client) Watching() bool { return c.watch != nil }

// Subscribed reports whether the client has subscriptions on the upstream.
func (c *Client) Subscribed() bool { return c.subscribedSession() != nil }

// Ping sends PING over the session that has subscriptions, and reports whether there is one.
func (c *Client) Ping(args [][]byte) bool {
	u := c.subscribedSession()
	if u == nil {
		return false
	}
	replies := 1
	if !c.conn.V3() {
		replies = -1 // in RESP2 the reply looks like a pub/sub message
	}
	c.sendTo(u, args, replies, nil)
	return true
}

// Reset is RESET: it ends the sessions with their subscriptions and returns to the default database.
func (c *Client) Reset() {
	for _, u := range c.allSessions() {
		u.mu.Lock()
		u.left = true
		u.mu.Unlock()
	}
	c.Leave()
	c.database.Store(noDatabase)
	c.own = false
}

// Transaction collects the commands between MULTI and EXEC. The zero value is empty.
type Transaction struct {
	raw      resp.Buffer
	commands int
	slot     int
	hasSlot  bool
	selects  *selection
}

// Slot returns the hash slot of the transaction's keys, or -1.
func (t *Transaction) Slot() int {
	if !t.hasSlot {
		return -1
	}
	return t.slot
}

// Add appends a command whose keys are in slot, or -1.
func (t *Transaction) Add(args [][]byte, slot int) {
	if t.commands == 0 {
		t.raw.Array(1)
		t.raw.String("MULTI")
	}
	appendCommand(&t.raw, args)
	if s := selectionOf(args); s != nil {
		s.at = t.commands
		t.selects = s
	}
	t.commands++
	if slot >= 0 {
		t.slot, t.hasSlot = slot, true
	}
}

// Limits of one client's session with the upstream.
const (
	DialTimeout = 5 * time.Second
	// Ahead limits the commands awaiting replies, keptMax the bytes of them kept for redirection,
	// and sendBuffer the unsent bytes.
	Ahead      = 4096
	keptMax    = 4 << 20
	sendBuffer = 64 << 10
	// aheadMax replaces Ahead while the client is not reading, because many clients write a whole
	// pipeline first. Each command beyond Ahead charges pendingReplyBytes to the budget.
	aheadMax          = 1 << 17
	pendingReplyBytes = 512
	// replyMax bounds one reply.
	replyMax = 512 << 20
	// linger is how long to wait for outstanding replies after the client stops sending.
	linger = time.Second
)
