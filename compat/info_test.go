package compat

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/sys/memory"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/nodetest"
)

// TestCommandTable: what COMMAND says about the commands that Redis 7.0 has too is what it says there, keys and what is done
// to them included. Clients route by it.
func TestCommandTable(t *testing.T) {
	testenv.Integration(t)
	_, addr := start(t, Options{})
	var names []string
	for _, s := range command.Specs() {
		names = append(names, s.Name)
		for _, sub := range s.Subcommands {
			names = append(names, sub.Name)
		}
	}
	steps := []step{append(step{"COMMAND", "INFO"}, names...)}
	for _, line := range []string{"XADD k * f v", "XREADGROUP GROUP streams c STREAMS a b > >", "XDEL k 1", "DEL a b", "RENAME a b", "COPY a b", "SET a b", "SET a b EX 1 GET", "GETDEL a", "TYPE a",
		"BLPOP a b 0", "BLMOVE a b LEFT LEFT 0", "BLMPOP 0 2 a b LEFT", "ZUNIONSTORE d 2 a b", "SORT a STORE d", "MSET a 1 b 2", "BITOP AND d a b", "PFMERGE d a"} {
		steps = append(steps, append(step{"COMMAND", "GETKEYSANDFLAGS"}, strings.Fields(line)...))
	}
	ours, theirs := dialPeer(t, addr, true).all(t, steps), dialPeer(t, redisServer(t), true).all(t, steps)
	for i, name := range names {
		us, them := ours[0].list[i], theirs[0].list[i]
		if them.t == '_' {
			continue // newer than 7.0, or not theirs
		}
		if slices.Contains(changedSinceRedis7, name) {
			continue
		}
		if got, want := describe(us), describe(them); got != want {
			t.Errorf("%s\ntercet: %s\nredis:  %s", name, got, want)
		}
	}
	for i, s := range steps[1:] {
		if got, want := ours[i+1].String(), theirs[i+1].String(); got != want {
			t.Errorf("%q\ntercet: %s\nredis:  %s", s, got, want)
		}
	}
}

// changedSinceRedis7 are the commands whose flags, tips or arity differ between Redis 7.0 and Valkey.
var changedSinceRedis7 = strings.Fields("blmove blpop brpop brpoplpush bzpopmax bzpopmin msetnx sinterstore zrank zrevrank")

// TestCommandTableOfValkey9 is TestCommandTable for the data commands that Valkey 9.1 has and Redis 7.0 lacks.
func TestCommandTableOfValkey9(t *testing.T) {
	testenv.Integration(t)
	_, addr := start(t, Options{})
	info := step{"COMMAND", "INFO"}
	for _, cmd := range kv.Commands() {
		if cmd.Since >= "9" && cmd.Since < "9.2" && cmd.Name != "hgetex" { // its key flags differ on purpose
			info = append(info, cmd.Name)
		}
	}
	steps := []step{info, strings.Fields("COMMAND GETKEYSANDFLAGS MSETEX 2 a 1 b 2 NX")}
	ours, theirs := dialPeer(t, addr, true).all(t, steps), dialPeer(t, runRedis(t, "valkey-server"), true).all(t, steps)
	for i, name := range info[2:] {
		if got, want := describe(ours[0].list[i]), describe(theirs[0].list[i]); got != want {
			t.Errorf("%s\ntercet: %s\nvalkey: %s", name, got, want)
		}
	}
	if got, want := ours[1].String(), theirs[1].String(); got != want {
		t.Errorf("the keys of MSETEX\ntercet: %s\nvalkey: %s", got, want)
	}
}

// TestCommandDocs: every command has a summary, and arguments in a form that clients can show.
func TestCommandDocs(t *testing.T) {
	_, addr := start(t, Options{})
	c := dial(t, addr)
	for _, s := range command.Specs() {
		for _, k := range append([]*command.Spec{s}, s.Subcommands...) {
			if k.Summary == "" {
				t.Errorf("%s has no summary", k.Name)
			}
			if least := max(k.Arity, -k.Arity) - 1 - strings.Count(k.Name, "|"); least > 0 && len(k.Syntax) == 0 && len(k.Subcommands) == 0 {
				t.Errorf("%s takes %d arguments and describes none", k.Name, least)
			}
		}
	}
	c.want("COMMAND DOCS XLEN", "*2|$4|xlen|*8|$7|summary|$31|Counts the entries of a stream.|$5|since|$5|5.0.0|$5|group|$6|stream|$9|arguments|*1|*4|$4|name|$3|key|$4|type|$6|string")
	if got := c.do("COMMAND", "DOCS", "xpending"); !strings.HasSuffix(got, "*6|$5|flags|*1|+optional|$4|name|$47|[IDLE min-idle-time] start end count [consumer]|$4|type|$6|string") {
		t.Errorf("what may be left out: %s", got)
	}
}

// describe returns a command's description without subcommands, with its sets sorted. Valkey marks MULTI and WATCH as
// no_multi, which Redis 7.0 does not.
func describe(v value) string {
	var walk func(v *value)
	walk = func(v *value) {
		for i := range v.list {
			walk(&v.list[i])
		}
		if v.t == '~' {
			v.list = slices.DeleteFunc(v.list, func(f value) bool { return f.text == "no_multi" })
			slices.SortFunc(v.list, func(a, b value) int { return strings.Compare(a.text, b.text) })
		}
		v.without("notes")
	}
	parts := v.list[:9]
	for i := range parts {
		walk(&parts[i])
	}
	return fmt.Sprint(parts)
}

// infoField returns a line's value of INFO.
func infoField(info, name string) string {
	_, rest, _ := strings.Cut(info, "|"+name+":")
	value, _, _ := strings.Cut(rest, "|")
	return value
}

func TestInfoAtAFollowerCountsOwnWrites(t *testing.T) {
	for i, node := range nodetest.Start(t, 3) {
		_, addr := start(t, Options{Backend: node})
		c := dial(t, addr)
		for n := 20*i + 1; n <= 20*i+20; n++ {
			c.want(fmt.Sprint("SET k", n, " v"), "+OK")
			if got := infoField(c.do("INFO", "keyspace"), "db0"); !strings.HasPrefix(got, fmt.Sprint("keys=", n, ",")) {
				t.Fatalf("after %d keys, db0 is %q", n, got)
			}
		}
	}
}

func TestWhatToolsAskOfAServer(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.want("MODULE LIST", "*0")
	if total, err := strconv.ParseInt(infoField(c.do("INFO", "memory"), "total_system_memory"), 10, 64); err != nil || total != memory.ProcessLimit() {
		t.Errorf("total_system_memory is %d: %v", total, err)
	}
}

func TestClientReplyInATransaction(t *testing.T) {
	_, addr := nodeServer(t)
	const refused = "-ERR Command 'client|reply' not allowed inside a transaction"
	dial(t, addr).check([][2]string{
		{"MULTI", "+OK"}, {"CLIENT REPLY OFF", refused}, {"SET a 1", "+QUEUED"}, {"CLIENT REPLY ON", refused},
		{"EXEC", "-EXECABORT Transaction discarded because of previous errors."}, {"EXISTS a", ":0"},
	})
}

// TestInfoCounts: what exporters read is counted, not made up.
func TestInfoCounts(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.want("SET a 1", "+OK")
	c.want("SET b 1 EX 1000", "+OK")
	c.want("XADD a * f v", "-WRONGTYPE Operation against a key holding the wrong kind of value")
	c.want("NOSUCH", "-ERR unknown command 'NOSUCH', with args beginning with: ")
	c.want("GET", "-ERR wrong number of arguments for 'get' command")
	info := c.do("INFO")
	for name, want := range map[string]string{"errorstat_ERR": "count=2", "errorstat_WRONGTYPE": "count=1", "total_error_replies": "3", "expired_keys": "0"} {
		if got := infoField(info, name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	if got := infoField(info, "db0"); !strings.HasPrefix(got, "keys=2,expires=1,avg_ttl=") || strings.HasSuffix(got, "=0") {
		t.Errorf("db0 is %q", got)
	}
	if got := infoField(info, "total_net_input_bytes"); got == "" || got == "0" {
		t.Errorf("input is %q", got)
	}
	c.want("SET b 1 PX 1", "+OK")
	waitFor(t, "a key to expire", func() bool {
		c.want("SET a 2", "+OK") // time passes with entries
		return infoField(c.do("INFO", "stats"), "expired_keys") == "1"
	})
}

func TestRates(t *testing.T) {
	var c counts
	start := time.Unix(1000, 0)
	c.rates.last.at = start
	for _, row := range []struct {
		after    time.Duration
		commands uint64
		want     float64
	}{
		{time.Second / 2, 50, 0}, // too early to say
		{2 * time.Second, 100, 50},
		{5 * time.Second / 2, 200, 80}, // another one asks at once
		{4 * time.Second, 500, 200},
		{10 * time.Second, 500, 0},
	} {
		c.commands.Store(row.commands)
		if got := c.rates.look(start.Add(row.after), &c).commands; got != row.want {
			t.Errorf("after %v: %v commands a second, want %v", row.after, got, row.want)
		}
	}
}

func TestInfoCountsCommandsHitsAndMisses(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	for line := range strings.SplitSeq("GET old,CONFIG RESETSTAT,SET k v,GET k,GET none,GET,INCR k,XADD k * f v,"+
		"MGET k k none,EXISTS k none,MULTI,INCR k,STRLEN k,EXEC", ",") {
		c.do(strings.Fields(line)...)
	}
	info := c.do("INFO", "all")
	for _, want := range []string{
		`keyspace_hits:5\b`, `keyspace_misses:3\b`, `cmdstat_get:calls=2,usec=[1-9][^:]*rejected_calls=1,failed_calls=0`,
		`cmdstat_incr:calls=2,[^:]*failed_calls=2`, `cmdstat_xadd:calls=1,[^:]*failed_calls=1`,
	} {
		if !regexp.MustCompile(want).MatchString(info) {
			t.Errorf("no %s in %s", want, info)
		}
	}
}
