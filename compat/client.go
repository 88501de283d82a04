package compat

import (
	"crypto/rand"
	"encoding/hex"
	"slices"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/internal/limits"
)

func randomHex(n int) string {
	b := make([]byte, n)
	rand.Read(b)
	return hex.EncodeToString(b)
}

func cmdPing(c *conn, a [][]byte) {
	switch {
	case len(a) > 2:
		c.w.Error("ERR wrong number of arguments for 'ping' command")
	case c.subs != nil && c.subs.count() > 0 && !c.w.V3:
		c.w.Array(2)
		c.w.String("pong")
		if len(a) == 2 {
			c.w.Bulk(a[1])
		} else {
			c.w.String("")
		}
	case len(a) == 2:
		c.w.Bulk(a[1])
	default:
		c.w.Simple("PONG")
	}
}

func cmdEcho(c *conn, a [][]byte) { c.w.Bulk(a[1]) }

func cmdQuit(c *conn, _ [][]byte) {
	c.w.OK()
	c.replies.Emit()
	c.replies.Finish("quit")
}

func cmdReset(c *conn, _ [][]byte) {
	c.dropQueued()
	c.multi = nil
	c.unwatch()
	c.unsubscribeAll()
	c.subs = nil
	c.endTracking()
	c.endMonitor()
	c.replies.On()
	c.readOnly = false
	c.w.V3 = false
	c.selectDB(0)
	c.desc.set(func(d *description) {
		d.name, d.proto, d.multi, d.watch, d.sub, d.psub, d.ssub = "", 2, -1, 0, 0, 0, 0
		d.noEvict, d.noTouch = false, false
	})
	c.useDefaultUser()
	c.w.Simple("RESET")
}

// validName reports whether b is a valid client or library name: printable ASCII without spaces, within the length limit.
func validName(b []byte) bool {
	return len(b) <= limits.ClientNameBytesMax && !slices.ContainsFunc(b, func(ch byte) bool { return ch < '!' || ch > '~' })
}

const errName = "ERR Client names cannot contain spaces, newlines or special characters."

// The kinds of names that the server keeps in memory for a client: subscribed channels, watched keys, and keys tracked for client-side
// caching.
const (
	subscribedNames = iota
	watchedNames
	trackedNames
	nameKinds
)

// reserveNames sets how many bytes the client's subscribed, watched or tracked names (kind) are charged to the memory budget. It returns
// false, changing nothing, if that exceeds the per-client limit or the budget.
func (c *conn) reserveNames(kind, bytes int) bool {
	more := bytes - c.names[kind]
	total := more
	for _, n := range c.names {
		total += n
	}
	if more > 0 && total > limits.RememberedBytesMax || !c.s.memory.Take(more) {
		return false
	}
	c.names[kind] = bytes
	return true
}

var errNamesLimit = "ERR the channels, patterns, watched keys and tracked prefixes of a connection are limited to " + itoa(limits.RememberedBytesMax) + " bytes"

func cmdClientID(c *conn, _ [][]byte) { c.w.Int(int64(c.id)) }

func cmdClientInfo(c *conn, _ [][]byte) { c.w.Verbatim(c.line() + "\n") }

func cmdClientSetName(c *conn, a [][]byte) {
	if !validName(a[2]) {
		c.w.Error(errName)
		return
	}
	c.desc.set(func(d *description) { d.name = string(a[2]) })
	c.w.OK()
}

func cmdClientGetName(c *conn, _ [][]byte) {
	c.desc.mu.Lock()
	name := c.desc.name
	c.desc.mu.Unlock()
	if name == "" {
		c.w.Null()
		return
	}
	c.w.String(name)
}

func cmdClientSetInfo(c *conn, a [][]byte) {
	option := a[2]
	if !is(option, "lib-name") && !is(option, "lib-ver") {
		c.w.Error("ERR Unrecognized option '" + string(option) + "'")
		return
	}
	if !validName(a[3]) {
		c.w.Error("ERR " + argv.Clip(option, 128) + " cannot contain spaces, newlines or special characters.")
		return
	}
	c.desc.set(func(d *description) {
		if is(option, "lib-name") {
			d.libName = string(a[3])
			c.holds.SetLibrary(d.libName)
		} else {
			d.libVer = string(a[3])
		}
	})
	c.w.OK()
}

func onOff(c *conn, b []byte, set func(on bool)) {
	switch lower(b) {
	case "on":
		set(true)
	case "off":
		set(false)
	default:
		c.w.Error("ERR syntax error")
		return
	}
	c.w.OK()
}

func cmdClientNoEvict(c *conn, a [][]byte) {
	onOff(c, a[2], func(on bool) { c.desc.set(func(d *description) { d.noEvict = on }) })
}

func cmdClientNoTouch(c *conn, a [][]byte) {
	onOff(c, a[2], func(on bool) { c.desc.set(func(d *description) { d.noTouch = on }) })
}

func cmdClientReply(c *conn, a [][]byte) {
	switch lower(a[2]) {
	case "on":
		c.replies.On()
		c.w.OK()
	case "off":
		c.replies.Off()
	case "skip":
		c.replies.Skip()
	default:
		c.w.Error("ERR syntax error")
	}
}

func cmdClientCapa(c *conn, a [][]byte) {
	for _, word := range a[2:] {
		if is(word, "stale") {
			c.capaStale = true
		}
	}
	c.w.OK()
}

func cmdClientPause(c *conn, _ [][]byte) {
	c.s.refusals.Add("client|pause")
	c.w.Error("ERR CLIENT PAUSE is not supported: the other nodes would keep serving")
}

func cmdClientCaching(c *conn, a [][]byte) {
	t := &c.tracking
	if !t.on {
		c.w.Error("ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled")
		return
	}
	switch lower(a[2]) {
	case "yes":
		if !t.optIn {
			c.w.Error("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
			return
		}
		t.caching, t.cachingSet = true, true
	case "no":
		if !t.optOut {
			c.w.Error("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
			return
		}
		t.caching, t.cachingSet = false, true
	default:
		c.w.Error("ERR syntax error")
		return
	}
	c.w.OK()
}

func cmdReadOnly(c *conn, _ [][]byte) {
	// Valkey rejects READONLY outside cluster mode, but clients that read from replicas send it to any node.
	c.readOnly = true
	c.w.OK()
}

func cmdReadWrite(c *conn, _ [][]byte) {
	c.readOnly = false
	c.w.OK()
}
