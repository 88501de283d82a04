package streamcmd

import (
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// TERCET SETGROUP, GETGROUP, SETSTREAM and GETSTREAM expose the settings in engine/settings that have a Valkey name.

func offered(table settings.Table) settings.Table {
	return table.Where(func(s *settings.Setting) bool { return s.Valkey != "" })
}

// parseSettings stores pairs of name and value in holder, and returns the settings that they name, or an error reply.
func (parser *Parser) parseSettings(a [][]byte, table settings.Table, holder any) (named settings.Table, failure string) {
	table = offered(table)
	for pair := range slices.Chunk(a, 2) {
		i := slices.IndexFunc(table, func(s *settings.Setting) bool { return command.Is(pair[0], s.Valkey) })
		if i < 0 {
			return nil, "ERR unknown setting '" + argv.Clip(pair[0], 128) + "'. Try TERCET HELP."
		}
		if len(pair) == 1 {
			return nil, argv.ErrSyntax
		}
		s := table[i]
		v, want := parseSetting(s, pair[1])
		if want != "" {
			return nil, "ERR the value of '" + s.Valkey + "' must be " + want
		}
		failure = parser.Cluster.NeedLevel(s.Valkey, s.Level)
		if failure != "" {
			return nil, failure
		}
		s.Set(holder, v)
		if !slices.Contains(named, s) {
			named = append(named, s)
		}
	}
	return named, ""
}

// parseSetting parses the value of one setting. If it is invalid, it returns a description of what was expected.
func parseSetting(s *settings.Setting, text []byte) (v settings.Value, want string) {
	switch {
	case s.Type == settings.Bool && command.Is(text, "yes"):
		v.N = 1
	case s.Type == settings.Bool && command.Is(text, "no"):
	case s.Type == settings.Bool:
		want = "YES or NO"
	case s.Type == settings.Optional && (command.Is(text, "yes") || command.Is(text, "no")):
		v.N = uint64(settings.Choose(command.Is(text, "yes")))
	case s.Type == settings.Optional && !command.Is(text, "default"):
		want = "YES, NO or DEFAULT"
	case s.Type == settings.Optional:
	case s.Type.JSON == "integer":
		low, high := s.Min, s.Max
		if s.ValkeyMax > 0 {
			low, high = 0, s.ValkeyMax
		}
		n, ok := resp.ParseInt(text)
		v.N = uint64(n)
		if !ok || n < 0 || v.N > high || n > 0 && v.N < low {
			want = "a whole number from " + strconv.FormatInt(int64(low), 10) + " to " + strconv.FormatInt(int64(high), 10)
		}
	default:
		var err error
		if v, err = s.ParseText(string(text)); err != nil || s.Check(v) != nil {
			want = s.Type.Description
		}
	}
	return v, want
}

// writeSettings writes a RESP map of the settings in holder, and a pair with the name counter and the value count. Settings that the
// releases lack come last and only if they are set, so the reply is unchanged for clients that use none.
func writeSettings(w *resp.Buffer, table settings.Table, holder any, counter string, count int64) {
	table = offered(table)
	extra := table.InExtra()
	released, extra := table[:len(table)-len(extra)], extra.Nonzero(holder)
	w.Map(len(released) + 1 + len(extra))
	writeValues(w, released, holder)
	w.String(counter)
	w.Int(count)
	writeValues(w, extra, holder)
}

func writeValues(w *resp.Buffer, table settings.Table, holder any) {
	for _, s := range table {
		w.String(s.Valkey)
		switch v := s.JSON(s.Get(holder)).(type) {
		case bool:
			w.String(map[bool]string{true: "yes", false: "no"}[v])
		case nil:
			w.String("default")
		case uint64:
			w.Int(int64(v))
		case []string:
			w.String(strings.Join(v, ","))
		case string:
			w.String(v)
		}
	}
}

func settingsHelp(table settings.Table) (lines []string) {
	for _, s := range offered(table) {
		syntax := "<" + s.Type.Syntax + ">"
		switch s.Type {
		case settings.Bool:
			syntax = "YES|NO"
		case settings.Optional:
			syntax = "YES|NO|DEFAULT"
		}
		lines = append(lines, "    * "+strings.ToUpper(s.Valkey)+" "+syntax, "      "+s.Sentence())
	}
	return lines
}

func buildSetGroup(parser *Parser, a [][]byte) (operation.Op, error) {
	key, group := string(a[2]), string(a[3])
	set := &proto.GroupSet{Topic: key, Group: group, Settings: new(proto.GroupSettings)}
	named, failure := parser.parseSettings(a[4:], settings.Groups, set.Settings)
	if failure != "" {
		return fail(failure)
	}
	set.Only, set.Also = named.Selection()
	return operation.Op{Command: set, Size: len(key) + len(group) + 64,
		Format: func(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
			if r.Code == errs.Conflict {
				w.Error("ERR the group's deadLetterTopic needs dead letters: use PARK YES")
			} else if !noGroup(w, r, key, group) {
				w.OK()
			}
		}}, nil
}

func buildGetGroup(_ *Parser, a [][]byte) (operation.Op, error) {
	key, group := string(a[2]), string(a[3])
	return operation.Read(query.Group{Topic: key, Group: group}, func(w *resp.Buffer, r *proto.Result, g proto.GroupInfo) {
		if !noGroup(w, r, key, group) {
			writeSettings(w, settings.Groups, &g.Settings, "parked", int64(g.Parked))
		}
	}), nil
}

func buildSetStream(parser *Parser, a [][]byte) (operation.Op, error) {
	set := &proto.TopicSet{Topic: string(a[2]), Settings: new(proto.TopicSettings)}
	named, failure := parser.parseSettings(a[3:], settings.Topics, set.Settings)
	if failure != "" {
		return fail(failure)
	}
	set.Only, set.Also = named.Selection()
	return operation.Op{Command: set, Size: len(set.Topic) + 64, Format: func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		if r.Code == errs.Conflict && settings.NeedsMaximum(new(settings.Topic), set.Settings) {
			w.Error("ERR " + settings.MissingMaximum(set.Settings.RetentionDefault, "RETENTION", "RETENTIONMAX").Error())
		} else {
			render.OK(w, r, a)
		}
	}}, nil
}

func buildGetStream(_ *Parser, a [][]byte) (operation.Op, error) {
	return operation.Read(query.Topic{Name: string(a[2])}, func(w *resp.Buffer, r *proto.Result, t proto.TopicInfo) {
		if !render.Failed(w, r) {
			writeSettings(w, settings.Topics, &t.Settings, "delayed", int64(t.Delayed))
		}
	}), nil
}
