package compat

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/internal/testing/testcert"
	"tercet.dev/tercet/internal/testing/testenv"
)

// withPassword gives the default user every permission, so that only the missing login can refuse a command.
func withPassword(t *testing.T, o Options) Options {
	users, err := acl.Parse(strings.NewReader("user default on >secret ~* &* +@all"))
	if err != nil {
		t.Fatal(err)
	}
	o.Users, o.UsersFrom = users, "users.acl"
	return o
}

// servedWithoutLogin sends each command and subcommand of the table, and returns those that are not refused.
func servedWithoutLogin(t *testing.T, addr string) (served []string) {
	for id := range command.Count() {
		name := command.Name(command.ID(id))
		words, argument := strings.Split(name, "|"), "mymaster"
		if strings.HasSuffix(name, "subscribe") {
			argument = "+switch-master"
		}
		for spec := command.Lookup(name); spec != nil && !spec.Arguments(len(words)); {
			words = append(words, argument)
		}
		c := dial(t, addr)
		c.do("PING") // an allowed command must not count as a login
		if reply := c.do(words...); !strings.Contains(reply, "NOAUTH ") && !strings.HasPrefix(reply, "-ERR unknown ") {
			served = append(served, name)
		}
		c.nc.Close()
	}
	slices.Sort(served)
	return served
}

func TestAnonymousSentinelAllowsOnlyDiscovery(t *testing.T) {
	on, valkey := start(t, withPassword(t, Options{AnonymousSentinel: true}))
	off, _ := start(t, withPassword(t, Options{}))
	for _, port := range []struct{ name, addr, want string }{
		{"the Valkey port", valkey, "auth quit reset"},
		{"the Sentinel port by default", serveSentinel(t, off), "auth quit"},
		{"the Sentinel port", serveSentinel(t, on), `auth client|capa client|getname client|id client|setinfo
			client|setname hello ping psubscribe punsubscribe quit role sentinel|ckquorum
			sentinel|get-master-addr-by-name sentinel|get-primary-addr-by-name sentinel|help sentinel|master
			sentinel|masters sentinel|myid sentinel|primaries sentinel|primary sentinel|replicas sentinel|sentinels
			sentinel|slaves subscribe unsubscribe`},
	} {
		if got := servedWithoutLogin(t, port.addr); !slices.Equal(got, strings.Fields(port.want)) {
			t.Errorf("%s serves %s", port.name, got)
		}
	}
}

func TestAnonymousSentinelChecksArguments(t *testing.T) {
	s, addr := start(t, withPassword(t, Options{AnonymousSentinel: true, MasterNames: []string{"jobs"}}))
	c := dial(t, serveSentinel(t, s))
	for _, line := range []string{"FAILOVER jobs", "SET jobs quorum 1", "CONFIG SET a b", "CONFIG GET *", "RESET *",
		"MONITOR m 127.0.0.1 1 1", "REMOVE jobs", "FLUSHCONFIG"} {
		c.check([][2]string{{"SENTINEL " + line, "-ERR unknown subcommand …"}})
	}
	for _, line := range []string{"SUBSCRIBE news", "SUBSCRIBE +sdown news", "SUBSCRIBE __sentinel__:hello",
		"SUBSCRIBE __redis__:invalidate", "PSUBSCRIBE __key*", "PSUBSCRIBE * news.*", "SENTINEL MASTER other",
		"SUBSCRIBE +" + strings.Repeat("a", 64)} {
		c.check([][2]string{{line, "-NOAUTH …"}})
	}
	c.check([][2]string{{"HELLO 3 AUTH default wrong", "-WRONGPASS …"}, {"HELLO 3", "%…"}, {"SENTINEL MASTER jobs", "%…"}})

	patterns := []string{"*", "switch-master", "[-+]sdown", "+slave-reconf-done"}
	for len(patterns) < 64 {
		patterns = append(patterns, "+"+strings.Repeat("a", len(patterns)))
	}
	for _, pattern := range patterns {
		c.check([][2]string{{"PSUBSCRIBE " + pattern, ">3|…"}})
	}
	c.want("SUBSCRIBE +sdown", "-NOAUTH Authentication required for more than 64 subscriptions.")
	dial(t, addr).check([][2]string{{"AUTH secret", "+OK"}, {"PUBLISH news x", ":0"}, {"PUBLISH +sdown x", ":0"}})
	c.check([][2]string{{"INFO", "-NOAUTH …"}, {"AUTH secret", "+OK"}, {"SENTINEL MASTER other", "%…"}})
}

func TestAnonymousSubscriberOutlastsLoginTimeoutAndDefaultUser(t *testing.T) {
	s, addr := start(t, Options{AnonymousSentinel: true, Limits: Limits{LoginTimeout: time.Second}})
	admin, port := dial(t, addr), serveSentinel(t, s)
	admin.want("ACL SETUSER default >secret", "+OK")
	anonymous, loggedIn := dial(t, port), dial(t, port)
	loggedIn.want("AUTH secret", "+OK")
	for _, c := range []*client{anonymous, loggedIn} {
		c.check([][2]string{{"SUBSCRIBE +sdown", "*3|…"}, {"PING", "*2|…"}})
	}
	admin.want("ACL SETUSER default reset", "+OK")
	loggedIn.closed("")
	dial(t, port).closed("") // a silent client still times out
	anonymous.want("SUBSCRIBE +odown", "*3|$9|subscribe|$6|+odown|:2")
}

func TestAnonymousSentinelKeepsProtectedMode(t *testing.T) {
	remote := func(o Options) *client {
		s, _ := start(t, o)
		addr := testenv.Serve(t, func(l net.Listener) error { return s.ServeSentinel(fromAfar{l, "192.0.2.7"}) })
		t.Cleanup(func() { s.Close() })
		return dial(t, addr)
	}
	remote(Options{AnonymousSentinel: true}).closed(strings.TrimSuffix(errProtected, "\r\n") + "|")
	remote(withPassword(t, Options{AnonymousSentinel: true})).want("PING", "+PONG")
}

func TestAnonymousSentinelKeepsTLS(t *testing.T) {
	ca := testcert.New(t, t.TempDir())
	certificates := []tls.Certificate{ca.Issue("node", "127.0.0.1").TLS}
	config := &tls.Config{Certificates: certificates, ClientCAs: ca.Pool, ClientAuth: tls.RequireAndVerifyClientCert}
	s, _ := start(t, withPassword(t, Options{AnonymousSentinel: true, TLS: config, ClientCertificates: true}))
	port := serveSentinel(t, s)
	secured := func(own []tls.Certificate) net.Conn {
		return tls.Client(dial(t, port).nc, &tls.Config{RootCAs: ca.Pool, ServerName: "127.0.0.1", Certificates: own})
	}
	for name, nc := range map[string]net.Conn{
		"plain": dial(t, port).nc, "no certificate": secured(nil), "certificate": secured(certificates),
	} {
		io.WriteString(nc, "PING\r\n")
		if reply, err := readReply(bufio.NewReader(nc)); (reply == "+PONG\r\n") != (name == "certificate") {
			t.Errorf("%s: %q, %v", name, reply, err)
		}
	}
}
