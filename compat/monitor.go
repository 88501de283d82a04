package compat

import (
	"time"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/cluster/peers"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/observe/monitor"
	"tercet.dev/tercet/compat/resp"
)

func cmdMonitor(c *conn, _ [][]byte) {
	if c.inExec {
		c.w.Error("ERR MONITOR isn't allowed for DENY BLOCKING client")
		return
	}
	if c.monitor != nil {
		return
	}
	c.monitor = monitor.Open(&c.s.peers)
	c.desc.set(func(d *description) { d.monitor = true })
	c.w.OK()
	c.replies.Emit()
	access := acl.Access{Command: command.Lookup("monitor").ID}
	c.monitor.Deliver(func(lines []peers.Item) {
		verdict := acl.DeniedCommand
		if u := c.s.users.Get(c.desc.userName()); u != nil {
			verdict, _ = u.Check(&access)
		}
		if verdict != acl.Allowed {
			c.replies.Kill("permission")
			return
		}
		var w resp.Buffer
		for _, line := range lines {
			w.Simple(line.Value)
		}
		if len(w.B) > 0 {
			c.replies.Push(w.B)
		}
	})
}

func (c *conn) endMonitor() {
	if c.monitor != nil {
		c.monitor.Close()
		c.monitor = nil
		c.desc.set(func(d *description) { d.monitor = false })
	}
}

// showMonitors records a command that has passed its checks. As in Valkey, administrative commands are left out: they may hold passwords.
func (c *conn) showMonitors(spec *command.Spec, args [][]byte) {
	if c.s.feed.Active() && !spec.Is(command.Admin) {
		c.s.feed.Record(time.Now(), int(c.db), c.nc.RemoteAddr().String(), args)
	}
}
