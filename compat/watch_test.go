package compat

import (
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/proto"
)

func TestWatchExpiredKey(t *testing.T) {
	_, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	for _, create := range []string{"SET k v", "RPUSH k v", "XADD k * f v"} {
		for round := range 6 {
			c.do("DEL", "k")
			c.do(strings.Fields(create)...)
			c.want("PEXPIRE k 1", ":1")
			waitFor(t, "the key to expire", func() bool { return c.do("EXISTS", "k") == ":0" })
			c.want("WATCH k k", "+OK")
			want := "*1|+OK"
			if round == 0 {
				other.check([][2]string{{"SET k v", "+OK"}, {"DEL k", ":1"}})
				want = "*-1"
			}
			c.check([][2]string{{"MULTI", "+OK"}, {"SET k w", "+QUEUED"}, {"EXEC", want}})
		}
	}
}

// arq watches a new job's missing key, and takes a null reply to EXEC for a duplicate.
func TestWatchOfAMissingKeyIgnoresOtherKeys(t *testing.T) {
	_, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	const create = "for i=1,5000 do redis.call('set',i,1) end "
	for _, write := range []string{"SET job v", "EVAL return(redis.call('set','job','v')) 0"} {
		c.want("WATCH job", "+OK")
		other.wantScript(create, "$-1")
		other.wantScript("for i=1,5000 do redis.call('del',i) end", "$-1")
		c.check([][2]string{{"MULTI", "+OK"}, {write, "+QUEUED"}, {"EXEC", "*1|+OK"}, {"DEL job", ":1"}, {"WATCH job", "+OK"}})
		other.wantScript(create, "$-1")
		other.want("FLUSHALL", "+OK")
		c.check([][2]string{{"MULTI", "+OK"}, {write, "+QUEUED"}, {"EXEC", "-" + execAbort(render.ErrWatchTooOld.Error())}, {"EXISTS job", ":0"}})
	}
}

func TestOnlyAStreamsContentsAbortItsWatch(t *testing.T) {
	_, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	c.want("XADD s 1-1 f v", "$3|1-1")
	for _, row := range [][2]string{
		{"XGROUP CREATE s g 0", "*0"}, {"XGROUP SETID s g $", "*0"}, {"XSETID s 2-0", "*0"}, {"XADD s 3-0 f v", "*-1"}, {"XGROUP DESTROY s g", "*0"},
		{"MULTI,XGROUP CREATE s g 0,XADD s 4-0 f v,EXEC", "*-1"}, {"MULTI,XDEL s 1-1,XGROUP SETID s g 0,EXEC", "*-1"},
		{"COPY s t,COPY t s REPLACE", "*-1"}, {"XGROUP SETID s g 0", "*0"}, {"RENAME s t,RENAME t s", "*-1"}, {"EXPIRE s 1000", "*-1"},
	} {
		c.want("WATCH s", "+OK")
		other.together(strings.Split(row[0], ",")...)
		if got := c.together("MULTI", "EXEC")[1]; got != row[1] {
			t.Errorf("EXEC after %s: %s, want %s", row[0], got, row[1])
		}
	}
}

func TestWatchSetKeepsTheFirstVersion(t *testing.T) {
	var s watchSet
	for version := range uint64(2) {
		for key := 'a'; key <= 'z'; key++ {
			s.add(proto.Watch{Key: string(key), Version: version})
		}
	}
	if len(s.list) != 26 || s.bytes != 26 || s.list[25] != (proto.Watch{Key: "z"}) {
		t.Errorf("%d bytes in %v", s.bytes, s.list)
	}
}
