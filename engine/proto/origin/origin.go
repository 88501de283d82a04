// Package origin tells a client's own changes of keys from those of others, for CLIENT TRACKING
// NOLOOP. The engine reports the command behind each change, and a Client knows its recent commands.
// In doubt a change counts as another's, which costs only a cache miss.
package origin

import "sync"

// Command is the client session and sequence number of a command. The zero Command is unknown.
type Command struct{ Session, Number uint64 }

// Changes has the command behind each element of the lists with these names in proto.Effects.
type Changes struct{ Keys, Appended []Command }

// remembered is the number of commands that a Client remembers at least.
const remembered = 4096

// Client remembers a connection's recent commands. It is safe for concurrent use, and a nil Client
// remembers none.
type Client struct {
	mu sync.Mutex
	// young replaces old when it is full.
	young, old map[Command]bool
}

// Sent adds a command before it can be applied.
func (c *Client) Sent(cmd Command) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.young == nil || len(c.young) == remembered {
		c.young, c.old = map[Command]bool{}, c.young
	}
	c.young[cmd] = true
}

// Disown forgets a command whose outcome the client does not know. It may cache the old value again.
func (c *Client) Disown(cmd Command) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.young, cmd)
	delete(c.old, cmd)
}

// Owns reports whether the client has sent a command.
func (c *Client) Owns(cmd Command) bool {
	if c == nil || cmd.Session == 0 {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.young[cmd] || c.old[cmd]
}
