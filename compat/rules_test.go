package compat

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/nodetest"
)

// TestUnreadableRules: a rule that would not come back from where users are kept is refused, and a user whose rules cannot be read
// can be set anew.
func TestUnreadableRules(t *testing.T) {
	node := nodetest.Start(t, 1)[0]
	_, addr := start(t, Options{Backend: node})
	c := dial(t, addr)
	for _, blank := range []string{"\u3000", "\u00a0", "\u0085", "\v", "\f", " ", "\x00"} {
		rule := "~a" + blank + "*"
		if got := c.do("ACL", "SETUSER", "default", rule); !strings.HasSuffix(got, "Syntax error") {
			t.Errorf("%q: %s", rule, got)
		}
		if got := c.do("ACL", "SETUSER", "a"+blank+"b", "on"); got != "-ERR Usernames can't contain spaces or null characters" {
			t.Errorf("the name a%qb: %s", blank, got)
		}
	}
	if _, err := (StoredUsers{node}).Set(t.Context(), "default", []string{"on", "~a\u3000*"}); errs.CodeOf(err) != errs.InvalidBody {
		t.Errorf("a rule with a space, without a connection: %v", err)
	}
	c.want("ACL WHOAMI", "$7|default")

	// As a release wrote them that knows other rules.
	f := newFake()
	for name, rules := range map[string]string{"admin": "on nopass ~* &* +@all", "default": "on nopass ~* +@newer"} {
		f.document(&proto.Document{Key: name, Value: []byte(rules)})
	}
	_, addr = start(t, Options{Backend: f})
	c = dial(t, addr)
	c.want("PING", "-NOAUTH Authentication required.")
	c.want("AUTH admin x", "+OK")
	if got := c.do("ACL", "SETUSER", "default", "+ping"); !strings.Contains(got, "stored rules are invalid; begin with reset") {
		t.Errorf("a change of them: %s", got)
	}
	c.want("ACL SETUSER default reset on nopass +@all", "+OK")
	dial(t, addr).want("PING", "+PONG")
}

// TestUsersTakenAway: whoever listens or waits as a user that is deleted, or hears a channel that is taken away, is cut off on
// every node; the client that did it hears the reply first.
func TestUsersTakenAway(t *testing.T) {
	f := newFake()
	reg := prometheus.NewRegistry()
	_, here := start(t, Options{Backend: f})
	_, there := start(t, Options{Backend: f, Registerer: reg})
	admin := dial(t, here)
	admin.want("ACL SETUSER bob on nopass ~* &news &jobs* +@all", "+OK")
	login := func(addr string) *client {
		t.Helper()
		c := dial(t, addr)
		c.want("AUTH bob x", "+OK")
		return c
	}
	news, jobs, all := login(there), login(there), login(there)
	news.want("SUBSCRIBE news", "*3|$9|subscribe|$4|news|:1")
	jobs.want("SSUBSCRIBE jobs1", "*3|$10|ssubscribe|$5|jobs1|:1")
	all.want("PSUBSCRIBE jobs*", "*3|$10|psubscribe|$5|jobs*|:1")
	admin.want("ACL SETUSER bob resetchannels &jobs*", "+OK")
	news.closed("")
	if n := closedBy(t, reg, "permission"); n != 1 {
		t.Errorf("%v clients were cut off", n)
	}
	jobs.want("PING", "*2|$4|pong|$0|")
	all.want("PING", "*2|$4|pong|$0|")

	self := login(here)
	self.want("ACL DELUSER bob", ":1")
	self.closed("")
	jobs.closed("")
	all.closed("")
	admin.want("PING", "+PONG")
}

// TestChangedRules: EXEC does not run what the client's user may not do any more.
func TestChangedRules(t *testing.T) {
	_, addr := nodeServer(t)
	admin, bob := dial(t, addr), dial(t, addr)
	admin.want("ACL SETUSER bob on nopass ~* +@all", "+OK")
	bob.want("AUTH bob x", "+OK")
	bob.want("MULTI", "+OK")
	for _, line := range []string{"XADD k 1-1 f v", "XLEN k", "XADD other 1-1 f v", "PING"} {
		bob.want(line, "+QUEUED")
	}
	admin.want("ACL SETUSER bob resetkeys ~k -ping", "+OK")
	const why = "-NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: "
	bob.want("EXEC", "*4|$3|1-1|:1|"+why+"No permissions to access a key|"+why+"User bob has no permissions to run the 'ping' command")
	admin.want("EXISTS k other", ":1")
}

// TestWhatUsersMayAsk: channels of shards are judged as channels, ACL DRYRUN judges as commands are judged, and what concerns the
// server is not for everybody.
func TestWhatUsersMayAsk(t *testing.T) {
	_, addr := nodeServer(t)
	admin, bob := dial(t, addr), dial(t, addr)
	admin.want("ACL SETUSER bob on nopass ~orders:* &news +@all -@admin", "+OK")
	bob.want("AUTH bob x", "+OK")
	bob.want("AUTH bob y", "+OK") // once more
	bob.check([][2]string{
		{"SPUBLISH news hello", ":0"},
		{"SPUBLISH other hello", "-NOPERM No permissions to access a channel"},
		{"SSUBSCRIBE other", "-NOPERM No permissions to access a channel"},
		{"SSUBSCRIBE news", "*3|$10|ssubscribe|$4|news|:1"},
		{"SUNSUBSCRIBE news", "*3|$12|sunsubscribe|$4|news|:0"},
		{"CONFIG SET maxmemory 1", "-NOPERM User bob has no permissions to run the 'config|set' command"},
		{"DEBUG SLEEP 10", "-ERR unknown command 'DEBUG', with args beginning with: 'SLEEP' '10' "},
		{"AUTH nobody x", "-WRONGPASS …"},
		{"ACL WHOAMI", "$3|bob"},
	})
	admin.check([][2]string{
		{"ACL DRYRUN bob SSUBSCRIBE news", "+OK"},
		{"ACL DRYRUN bob SUBSCRIBE other", "$…"},
		{"ACL DRYRUN bob PUBLISH news m", "+OK"},
		{"CONFIG SET maxmemory 1", "-ERR …"},
	})
	pattern := strings.Repeat("*a", 1<<19)
	admin.wantLarge("a rule of 1 MiB", admin.do("ACL", "SETUSER", "bob", "~"+pattern), "-ERR the rules of a user may have at most 65536 bytes")
	bob.wantLarge("PSUBSCRIBE", bob.do("PSUBSCRIBE", pattern), "-NOPERM No permissions to access a channel")
	admin.wantLarge("PSUBSCRIBE", admin.do("PSUBSCRIBE", pattern), "*3|$10|psubscribe|"+bulk(pattern)+"|:1")
	bob.want("PUBLISH news "+strings.Repeat("a", 1<<16), ":0")
}

// TestSettingsInMulti: TERCET GETSTREAM and GETGROUP are answered in a transaction as they are outside.
func TestSettingsInMulti(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.want("XADD k 1-1 f v", "$3|1-1")
	c.want("XGROUP CREATE k g 0", "+OK")
	stream, group := c.do("TERCET", "GETSTREAM", "k"), c.do("TERCET", "GETGROUP", "k", "g")
	c.want("MULTI", "+OK")
	c.want("TERCET GETSTREAM k", "+QUEUED")
	c.want("TERCET GETGROUP k g", "+QUEUED")
	c.want("TERCET GETGROUP k none", "+QUEUED")
	c.want("EXEC", "*3|"+stream+"|"+group+"|-NOGROUP No such key 'k' or consumer group 'none'")
}
