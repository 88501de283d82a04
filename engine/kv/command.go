// Package kv is the table of the Valkey data commands that the engine executes from their arguments, and their implementations.
//
// A command is one row in a file *_table.go and one function. From the row, the front end derives the arity check, access rules, key routing
// and COMMAND output, and the engine derives the feature level and the durability. A write is replicated as its argument vector
// and runs on every replica, so its function must be deterministic: no clock but Keyspace.Now, no randomness, no map order. Its effect
// and its reply are part of the log format: once released, they change only behind a new feature level.
package kv

import (
	"slices"
	"strings"

	"tercet.dev/tercet/engine/feature"
)

// Command is one row of the table.
type Command struct {
	// Name is in lower case.
	Name string
	// Arity counts the arguments, including the name. A negative arity is a minimum.
	Arity int
	// First, Last and Step locate the keys. A negative Last counts from the end.
	First, Last, Step int
	// NumKeys, if not 0, is the index of an argument that counts further keys, which follow it. Each of those is followed by
	// NumKeysSkip other arguments.
	NumKeys, NumKeysSkip int
	// Flags, KeyFlags, Categories and Tips are space-separated, as Valkey's COMMAND INFO reports them. Three of them have an effect:
	// the flag denyoom (see Stores), the key flags (access rules, and see Deletes) and the categories (access rules).
	// Where keys differ, KeyFlags has the flags of the first key, a "|", and those of the others.
	Flags, KeyFlags, Categories, Tips string
	// Since, Group, Summary and Syntax are what COMMAND DOCS reports.
	Since, Group, Summary, Syntax string

	// Run implements the command. Callers use Keyspace.Run.
	Run func(k *Keyspace, args [][]byte) Value
	// Correct, if set, changes a reply of Run on its way to a client or a script. Run's own reply is in the state hash, so a
	// correction there would need a feature level.
	Correct func(reply Value) Value
	// Awaits is set for a blocking command: the kind of key that can serve it. Run never blocks; see Wait.
	Awaits Kind

	// LargeReply marks a command whose reply contains stored values. Few of them are in flight per connection.
	LargeReply bool
	// Unbounded marks a read that may return a whole collection. It is never sent through the log.
	Unbounded bool
	// NoRunner keeps a pipelined command out of the script runner, where its reply or its limits would differ, or where it
	// would conflict with every write.
	NoRunner bool
	// ListsKeys marks a reply of key names, which access rules filter. Flushes marks a command that empties databases.
	ListsKeys, Flushes bool
	// Overwrites marks a command that replaces keys of any type. It is written to the audit log when it replaces a stream.
	Overwrites bool
	// Level is the feature level that introduces the command, if that is above FirstLevel.
	Level uint32
}

// FirstLevel is the feature level that introduces the table.
const FirstLevel = feature.Level3

// MinLevel returns the lowest feature level at which the command may run.
func (c *Command) MinLevel() uint32 { return max(c.Level, FirstLevel) }

// Accepts reports whether the command takes n arguments, including its name.
func (c *Command) Accepts(n int) bool { return n == c.Arity || c.Arity < 0 && n >= -c.Arity }

// Writes reports whether the command can change the keyspace.
func (c *Command) Writes() bool { return strings.HasPrefix(c.Flags, "write") }

// Stores reports whether the command can add data. Such a command waits for all in-sync zones and is refused while a disk is full, except as
// Workload allows.
func (c *Command) Stores() bool { return strings.Contains(c.Flags, "denyoom") }

// Deletes reports whether the command removes data that an earlier read in the same pipeline may still need.
func (c *Command) Deletes() bool { return c.Flushes || strings.Contains(c.KeyFlags, "delete") }

var table = slices.Concat(dataCommands, levelFourCommands, levelEightCommands, keyCommands)

// Commands returns the table. The caller must not change it.
func Commands() []Command { return table }

// Lookup returns the command with the given lower-case name, or nil.
func Lookup(name []byte) *Command { return byName[string(name)] }

// probes are the commands with which releases up to 0.11.0 ask a leader for its level. They accept no number of arguments.
var probes = []Command{{Name: "level6", Level: feature.Level6}, {Name: "level9", Level: feature.Level9}}

var byName = func() map[string]*Command {
	m := map[string]*Command{SetEach: &setEach}
	for _, commands := range [][]Command{probes, table} {
		for i := range commands {
			m[commands[i].Name] = &commands[i]
		}
	}
	return m
}()
