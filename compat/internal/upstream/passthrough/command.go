package passthrough

import (
	"bytes"
	"strconv"

	"tercet.dev/tercet/compat/internal/commands/command"
)

// UpstreamCommand is the upstream's description of a command: its arity (including the name; -n means at least n), its keys, and its
// routing in cluster mode.
type UpstreamCommand struct {
	Arity int
	Keys  []UpstreamKeys
	// NoMulti commands are not allowed in MULTI, and ReadOnly ones change nothing. Writes is set for commands that may write, including
	// scripts.
	NoMulti, ReadOnly, Writes bool
	// Sessionless is set for commands that neither use nor change connection state and never block, so they can use a shared connection.
	Sessionless bool
	// Waits is set for commands that may block until another client acts.
	Waits bool
	// Everywhere is set for keyless commands that go to all shards. Fold is the response_policy for merging their replies.
	Everywhere bool
	Fold       string
}

// UpstreamKeys is one key specification of a command: where the keys are and how they are accessed.
type UpstreamKeys struct {
	// First is the index of the first key. If Keyword (in lower case) is set, the first key follows that keyword, and First is where the
	// search for it starts; a negative First searches backwards from the end.
	First   int
	Keyword string
	// Last is the index of the last key relative to the first, or to the end if negative. Step is the distance between keys.
	Last, Step int
	// Counted is set if an argument gives the number of keys, as in EVAL. That argument is at First+Count, and the keys start at
	// First+Skip.
	Counted     bool
	Count, Skip int
	Read, Write bool
}

// keys appends to dst the positions of the command's keys in args.
func (u *UpstreamCommand) keys(dst []command.KeyUse, args [][]byte) []command.KeyUse {
	for i := range u.Keys {
		k := &u.Keys[i]
		first := k.First
		if k.Keyword != "" {
			first = indexAfter(args, k.Keyword, first)
			if first == 0 {
				continue
			}
		}
		last := first + k.Last
		switch {
		case k.Counted:
			n := 0
			if at := first + k.Count; at < len(args) {
				n, _ = strconv.Atoi(string(args[at])) // ignore an invalid key count: the upstream will reject the command
			}
			first += k.Skip
			last = first + (min(n, len(args))-1)*k.Step
		case k.Last < 0:
			last = len(args) + k.Last
		}
		for at := first; at <= last && at < len(args); at += max(k.Step, 1) {
			dst = append(dst, command.KeyUse{Index: at, Read: k.Read, Write: k.Write})
		}
	}
	return dst
}

// indexAfter returns the index after keyword, or 0 if it is absent. The search starts at from, and runs backwards from the end if from is
// negative.
func indexAfter(args [][]byte, keyword string, from int) int {
	step := 1
	if from < 0 {
		from, step = len(args)+from, -1
	}
	for ; from > 0 && from < len(args); from += step {
		if command.Is(args[from], keyword) {
			return from + 1
		}
	}
	return 0
}

// byPattern marks an argument that is a SORT pattern, which can read any key.
const byPattern = "pattern"

// sortKeys appends the keys of SORT that COMMAND cannot describe: the one of STORE, and the patterns of BY and GET.
func sortKeys(dst []command.KeyUse, args [][]byte) []command.KeyUse {
	for i := 2; i+1 < len(args); i++ {
		switch {
		case command.Is(args[i], "limit"):
			i += 2
		case command.Is(args[i], "store"):
			i++
			dst = append(dst, command.KeyUse{Index: i, Write: true})
		case command.Is(args[i], "by"), command.Is(args[i], "get"):
			i++
			if bytes.IndexByte(args[i], '*') >= 0 {
				dst = append(dst, command.KeyUse{Index: i, Read: true, Flags: byPattern})
			}
		}
	}
	return dst
}

// lookUp finds a command, or the subcommand that args name, in the upstream's table.
func lookUp(table map[string]UpstreamCommand, name string, args [][]byte) (UpstreamCommand, bool) {
	known, ok := table[name]
	if ok && len(known.Keys) == 0 && len(args) > 1 && len(args[1]) <= 32 {
		if sub, ok := table[name+"|"+command.Lower(args[1])]; ok {
			return sub, true
		}
	}
	return known, ok
}

// plainCommand describes a command that needs no connection state, for the fast path over a shared upstream connection.
type plainCommand struct {
	UpstreamCommand
	id   command.ID
	spec *command.Spec
}

func plainCommands(table map[string]UpstreamCommand) *map[string]*plainCommand {
	plain := make(map[string]*plainCommand)
	for name, u := range table {
		if id, ok := command.AnyID(name); ok && u.Sessionless {
			plain[name] = &plainCommand{u, id, command.Lookup(name)}
		}
	}
	return &plain
}
