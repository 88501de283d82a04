package compat

import (
	"cmp"
	"slices"
	"strings"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto/origin"
)

// Client-side caching. A client receives an invalidation when a log entry changes a key, whichever node proposed it. With BCAST it covers
// the keys with the client's prefixes, and otherwise the keys that the client has read since their last change.

type trackingOptions struct {
	on, optIn, optOut, bcast bool
	// noLoop has the client's recent writes if it has asked for NOLOOP, and is nil otherwise.
	noLoop *origin.Client
	// caching is the CLIENT CACHING choice (yes or no) for the next command. It is valid only if cachingSet is true.
	caching, cachingSet bool
	// redirect is the client that invalidations go to, 0 for this one.
	redirect uint64
	prefixes []string
	// tracker is nil until the client can have cached a key. commands numbers the commands since then.
	tracker  *tracker
	commands uint64
}

func cmdClientTracking(c *conn, a [][]byte) {
	old := &c.tracking
	var t trackingOptions
	redirected := false
	for i := 3; i < len(a); i++ {
		more := i+1 < len(a)
		switch word := lower(a[i]); {
		case word == "redirect" && more:
			i++
			n, ok := resp.ParseInt(a[i])
			switch {
			case redirected:
				c.w.Error("ERR A client can only redirect to a single other client")
				return
			case !ok:
				c.w.Error(argv.ErrNotInteger)
				return
			case n < 1 || c.s.clients.get(uint64(n)) == nil:
				c.w.Error("ERR The client ID you want redirect to does not exist")
				return
			}
			redirected, t.redirect = true, uint64(n)
		case word == "bcast":
			t.bcast = true
		case word == "optin":
			t.optIn = true
		case word == "optout":
			t.optOut = true
		case word == "noloop":
			t.noLoop = cmp.Or(old.noLoop, new(origin.Client))
		case word == "prefix" && more:
			i++
			t.prefixes = append(t.prefixes, string(a[i]))
		default:
			c.w.Error(argv.ErrSyntax)
			return
		}
	}
	switch lower(a[2]) {
	case "on":
	case "off":
		c.endTracking()
		c.w.OK()
		return
	default:
		c.w.Error(argv.ErrSyntax)
		return
	}
	switch {
	case !t.bcast && len(t.prefixes) > 0:
		c.w.Error("ERR PREFIX option requires BCAST mode to be enabled")
	case old.on && old.bcast != t.bcast:
		c.w.Error("ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.")
	case t.bcast && (t.optIn || t.optOut):
		c.w.Error("ERR OPTIN and OPTOUT are not compatible with BCAST")
	case t.optIn && t.optOut:
		c.w.Error("ERR You can't specify both OPTIN mode and OPTOUT mode")
	case t.optIn && old.optOut, t.optOut && old.optIn:
		c.w.Error("ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.")
	case t.bcast && len(old.prefixes)+len(t.prefixes) > prefixesMax:
		c.w.Error("ERR a client may track at most " + itoa(prefixesMax) + " prefixes")
	default:
		if text := cmp.Or(overlap(old.prefixes, t.prefixes), c.s.upstream.RefuseTracking(t.bcast, t.prefixes, t.redirect != 0)); text != "" {
			c.w.Error(text)
			return
		}
		t.prefixes = slices.Concat(old.prefixes, t.prefixes)
		if t.bcast && !c.reserveNames(trackedNames, len(strings.Join(t.prefixes, ""))) {
			c.w.Error(errNamesLimit)
			return
		}
		slices.Sort(t.prefixes)
		t.on, t.tracker, t.commands = true, old.tracker, old.commands
		c.tracking = t
		if t.bcast || t.tracker != nil {
			c.register()
		}
		c.describeTracking()
		c.w.OK()
	}
}

// prefixesMax bounds the prefixes of one client: each changed key is compared with all of them.
const prefixesMax = 64

// overlap returns Valkey's error if one prefix is a prefix of another, or "".
func overlap(old, given []string) string {
	both := func(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }
	for i, p := range given {
		for _, o := range old {
			if both(p, o) {
				return "ERR Prefix '" + p + "' overlaps with an existing prefix '" + o + "'. Prefixes for a single client must not overlap."
			}
		}
		for _, o := range given[i+1:] {
			if both(p, o) {
				return "ERR Prefix '" + p + "' overlaps with another provided prefix '" + o + "'. Prefixes for a single client must not overlap."
			}
		}
	}
	return ""
}

func (c *conn) endTracking() {
	if c.tracking.tracker != nil {
		c.s.trackers.remove(c)
	}
	c.tracking = trackingOptions{}
	c.reserveNames(trackedNames, 0)
	c.describeTracking()
}

func (c *conn) describeTracking() {
	t := &c.tracking
	flags := ""
	if t.bcast {
		flags = "tB"
	} else if t.on {
		flags = "t"
	}
	c.desc.set(func(d *description) { d.flags, d.redirect = flags, t.target() })
}

func cmdClientTrackingInfo(c *conn, _ [][]byte) {
	t := &c.tracking
	flags := []string{"off"}
	if t.on {
		flags[0] = "on"
		for _, f := range []struct {
			set  bool
			name string
		}{{t.bcast, "bcast"}, {t.optIn, "optin"}, {t.cachingSet && t.caching, "caching-yes"}, {t.optOut, "optout"}, {t.cachingSet && !t.caching, "caching-no"},
			{t.noLoop != nil, "noloop"}, {t.redirect != 0 && c.s.clients.get(t.redirect) == nil, "broken_redirect"}} {
			if f.set {
				flags = append(flags, f.name)
			}
		}
	}
	render.Map(&c.w,
		"flags", func() { render.StringSet(&c.w, flags) },
		"redirect", t.target(),
		"prefixes", t.prefixes)
}

func cmdClientGetRedir(c *conn, _ [][]byte) { c.w.Int(c.tracking.target()) }

// target returns the ID of the client that receives this client's cache invalidations: 0 for itself, or -1 if tracking is off.
func (t *trackingOptions) target() int64 {
	if !t.on {
		return -1
	}
	return int64(t.redirect)
}

// tracked reports whether a client without BCAST may cache the current command's reads.
func (t *trackingOptions) tracked() bool {
	if t.cachingSet {
		return t.caching
	}
	return t.on && !t.bcast && !t.optIn
}

// endCommand clears the CLIENT CACHING choice, which holds for the next command or transaction.
func (t *trackingOptions) endCommand(spec *command.Spec, inTransaction bool) {
	if t.cachingSet && !inTransaction && (spec == nil || spec.Name != "client|caching") {
		t.cachingSet = false
	}
}
