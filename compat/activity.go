package compat

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/compat/advice"
)

// Activity describes the first maxClients connections of this node's Valkey port, and the commands that clients have
// sent since the node started.
func (s *Server) Activity(maxClients int) (advice.Activity, error) {
	conns := s.clients.list()
	a := advice.Activity{Connections: len(conns), Unsupported: map[string]uint64{}, Refused: s.refusals.Recent()}
	a.Calls = s.stats.Calls()
	user, secure := s.users.Default(), s.opts.TLS != nil
	a.Requires = advice.Requirements{TLS: secure, ClientCertificate: secure && s.opts.ClientCertificates,
		Password: !isOpen(user), User: !user.Enabled}
	now := time.Now()
	for _, c := range conns[:min(len(conns), maxClients)] {
		a.Clients = append(a.Clients, c.activity(now))
	}
	registry := prometheus.NewRegistry()
	if err := registry.Register(s.metrics.unsupported); err != nil {
		return a, err
	}
	families, err := registry.Gather()
	for _, family := range families {
		for _, m := range family.GetMetric() {
			a.Unsupported[m.GetLabel()[0].GetValue()] = uint64(m.GetCounter().GetValue())
		}
	}
	return a, err
}

func (c *conn) activity(now time.Time) advice.Client {
	c.mu.Lock()
	blocked := c.blocked != nil
	c.mu.Unlock()
	d := &c.desc
	age := now.Sub(c.since)
	idle := min(now.Sub(time.Unix(0, d.lastAt.Load())), age)
	d.mu.Lock()
	defer d.mu.Unlock()
	out := advice.Client{
		ID: c.id, Address: c.nc.RemoteAddr().String(), Name: d.name, User: d.user, Library: d.libName, LibraryVersion: d.libVer,
		Protocol: d.proto, DB: int(d.db), Blocked: blocked, AgeSeconds: int64(age.Seconds()), IdleSeconds: int64(idle.Seconds()),
	}
	if spec := d.lastCommand.Load(); spec != nil {
		out.LastCommand = spec.Name
	}
	return out
}
