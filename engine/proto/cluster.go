package proto

import "time"

// Init sets the cluster's ID, secret and feature level at bootstrap. A later Init has no effect unless ForceNew is set.
type Init struct {
	ClusterID string
	// Secret keys the check code of receipt handles and message IDs, and the hashes of idempotency keys (32 bytes).
	Secret []byte
	Level  uint32
	// ForceNew gives existing state a new cluster ID, because a forced recovery creates a different cluster. If Secret is not empty it also
	// replaces the secret, which invalidates all idempotency keys.
	ForceNew bool
}

// Kind implements Command.
func (c *Init) Kind() Kind { return CmdInit }

// AppendTo implements Command.
func (c *Init) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Init) layout(f coder) coder {
	return f.text(&c.ClusterID).viewOrNil(&c.Secret).uint32(&c.Level).flags(&c.ForceNew)
}

// OpenSession opens a client session for a node process and closes the node's earlier ones. Result.Session is its ID.
type OpenSession struct {
	Node NodeID
	// Nonce distinguishes a retry of this command from a request for a new session.
	Nonce uint64
}

// Kind implements Command.
func (c *OpenSession) Kind() Kind { return CmdOpenSession }

// AppendTo implements Command.
func (c *OpenSession) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *OpenSession) layout(f coder) coder { return f.text((*string)(&c.Node)).uvarint(&c.Nonce) }

// Tick advances the clocks to its entry's Stamp.
type Tick struct{}

// Kind implements Command.
func (c *Tick) Kind() Kind { return CmdTick }

// AppendTo implements Command.
func (c *Tick) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Tick) layout(f coder) coder { return f }

// Shrink removes a node from the in-sync set, if Epoch equals the set's current epoch.
type Shrink struct {
	Node  NodeID
	Epoch uint64
}

// Kind implements Command.
func (c *Shrink) Kind() Kind { return CmdShrink }

// AppendTo implements Command.
func (c *Shrink) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Shrink) layout(f coder) coder { return f.text((*string)(&c.Node)).uvarint(&c.Epoch) }

// Expand adds a member to the in-sync set, if Epoch equals the set's current epoch.
type Expand struct {
	Node  NodeID
	Epoch uint64
}

// Kind implements Command.
func (c *Expand) Kind() Kind { return CmdExpand }

// AppendTo implements Command.
func (c *Expand) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Expand) layout(f coder) coder { return f.text((*string)(&c.Node)).uvarint(&c.Epoch) }

// Advance adds to both clocks (virtual clock).
type Advance struct{ By time.Duration }

// Kind implements Command.
func (c *Advance) Kind() Kind { return CmdAdvance }

// AppendTo implements Command.
func (c *Advance) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Advance) layout(f coder) coder { return f.millis(&c.By) }

// Level raises the replicated feature level.
type Level struct{ Level uint32 }

// Kind implements Command.
func (c *Level) Kind() Kind { return CmdLevel }

// AppendTo implements Command.
func (c *Level) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Level) layout(f coder) coder { return f.uint32(&c.Level) }
