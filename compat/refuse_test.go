package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/raft/nodetest"
)

func TestFlushOfNamedDatabases(t *testing.T) {
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], FlushDatabases: []int{0, 1}})
	c := dial(t, addr)
	const refused = "-ERR flushdb is not allowed…"
	c.check([][2]string{
		{"XADD topic 1-1 f v", "$3|1-1"}, {"FLUSHDB", refused},
		{"SELECT 2", "+OK"}, {"SET k v", "+OK"}, {"FLUSHDB", refused},
		{"SELECT 1", "+OK"}, {"SET k v", "+OK"}, {"FLUSHALL", "-ERR flushall is not allowed…"}, {"FLUSHDB ASYNC", "+OK"}, {"DBSIZE", ":0"},
	})
	c.together("MULTI", "SELECT 0", "FLUSHDB", "EXEC")
	c.together("SELECT 1", "MULTI", "EVAL return 0", "SELECT 0", "FLUSHDB", "EXEC")
	c.check([][2]string{{"SELECT 0", "+OK"}, {"XLEN topic", ":1"}, {"SELECT 2", "+OK"}, {"DBSIZE", ":1"}})
}

func TestWhichRefusalsAreListed(t *testing.T) {
	s, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0]})
	c := dial(t, addr)
	c.together("CLIENT MAINT_NOTIFICATIONS ON", "MODULE LIST", "CLUSTER NODES", "GET", "CONFIG SET appendonly yes", strings.Repeat("x", 41),
		"SELECT 1", "FLUSHDB", "MULTI", "FLUSHDB", "EXEC", "geoadd secret 1 1 secret", "FUNCTION DUMP", "CLIENT PAUSE 1",
		"CONFIG SET maxmemory 1", "CONFIG SET secret secret", "ACL SETUSER default >secret")
	c.do("EVAL", "redis.pcall('get') redis.pcall('flushdb') redis.pcall('json.get', 'secret')", "0")
	dial(t, addr).do("STRANGER")
	var got []string
	for _, r := range s.refusals.Recent() {
		got = append(got, fmt.Sprint(r.Command, " ", r.Calls))
	}
	want := []string{"CLIENT PAUSE 1", "CONFIG SET 1", "CONFIG SET maxmemory 1", "FLUSHDB in a script 1", "FLUSHDB in database 1 2",
		"FUNCTION DUMP 1", "GEOADD 1", "JSON.GET in a script 1"}
	if !slices.Equal(got, want) {
		t.Errorf("the list is %q, want %q", got, want)
	}
	c.want("CONFIG RESETSTAT", "+OK")
	if got := s.refusals.Recent(); got != nil {
		t.Errorf("after a reset it is %v", got)
	}
}
