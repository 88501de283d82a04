package compat

import (
	"slices"
	"strings"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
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
	render.StringSet(w, strings.Fields(s.Tips))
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
		begin, find := keySearch(s, i, i == len(uses)-1)
		if sorts && i > 0 { // only COMMAND GETKEYS can find these keys
			begin = searchStep("unknown")
			find = begin
		}
		render.Map(w,
			"flags", func() { writeFlags(w, strings.Fields(flags), "") },
			"begin_search", begin,
			"find_keys", find)
	}
}

// keySearch returns the two steps of a command's key specification number i: where the search for keys begins, and how it finds them from
// there. final is set for the command's last specification.
func keySearch(s *command.Spec, i int, final bool) (begin, find render.Pairs) {
	if s.NumKeys != 0 && final {
		return searchStep("index", "index", s.NumKeys), searchStep("keynum", "keynumidx", 0, "firstkey", 1, "keystep", 1+s.NumKeysSkip)
	}
	begin = searchStep("index", "index", s.First+i)
	last, limit := 0, 0
	switch {
	case s.First == 0: // XREAD and XREADGROUP: the keys are the first half of what follows STREAMS
		from := 1
		if s.Name == "xreadgroup" {
			from = 4 // start the keyword search after the group and consumer, which may be named STREAMS
		}
		begin, last, limit = searchStep("keyword", "keyword", "STREAMS", "startfrom", from), -1, 2
	case final: // the last specification covers all remaining keys
		last = s.Last
		if last > 0 {
			last -= s.First + i
		}
	}
	return begin, searchStep("range", "lastkey", last, "keystep", max(s.Step, 1), "limit", limit)
}

// searchStep returns the begin_search or find_keys part of a key specification. spec alternates names and values.
func searchStep(kind string, spec ...any) render.Pairs {
	return render.Pairs{"type", kind, "spec", render.Pairs(spec)}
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
	render.Map(&c.w, commandDocs(&c.w, specs)...)
}

// commandDocs returns the COMMAND DOCS entries of the commands, by name. They must be written to w.
func commandDocs(w *resp.Buffer, specs []*command.Spec) (all render.Pairs) {
	for _, s := range specs {
		docs := render.Pairs{"summary", s.Summary, "since", s.Since, "group", s.Group}
		if len(s.Syntax) > 0 {
			docs = append(docs, "arguments", func() { writeArguments(w, s.Syntax) })
		}
		if len(s.Subcommands) > 0 {
			docs = append(docs, "subcommands", commandDocs(w, s.Subcommands))
		}
		all = append(all, s.Name, docs)
	}
	return all
}

// writeArguments writes the COMMAND DOCS entries for a command's arguments. Those in brackets are optional.
func writeArguments(w *resp.Buffer, syntax []string) {
	w.Array(len(syntax))
	for _, text := range syntax {
		if inner, optional := strings.CutPrefix(text, "["); optional {
			flags := func() { writeFlags(w, []string{"optional"}, "") }
			render.Map(w, "flags", flags, "name", strings.TrimSuffix(inner, "]"), "type", "string")
		} else {
			render.Map(w, "name", text, "type", "string")
		}
	}
}

func cmdCommandList(c *conn, a [][]byte) {
	keep := func(*command.Spec) bool { return true }
	switch {
	case len(a) == 2:
	case len(a) == 5 && is(a[2], "filterby") && is(a[3], "module"):
		keep = func(*command.Spec) bool { return false }
	case len(a) == 5 && is(a[2], "filterby") && is(a[3], "aclcat"):
		ids, _ := command.InCategory(lower(a[4]))
		keep = func(s *command.Spec) bool { return slices.Contains(ids, s.ID) }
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
	render.Strings(&c.w, names)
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
