package passthrough

import (
	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/compat/internal/conn/replies"
	"tercet.dev/tercet/compat/internal/upstream/proxy"
	"tercet.dev/tercet/compat/resp"
)

// Transaction is a client's MULTI and WATCH in Tercet. It also queues the commands that come before
// the one which decides where a transaction runs.
type Transaction interface {
	Open() bool
	Watching() bool
	// Begin opens the transaction, if it is not open. Fail makes an open one fail at EXEC.
	Begin()
	Fail()
	// Take closes the transaction and returns its commands. End closes it and unwatches the keys.
	Take() (commands [][][]byte, failed bool)
	End()
}

// Conn is what a Client uses of its connection.
type Conn struct {
	Replies *replies.Queue
	Memory  *memory.Client
	Local   Transaction
	// PassOn sends the commands that the connection has buffered, and calls Client.Flush.
	PassOn func()
	// User returns the client's user with its current rules, or else an error reply.
	User func() (_ *acl.User, refusal string)
	// Deny records an ACL denial and returns its error reply.
	Deny func(name string, verdict acl.Verdict, object string) string
	// Tracked reports whether the current command's reads are tracked.
	Tracked func() bool
}

// Request is a command of an authenticated client.
type Request struct {
	Args [][]byte
	// Raw is the command as it was sent. It must stay valid until Flush.
	Raw  []byte
	User *acl.User
	// Tracking is set if the client has CLIENT TRACKING on, without BCAST.
	Tracking bool
}

// Client routes one connection's commands. Only the goroutine that reads them uses it.
type Client struct {
	router *Router
	conn   Conn
	w      *resp.Buffer
	up     *proxy.Client
	// request and keyUses describe the command that is being routed.
	request Request
	keyUses []command.KeyUse
	// wrote is set once the client has sent the upstream a command that may write.
	wrote bool
	// multi says whether the open transaction runs in Tercet or on the upstream server.
	multi multiSide
	// queue holds the commands of a transaction for the upstream server.
	queue upstreamQueue
	// dirty is set if a command of a transaction for the upstream server was rejected.
	dirty bool
	// waits is set while a blocking command, such as BLPOP, that was forwarded to the upstream server may still be waiting there.
	waits bool
	// checked is the command that last passed the ACL check.
	checked acl.Access
	grants  grants
}

// NewClient returns the state for the connection with the given ID. It dials nothing yet.
func (r *Router) NewClient(conn Conn, id uint64) *Client {
	c := &Client{router: r, conn: conn, w: conn.Replies.Current()}
	c.up = r.Pool.NewClient(proxied{conn.Replies, c}, id)
	conn.Replies.OnBacklog(c.up.StopSharing)
	return c
}

// Flush sends what is buffered for the upstream.
func (c *Client) Flush() { c.up.Flush() }

// Leave waits for the outstanding replies and closes the upstream connections, until the next command.
func (c *Client) Leave() {
	c.dropUpstreamMulti()
	c.up.Leave()
	c.grants.endSubscriptions()
}

// Close is called when the client has stopped sending.
func (c *Client) Close() {
	c.dropUpstreamMulti()
	c.up.Close(c.waits)
}

func (c *Client) settle() bool {
	c.conn.PassOn()
	return c.conn.Replies.Settle()
}

// invalidateNames appends to w an invalidation for keys that were read from the upstream.
func (c *Client) invalidateNames(w *resp.Buffer, names []string) {
	if c.w.V3 && len(names) > 0 {
		w.Push(2)
		w.String("invalidate")
		render.Strings(w, names)
	}
}

// proxied implements proxy.Conn.
type proxied struct {
	*replies.Queue
	c *Client
}

func (p proxied) V3() bool                           { return p.c.w.V3 }
func (p proxied) Refuse(text string)                 { p.c.refuseInMulti(text) }
func (p proxied) PassOn()                            { p.c.conn.PassOn() }
func (p proxied) Settle() bool                       { return p.c.settle() }
func (p proxied) Close()                             { p.Kill("upstream") }
func (p proxied) NextReply(after []byte) proxy.Reply { return p.Queue.Reserve(after) }
func (p proxied) Reserve(held *int64, n int64) error { return p.c.conn.Memory.Reserve(held, n) }
func (p proxied) Release(held *int64)                { p.c.conn.Memory.Release(held) }

func (p proxied) Respond(write func(w *resp.Buffer)) {
	write(p.c.w)
	p.Emit()
}

// InTransaction reports whether the client has sent MULTI.
func (c *Client) InTransaction() bool { return c.multi != multiNone }
