package compat

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/resp"
)

// description is what others may look at: CLIENT LIST, ACL LOG.
type description struct {
	lastAt      atomic.Int64 // when something was last read
	lastCommand atomic.Pointer[command.Spec]

	mu          sync.Mutex
	name        string
	libName     string
	libVer      string
	user        string
	proto       int
	db          uint8
	sub, psub   int
	ssub        int
	multi       int // queued commands, -1 outside of a transaction
	watch       int
	qbuf        int
	flags       string
	redirect    int64 // of tracking, -1 without
	noEvict     bool
	noTouch     bool
	initialized bool
}

func (d *description) setUser(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.user = name
	if !d.initialized {
		d.initialized, d.proto, d.multi, d.redirect = true, 2, -1, -1
	}
}

func (d *description) set(f func(d *description)) {
	d.mu.Lock()
	f(d)
	d.mu.Unlock()
}

// line is the client's line of CLIENT LIST.
func (c *conn) line() string {
	now := time.Now()
	c.mu.Lock()
	blocked := c.blocked != nil
	obl, oll := len(c.out.B)+c.writing, len(c.queue)-c.head
	c.mu.Unlock()
	d := &c.desc
	d.mu.Lock()
	defer d.mu.Unlock()
	flags := ""
	if d.sub+d.psub+d.ssub > 0 {
		flags += "P"
	}
	if d.multi >= 0 {
		flags += "x"
	}
	if blocked {
		flags += "b"
	}
	flags += d.flags
	if d.noEvict {
		flags += "e"
	}
	if d.noTouch {
		flags += "T"
	}
	if flags == "" {
		flags = "N"
	}
	last := "NULL"
	if spec := d.lastCommand.Load(); spec != nil {
		last = spec.Name
	}
	return fmt.Sprintf("id=%d addr=%s laddr=%s fd=-1 name=%s age=%d idle=%d flags=%s db=%d sub=%d psub=%d ssub=%d multi=%d watch=%d qbuf=%d qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=%d oll=%d omem=%d tot-mem=%d events=r cmd=%s user=%s redir=%d resp=%d lib-name=%s lib-ver=%s",
		c.id, c.nc.RemoteAddr(), c.nc.LocalAddr(), d.name, int(now.Sub(c.since).Seconds()),
		int(now.Sub(time.Unix(0, d.lastAt.Load())).Seconds()), flags, d.db, d.sub, d.psub, d.ssub, d.multi, d.watch, d.qbuf,
		obl, oll, obl, obl+d.qbuf, last, d.user, d.redirect, d.proto, d.libName, d.libVer)
}

func sortByID(list []*conn) []*conn {
	slices.SortFunc(list, func(a, b *conn) int {
		if a.id < b.id {
			return -1
		}
		return 1
	})
	return list
}

// clientFilter chooses clients, for LIST and KILL.
type clientFilter struct {
	ids             []uint64
	addr, laddr     string
	user            string
	kind            string
	skipMe          bool
	hasUser, hasIDs bool
	maxAge          int64
}

// parseFilter reads the filters from args[from:]. It writes the error and reports false when they are wrong.
func (c *conn) parseFilter(a [][]byte, from int, kill bool) (clientFilter, bool) {
	f := clientFilter{skipMe: kill}
	for i := from; i < len(a); {
		more := i+1 < len(a)
		switch word := lower(a[i]); {
		case word == "id" && more:
			f.hasIDs = true
			for i++; i < len(a); i++ {
				n, ok := resp.ParseInt(a[i])
				if !ok {
					break // the next filter
				}
				if n < 1 {
					c.w.Error("ERR client-id should be greater than 0")
					return f, false
				}
				f.ids = append(f.ids, uint64(n))
			}
			continue
		case word == "type" && more:
			f.kind = lower(a[i+1])
			switch f.kind {
			case "normal", "pubsub", "master", "primary", "replica", "slave":
			default:
				c.w.Error("ERR Unknown client type '" + string(a[i+1]) + "'")
				return f, false
			}
		case word == "addr" && more:
			f.addr = string(a[i+1])
		case word == "laddr" && more:
			f.laddr = string(a[i+1])
		case word == "user" && more:
			f.hasUser, f.user = true, string(a[i+1])
			if c.s.users.Get(f.user) == nil {
				c.w.Error("ERR No such user '" + f.user + "'")
				return f, false
			}
		case word == "maxage" && more:
			n, ok := resp.ParseInt(a[i+1])
			if !ok {
				c.w.Error("ERR maxage is not an integer or out of range")
				return f, false
			}
			if n < 1 {
				c.w.Error("ERR maxage should be greater than 0")
				return f, false
			}
			f.maxAge = n
		case word == "skipme" && more:
			switch lower(a[i+1]) {
			case "yes":
				f.skipMe = true
			case "no":
				f.skipMe = false
			default:
				c.w.Error("ERR syntax error")
				return f, false
			}
		default:
			c.w.Error("ERR syntax error")
			return f, false
		}
		i += 2
	}
	return f, true
}

// matches reports whether k is one of those that me asks for.
func (f *clientFilter) matches(me, k *conn) bool {
	k.desc.mu.Lock()
	user, subs := k.desc.user, k.desc.sub+k.desc.psub+k.desc.ssub
	k.desc.mu.Unlock()
	kind := "normal"
	if subs > 0 {
		kind = "pubsub"
	}
	switch {
	case f.skipMe && k == me,
		f.hasIDs && !slices.Contains(f.ids, k.id),
		f.addr != "" && f.addr != k.nc.RemoteAddr().String(),
		f.laddr != "" && f.laddr != k.nc.LocalAddr().String(),
		f.hasUser && f.user != user,
		f.kind != "" && f.kind != kind,
		f.maxAge > 0 && time.Since(k.since) < time.Duration(f.maxAge)*time.Second:
		return false
	}
	return true
}

func cmdClientList(c *conn, a [][]byte) {
	f, ok := c.parseFilter(a, 2, false)
	if !ok {
		return
	}
	var b strings.Builder
	for _, k := range c.s.clients.list() {
		if f.matches(c, k) {
			b.WriteString(k.line())
			b.WriteByte('\n')
		}
	}
	c.w.Verbatim(b.String())
}

func cmdClientKill(c *conn, a [][]byte) {
	if len(a) == 3 {
		addr := string(a[2])
		for _, k := range c.s.clients.list() {
			if k.nc.RemoteAddr().String() == addr {
				c.w.OK()
				c.killClient(k)
				return
			}
		}
		c.w.Error("ERR No such client")
		return
	}
	f, ok := c.parseFilter(a, 2, true)
	if !ok {
		return
	}
	n := 0
	for _, k := range c.s.clients.list() {
		if f.matches(c, k) {
			n++
			defer c.killClient(k)
		}
	}
	c.w.Int(int64(n))
}

// killClient closes a client; this one after its reply.
func (c *conn) killClient(k *conn) {
	if k == c {
		c.emit()
		c.finish("killed")
		return
	}
	k.kill("killed")
}

func cmdClientUnblock(c *conn, a [][]byte) {
	withError := false
	if len(a) == 4 {
		switch lower(a[3]) {
		case "timeout":
		case "error":
			withError = true
		default:
			c.w.Error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
			return
		}
	}
	if len(a) > 4 {
		c.w.Error(subcommandSyntax(a))
		return
	}
	n, ok := resp.ParseInt(a[2])
	if !ok {
		c.w.Error("ERR value is not an integer or out of range")
		return
	}
	k := c.s.clients.get(uint64(n))
	c.w.Bool01(k != nil && k.unblock(unblock{withError}))
}

// unblock ends a blocked read. It reports false when the client does not wait.
func (c *conn) unblock(u unblock) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocked == nil {
		return false
	}
	select {
	case c.blocked <- u:
		return true
	default:
		return false
	}
}

// clients are the open connections.
type clients struct {
	mu   sync.Mutex
	last uint64
	byID map[uint64]*conn
}

func (k *clients) init() { k.byID = make(map[uint64]*conn) }

func (k *clients) add(c *conn, limit int) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.byID) >= limit {
		return false
	}
	k.last++
	c.id = k.last
	k.byID[c.id] = c
	return true
}

func (k *clients) remove(c *conn) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.byID, c.id)
}

func (k *clients) get(id uint64) *conn {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.byID[id]
}

func (k *clients) count() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.byID)
}

// list returns the connections by id.
func (k *clients) list() []*conn {
	k.mu.Lock()
	defer k.mu.Unlock()
	out := make([]*conn, 0, len(k.byID))
	for _, c := range k.byID {
		out = append(out, c)
	}
	return sortByID(out)
}
