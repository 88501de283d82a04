package compat

import (
	"bytes"
	"strings"
	"time"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// What goes beyond Valkey: the TERCET commands, and the options of XADD that have no counterpart there. All of it is off
// unless it is asked for, and all durations are whole seconds.

// setting is one name and value of SETGROUP or SETSTREAM.
type setting struct {
	name string
	mask engine.SettingMask
	// most bounds a number; a setting without one is YES or NO.
	most int64
	// put puts the value into one of the two; yes or no is 1 or 0.
	put func(g *engine.GroupSettings, t *engine.TopicSettings, n int64)
	// names is set instead of put when the value is a list of deployments, which may hold so many.
	names     func(g *engine.GroupSettings, list []string)
	namesMost int
}

func seconds(n int64) time.Duration { return time.Duration(n) * time.Second }

func secondsOf(d time.Duration) int64 { return int64(d / time.Second) }

var groupSettings = []setting{
	{name: "pending", mask: engine.OnlyVisibility, most: secondsOf(limits.VisibilityMax), put: func(g *engine.GroupSettings, _ *engine.TopicSettings, n int64) { g.Visibility = seconds(n) }},
	{name: "maxdeliveries", mask: engine.OnlyMaxDeliveries, most: 1<<31 - 1, put: func(g *engine.GroupSettings, _ *engine.TopicSettings, n int64) { g.MaxDeliveries = uint32(n) }},
	{name: "park", mask: engine.OnlyPark, put: func(g *engine.GroupSettings, _ *engine.TopicSettings, n int64) { g.Park = n == 1 }},
	{name: "parkedretention", mask: engine.OnlyParkedRetention, most: secondsOf(limits.ParkedRetentionMax), put: func(g *engine.GroupSettings, _ *engine.TopicSettings, n int64) { g.ParkedRetention = seconds(n) }},
	{name: "initialdelay", mask: engine.OnlyInitialDelay, most: secondsOf(limits.DelayMax), put: func(g *engine.GroupSettings, _ *engine.TopicSettings, n int64) { g.InitialDelay = seconds(n) }},
	{name: "paused", mask: engine.OnlyPaused, put: func(g *engine.GroupSettings, _ *engine.TopicSettings, n int64) { g.Paused = n == 1 }},
	{name: "maxconcurrency", mask: engine.OnlyMaxConcurrency, most: 1<<31 - 1, put: func(g *engine.GroupSettings, _ *engine.TopicSettings, n int64) { g.MaxConcurrency = int(n) }},
	{name: "deployment", mask: engine.OnlyDeployment, namesMost: 1, names: func(g *engine.GroupSettings, list []string) { g.Deployment = strings.Join(list, "") }},
	{name: "excludedeployments", mask: engine.OnlyDeployment, namesMost: limits.DeploymentsPerGroupMax, names: func(g *engine.GroupSettings, list []string) { g.ExcludeDeployments = list }},
}

// retentionMax bounds the retentions of entries, which may be longer here than on the queue protocol.
const retentionMax = 10 * 365 * 24 * 3600

var streamSettings = []setting{
	{name: "retention", mask: engine.OnlyRetentionDefault, most: retentionMax, put: func(_ *engine.GroupSettings, t *engine.TopicSettings, n int64) { t.RetentionDefault = seconds(n) }},
	{name: "retentionmax", mask: engine.OnlyRetentionMax, most: retentionMax, put: func(_ *engine.GroupSettings, t *engine.TopicSettings, n int64) { t.RetentionMax = seconds(n) }},
	{name: "maxentries", mask: engine.OnlyDepthMax, most: 1 << 53, put: func(_ *engine.GroupSettings, t *engine.TopicSettings, n int64) { t.DepthMax = uint64(n) }},
	{name: "maxbytes", mask: engine.OnlyMessageBytesMax, most: limits.LargeMessageBytesMax, put: func(_ *engine.GroupSettings, t *engine.TopicSettings, n int64) { t.MessageBytesMax = n }},
	{name: "dropacknowledged", mask: engine.OnlyDropAcknowledged, put: func(_ *engine.GroupSettings, t *engine.TopicSettings, n int64) { t.DropAcknowledged = n == 1 }},
	{name: "paused", mask: engine.OnlyPaused, put: func(_ *engine.GroupSettings, t *engine.TopicSettings, n int64) { t.Paused = n == 1 }},
}

// parseSettings reads names and values in turn. It writes the error and reports false when one is wrong.
func (c *conn) parseSettings(a [][]byte, known []setting, g *engine.GroupSettings, t *engine.TopicSettings) (engine.SettingMask, bool) {
	var only engine.SettingMask
	for i := 0; i < len(a); i += 2 {
		var s *setting
		for k := range known {
			if is(a[i], known[k].name) {
				s = &known[k]
			}
		}
		if s == nil {
			c.w.Error("ERR unknown setting '" + clip(a[i], 128) + "'. Try TERCET HELP.")
			return 0, false
		}
		if i+1 == len(a) {
			c.w.Error(errSyntax)
			return 0, false
		}
		only |= s.mask
		if s.names != nil {
			list := strings.FieldsFunc(string(a[i+1]), func(r rune) bool { return r == ',' })
			if len(list) > s.namesMost || !allDeployments(list) {
				c.w.Error("ERR the value of '" + s.name + "' must be " + map[bool]string{true: "a deployment ID", false: "a comma-separated list of deployment IDs"}[s.namesMost == 1])
				return 0, false
			}
			s.names(g, list)
			continue
		}
		var n int64
		var ok bool
		switch v := a[i+1]; {
		case s.most == 0 && is(v, "yes"):
			n, ok = 1, true
		case s.most == 0:
			ok = is(v, "no")
		default:
			n, ok = resp.ParseInt(v)
			ok = ok && n >= 0 && n <= s.most
		}
		if !ok {
			values := "YES or NO"
			if s.most > 0 {
				values = "a whole number from 0 to " + itoa(s.most)
			}
			c.w.Error("ERR the value of '" + s.name + "' must be " + values)
			return 0, false
		}
		s.put(g, t, n)
	}
	return only, true
}

// allDeployments reports whether each name is one that the queue protocol lets a deployment have.
func allDeployments(names []string) bool {
	for _, n := range names {
		if len(n) > limits.NameBytesMax || strings.ContainsFunc(n, func(r rune) bool {
			return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '_' && r != '-'
		}) {
			return false
		}
	}
	return true
}

func buildSetGroup(c *conn, a [][]byte) (operation, bool) {
	key, group := string(a[2]), string(a[3])
	g := &engine.GroupSettings{}
	only, ok := c.parseSettings(a[4:], groupSettings, g, nil)
	if !ok {
		return operation{}, false
	}
	return operation{command: &engine.GroupSet{Topic: key, Group: group, Settings: g, Only: only}, size: len(key) + len(group) + 64,
		word: func(w *resp.Buffer, r *engine.Result, _ *engine.Answer) {
			if !noGroup(w, r, key, group) {
				w.OK()
			}
		}}, true
}

func buildGetGroup(_ *conn, a [][]byte) (operation, bool) {
	key, group := string(a[2]), string(a[3])
	return operation{query: &engine.Query{Kind: engine.QueryGroup, Topic: key, Group: group}, block: noBlock,
		word: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			if noGroup(w, r, key, group) {
				return
			}
			if len(a.Groups) != 1 {
				w.Error(errNoGroup(key, group))
				return
			}
			g := &a.Groups[0]
			w.Map(10)
			for _, f := range []struct {
				name string
				n    int64
			}{
				{"pending", secondsOf(g.Settings.Visibility)}, {"maxdeliveries", int64(g.Settings.MaxDeliveries)}, {"park", b01(g.Settings.Park)},
				{"parkedretention", secondsOf(g.Settings.ParkedRetention)}, {"initialdelay", secondsOf(g.Settings.InitialDelay)}, {"paused", b01(g.Settings.Paused)},
				{"maxconcurrency", int64(g.Settings.MaxConcurrency)},
			} {
				w.String(f.name)
				writeSetting(w, f.name, f.n)
			}
			w.String("deployment")
			w.String(g.Settings.Deployment)
			w.String("excludedeployments")
			w.String(strings.Join(g.Settings.ExcludeDeployments, ","))
			w.String("parked")
			w.Int(int64(g.Parked))
		}}, true
}

func b01(v bool) int64 {
	if v {
		return 1
	}
	return 0
}

// writeSetting writes a setting as it is given: a number, or yes or no.
func writeSetting(w *resp.Buffer, name string, n int64) {
	switch {
	case name != "park" && name != "paused" && name != "dropacknowledged":
		w.Int(n)
	case n != 0:
		w.String("yes")
	default:
		w.String("no")
	}
}

func buildSetStream(c *conn, a [][]byte) (operation, bool) {
	key := string(a[2])
	t := &engine.TopicSettings{}
	only, ok := c.parseSettings(a[3:], streamSettings, nil, t)
	if !ok {
		return operation{}, false
	}
	return operation{command: &engine.TopicSet{Topic: key, Settings: t, Only: only}, size: len(key) + 64, word: wordOK}, true
}

func buildGetStream(_ *conn, a [][]byte) (operation, bool) {
	return operation{query: &engine.Query{Kind: engine.QueryTopic, Topic: string(a[2])}, block: noBlock,
		word: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			switch {
			case r.Code != errs.OK:
				w.Error(refusalText(r.Code))
				return
			case len(a.Topics) != 1:
				w.Error(errNoKey)
				return
			}
			t := &a.Topics[0]
			w.Map(7)
			for _, f := range []struct {
				name string
				n    int64
			}{
				{"retention", secondsOf(t.Settings.RetentionDefault)}, {"retentionmax", secondsOf(t.Settings.RetentionMax)},
				{"maxentries", int64(t.Settings.DepthMax)}, {"maxbytes", t.Settings.MessageBytesMax},
				{"dropacknowledged", b01(t.Settings.DropAcknowledged)}, {"paused", b01(t.Settings.Paused)}, {"delayed", int64(t.Delayed)},
			} {
				w.String(f.name)
				writeSetting(w, f.name, f.n)
			}
		}}, true
}

func buildParked(c *conn, a [][]byte) (operation, bool) {
	key, group := string(a[2]), string(a[3])
	sq := &engine.StreamQuery{Count: 10}
	for i := 4; i < len(a); i += 2 {
		if i+1 == len(a) {
			return c.fail(errSyntax)
		}
		n, ok := c.integer(a[i+1])
		if !ok {
			return operation{}, false
		}
		switch {
		case is(a[i], "from") && n >= 0:
			sq.Cursor = uint64(n)
		case is(a[i], "count") && n > 0:
			sq.Count = uint64(min(n, limits.ParkedPerCommandMax))
		default:
			return c.fail(errSyntax)
		}
	}
	return operation{query: &engine.Query{Kind: engine.QueryStreamParked, Topic: key, Group: group, Stream: sq}, block: noBlock,
		word: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			if noGroup(w, r, key, group) {
				return
			}
			w.Array(2)
			w.Uint(a.Stream.Next)
			parked := a.Stream.Parked
			w.Array(len(parked))
			for i := range parked {
				p := &parked[i]
				w.Array(5)
				writeID(w, p.Entry.ID)
				w.Array(len(p.Entry.Fields))
				for _, f := range p.Entry.Fields {
					w.Bulk(f)
				}
				w.Int(int64(p.Entry.Count))
				w.Int(p.Entry.Idle)
				if p.Error == "" {
					w.Null()
				} else {
					w.String(p.Error)
				}
			}
		}}, true
}

// buildParkedOp builds REDRIVE and DROP.
func buildParkedOp(op engine.ParkedOp) func(c *conn, a [][]byte) (operation, bool) {
	return func(c *conn, a [][]byte) (operation, bool) {
		key, group := string(a[2]), string(a[3])
		cmd := &engine.Parked{Topic: key, Group: group, Op: op, Max: limits.ParkedPerCommandMax}
		if len(a) != 5 || !bytes.Equal(a[4], []byte("*")) {
			ids, ok := parseIDs(a[4:])
			if !ok {
				return c.fail(errInvalidID)
			}
			if len(ids) > limits.ParkedPerCommandMax {
				return c.fail("ERR at most " + itoa(limits.ParkedPerCommandMax) + " IDs at a time")
			}
			cmd.Filter.Streams = ids
		}
		return operation{command: cmd, size: len(key) + len(group) + 20*len(a), word: func(w *resp.Buffer, r *engine.Result, _ *engine.Answer) {
			if !noGroup(w, r, key, group) {
				w.Int(r.Count)
			}
		}}, true
	}
}

func buildCancel(c *conn, a [][]byte) (operation, bool) {
	s, text := c.s.sealer()
	if s == nil {
		return c.fail(text)
	}
	id, err := s.ParseMessageID(string(a[3]))
	if err != nil {
		return c.fail("ERR invalid message ID: use the one that XADD with DELAY returned")
	}
	if id.Kind == engine.KindDuplicate {
		id = id.Original()
	}
	return operation{command: &engine.Delayed{Topic: string(a[2]), ID: id, Cancel: true}, size: len(a[2]) + 32,
		word: func(w *resp.Buffer, r *engine.Result, _ *engine.Answer) {
			switch r.Code {
			case errs.OK:
				w.Int(1)
			case errs.MessageNotFound, errs.Conflict, errs.TopicNotFound:
				w.Int(0)
			default:
				w.Error(refusalText(r.Code))
			}
		}}, true
}

// sealed is a Sealer and the secret it was made with.
type sealed struct {
	secret []byte
	sealer *engine.Sealer
}

// sealer returns what turns message IDs into the texts that the queue protocol has for them too, or why there is none.
func (s *Server) sealer() (*engine.Sealer, string) {
	secret := s.backend.Secret()
	if k := s.sealed.Load(); k != nil && bytes.Equal(k.secret, secret) {
		return k.sealer, ""
	}
	if len(secret) == 0 {
		return nil, "CLUSTERDOWN The cluster is down: this node has not met its cluster yet, nothing was done"
	}
	k := &sealed{secret: bytes.Clone(secret), sealer: engine.NewSealer(secret)}
	s.sealed.Store(k)
	return k.sealer, ""
}

// wordAddOnce words an XADD whose entry may have no stream ID, not yet or not any more: it is called by its message ID then.
func wordAddOnce(s *engine.Sealer) wordFunc {
	return func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
		p := &r.Published
		if r.Code != errs.OK || p.Stream != (engine.StreamID{}) || p.Count != 1 {
			wordAdd(w, r, a)
			return
		}
		id := p.ID(0)
		if id.Kind == engine.KindDuplicate {
			id = id.Original()
		}
		w.String(s.MessageID(id))
	}
}
