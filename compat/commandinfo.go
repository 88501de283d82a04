package compat

import (
	"slices"
	"strings"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/resp"
)

func cmdCommand(c *conn, _ [][]byte) {
	specs := command.Specs()
	c.w.Array(len(specs))
	for _, s := range specs {
		writeSpec(&c.w, s)
	}
}

func cmdCommandCount(c *conn, _ [][]byte) { c.w.Int(int64(len(command.Specs()))) }

func cmdCommandInfo(c *conn, a [][]byte) {
	if len(a) == 2 {
		cmdCommand(c, a)
		return
	}
	c.w.Array(len(a) - 2)
	for _, name := range a[2:] {
		if s := command.Lookup(lower(name)); s != nil {
			writeSpec(&c.w, s)
		} else {
			c.w.Null()
		}
	}
}

func writeFlags(w *resp.Buffer, flags []string, prefix string) {
	w.Set(len(flags))
	for _, f := range flags {
		w.Simple(prefix + f)
	}
}

func writeSpec(w *resp.Buffer, s *command.Spec) {
	w.Array(10)
	w.String(s.Name)
	w.Int(int64(s.Arity))
	writeFlags(w, strings.Fields(s.Flags), "")
	w.Int(int64(s.First))
	w.Int(int64(s.Last))
	w.Int(int64(s.Step))
	writeFlags(w, strings.Fields(s.Categories), "@")
	tips := strings.Fields(s.Tips)
	w.Set(len(tips))
	for _, t := range tips {
		w.String(t)
	}
	writeKeySpecs(w, s)
	if len(s.Subcommands) == 0 {
		w.Set(0)
	} else {
		w.Array(len(s.Subcommands))
	}
	for _, sub := range s.Subcommands {
		writeSpec(w, sub)
	}
}

// writeKeySpecs writes a command's Redis 7 key specifications, one for each element of its KeyFlags.
func writeKeySpecs(w *resp.Buffer, s *command.Spec) {
	if s.KeyFlags == "" {
		w.Set(0)
		return
	}
	uses := strings.Split(s.KeyFlags, "|")
	sorts := s.Name == "sort" || s.Name == "sort_ro"
	if sorts {
		uses = slices.Insert(uses, 1, "RO access") // for the patterns of SORT's BY and GET options
	}
	w.Set(len(uses))
	for i, flags := range uses {
		w.Map(3)
		w.String("flags")
		writeFlags(w, strings.Fields(flags), "")
		last, limit := 0, 0
		w.String("begin_search")
		w.Map(2)
		w.String("type")
		if s.NumKeys != 0 && i == len(uses)-1 {
			writeCountedKeys(w, s.NumKeys, 1+s.NumKeysSkip)
			continue
		}
		if sorts && i > 0 {
			writeUnknownKeys(w)
			continue
		}
		if s.First == 0 { // XREAD and XREADGROUP: the keys are the first half of what follows STREAMS
			last, limit = -1, 2
			w.String("keyword")
			w.String("spec")
			w.Map(2)
			w.String("keyword")
			w.String("STREAMS")
			w.String("startfrom")
			if s.Name == "xreadgroup" {
				w.Int(4) // start the keyword search after the group and consumer, which may be named STREAMS
			} else {
				w.Int(1)
			}
		} else {
			if i == len(uses)-1 { // the last specification covers all remaining keys
				if last = s.Last; last > 0 {
					last -= s.First + i
				}
			}
			writeIndexSearch(w, s.First+i)
		}
		w.String("find_keys")
		w.Map(2)
		w.String("type")
		w.String("range")
		w.String("spec")
		w.Map(3)
		w.String("lastkey")
		w.Int(int64(last))
		w.String("keystep")
		w.Int(int64(max(s.Step, 1)))
		w.String("limit")
		w.Int(int64(limit))
	}
}

func writeIndexSearch(w *resp.Buffer, index int) {
	w.String("index")
	w.String("spec")
	w.Map(1)
	w.String("index")
	w.Int(int64(index))
}

// writeCountedKeys completes a key specification for keys that follow a numkeys argument.
func writeCountedKeys(w *resp.Buffer, numKeys, step int) {
	writeIndexSearch(w, numKeys)
	w.String("find_keys")
	w.Map(2)
	w.String("type")
	w.String("keynum")
	w.String("spec")
	w.Map(3)
	w.String("keynumidx")
	w.Int(0)
	w.String("firstkey")
	w.Int(1)
	w.String("keystep")
	w.Int(int64(step))
}

// writeUnknownKeys completes a key specification for keys that only COMMAND GETKEYS can find.
func writeUnknownKeys(w *resp.Buffer) {
	w.String("unknown")
	w.String("spec")
	w.Map(0)
	w.String("find_keys")
	w.Map(2)
	w.String("type")
	w.String("unknown")
	w.String("spec")
	w.Map(0)
}

func cmdCommandDocs(c *conn, a [][]byte) {
	specs := command.Specs()
	if len(a) > 2 {
		specs = nil
		for _, name := range a[2:] {
			if s := command.Lookup(lower(name)); s != nil {
				specs = append(specs, s)
			}
		}
	}
	c.w.Map(len(specs))
	for _, s := range specs {
		c.w.String(s.Name)
		writeDocs(&c.w, s)
	}
}

func writeDocs(w *resp.Buffer, s *command.Spec) {
	n := 3
	if len(s.Syntax) > 0 {
		n++
	}
	if len(s.Subcommands) > 0 {
		n++
	}
	w.Map(n)
	w.String("summary")
	w.String(s.Summary)
	w.String("since")
	w.String(s.Since)
	w.String("group")
	w.String(s.Group)
	if len(s.Syntax) > 0 {
		w.String("arguments")
		w.Array(len(s.Syntax))
		for _, text := range s.Syntax {
			writeArgument(w, text)
		}
	}
	if len(s.Subcommands) > 0 {
		w.String("subcommands")
		w.Map(len(s.Subcommands))
		for _, sub := range s.Subcommands {
			w.String(sub.Name)
			writeDocs(w, sub)
		}
	}
}

// writeArgument writes the COMMAND DOCS entry for one argument or optional group of arguments.
func writeArgument(w *resp.Buffer, text string) {
	inner, optional := strings.CutPrefix(text, "[")
	if !optional {
		w.Map(2)
	} else {
		w.Map(3)
		w.String("flags")
		writeFlags(w, []string{"optional"}, "")
		inner = strings.TrimSuffix(inner, "]")
	}
	w.String("name")
	w.String(inner)
	w.String("type")
	w.String("string")
}

func cmdCommandList(c *conn, a [][]byte) {
	keep := func(*command.Spec) bool { return true }
	switch {
	case len(a) == 2:
	case len(a) == 5 && is(a[2], "filterby") && is(a[3], "module"):
		keep = func(*command.Spec) bool { return false }
	case len(a) == 5 && is(a[2], "filterby") && is(a[3], "aclcat"):
		ids, _ := command.InCategory(lower(a[4]))
		in := map[command.ID]bool{}
		for _, id := range ids {
			in[id] = true
		}
		keep = func(s *command.Spec) bool { return in[s.ID] }
	case len(a) == 5 && is(a[2], "filterby") && is(a[3], "pattern"):
		pattern := string(a[4])
		keep = func(s *command.Spec) bool { return acl.Match(command.Lower(pattern), s.Name) }
	default:
		c.w.Error("ERR syntax error")
		return
	}
	var names []string
	for _, s := range command.Specs() {
		if keep(s) {
			names = append(names, s.Name)
		}
		for _, sub := range s.Subcommands {
			if len(a) > 2 && keep(sub) {
				names = append(names, sub.Name)
			}
		}
	}
	c.w.Array(len(names))
	for _, n := range names {
		c.w.String(n)
	}
}

// keysOf returns the keys of the command in a, or writes an error.
func (c *conn) keysOf(a [][]byte) ([]command.KeyUse, bool) {
	spec, bad := command.Find(a)
	if spec == nil || bad {
		c.w.Error("ERR Invalid command specified")
		return nil, false
	}
	if !spec.Arguments(len(a)) {
		c.w.Error("ERR Invalid number of arguments specified for command")
		return nil, false
	}
	keys := spec.Keys(nil, a)
	if len(keys) == 0 {
		c.w.Error("ERR The command has no key arguments")
		return nil, false
	}
	return keys, true
}

func cmdCommandGetKeys(c *conn, a [][]byte) {
	keys, ok := c.keysOf(a[2:])
	if !ok {
		return
	}
	c.w.Array(len(keys))
	for _, k := range keys {
		c.w.Bulk(a[2+k.Index])
	}
}

func cmdCommandGetKeysAndFlags(c *conn, a [][]byte) {
	keys, ok := c.keysOf(a[2:])
	if !ok {
		return
	}
	c.w.Array(len(keys))
	for _, k := range keys {
		c.w.Array(2)
		c.w.Bulk(a[2+k.Index])
		writeFlags(&c.w, strings.Fields(k.Flags), "")
	}
}
