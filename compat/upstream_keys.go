package compat

import (
	"bytes"
	"slices"
	"strconv"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/permit"
)

// sideOf decides from a command's keys whether it runs in Tercet or is forwarded to the upstream server, and stores the key positions in
// c.keyUses. A command without keys is forwarded, unless only Tercet knows it.
func (c *conn) sideOf(spec *command.Spec, name string, args [][]byte, known UpstreamCommand, ok bool) side {
	c.keyUses = c.keyUses[:0]
	switch {
	case name == "script":
		return sideUpstream
	case spec != nil && (spec.First != 0 || spec.NumKeys != 0 || name == "xread" || name == "xreadgroup"):
		c.keyUses = spec.Keys(c.keyUses, args)
	case ok:
		c.keyUses = known.keys(c.keyUses, args)
	}
	if name == "sort" || name == "sort_ro" {
		c.keyUses = sortKeys(c.keyUses[:min(1, len(c.keyUses))], args)
	}
	if spec != nil && spec.Parent != nil && !ok && len(c.keyUses) == 0 {
		return sideLog
	}
	logs := 0
	for _, u := range c.keyUses {
		if u.Index < len(args) && c.s.isLocalKey(args[u.Index]) {
			logs++
		}
	}
	switch {
	case logs == 0:
		return sideUpstream
	case spec == nil, isScripting(spec): // a script can use keys that it does not declare
		return sideNone
	case logs < len(c.keyUses):
		return sideBoth
	}
	return sideLog
}

// keys appends to dst the positions of the command's keys in args.
func (u *UpstreamCommand) keys(dst []command.KeyUse, args [][]byte) []command.KeyUse {
	for i := range u.Keys {
		k := &u.Keys[i]
		first := k.First
		if k.Keyword != "" {
			if first = indexAfter(args, k.Keyword, first); first == 0 {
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
		if is(args[from], keyword) {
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
		case is(args[i], "limit"):
			i += 2
		case is(args[i], "store"):
			i++
			dst = append(dst, command.KeyUse{Index: i, Write: true})
		case is(args[i], "by"), is(args[i], "get"):
			i++
			if bytes.IndexByte(args[i], '*') >= 0 {
				dst = append(dst, command.KeyUse{Index: i, Read: true, Flags: byPattern})
			}
		}
	}
	return dst
}

// isLocalKey reports whether a key is stored in Tercet. A "{stream}:tercet:…" key, such as the bridge's record, goes with its stream.
func (s *Server) isLocalKey(key []byte) bool {
	if name, rest, ok := bytes.Cut(key, []byte("}")); ok && len(name) > 1 && name[0] == '{' && bytes.HasPrefix(rest, []byte(":tercet:")) {
		key = name[1:]
	}
	return slices.ContainsFunc(s.opts.UpstreamKeep, func(p string) bool { return acl.Match(p, string(key)) })
}

// upstreamPermission checks a forwarded command against the client's ACL rules. The upstream cannot, because all sessions use one upstream
// user.
func (c *conn) upstreamPermission(spec *command.Spec, name string, args [][]byte) string {
	id, ok := command.AnyID(name)
	switch {
	case spec != nil && len(spec.Subcommands) == 0:
		id = spec.ID
	case !ok:
		// A command that is newer than the catalogue requires the permission for DEBUG.
		id, _ = command.AnyID("debug")
	case len(c.keyUses) == 0 && len(args) > 1 && len(args[1]) <= 32:
		if sub, ok := command.AnyID(name + "|" + lower(args[1])); ok {
			id = sub
		}
	}
	a := acl.Access{Command: id, Args: args, Keys: c.keyUses}
	permit.NameChannels(&a, name)
	verdict, object := c.user.Check(&a)
	if verdict == acl.Allowed && !c.user.AllKeys() {
		if i := slices.IndexFunc(c.keyUses, func(u command.KeyUse) bool { return u.Flags == byPattern }); i >= 0 {
			verdict, object = acl.DeniedKey, c.keyUses[i].Index
		}
	}
	if verdict == acl.Allowed {
		return ""
	}
	what := name
	if verdict != acl.DeniedCommand {
		what = string(args[object])
	}
	return c.deny(name, verdict, what)
}

// side is where a command runs: in Tercet (sideLog) or on the upstream.
type side uint8

const (
	sideLog side = iota
	sideUpstream
	sideBoth // an error: the command has keys both in Tercet and on the upstream
	sideNone // an error: only the upstream has the command, but a key is in Tercet
)
