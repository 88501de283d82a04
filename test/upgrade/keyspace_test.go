package upgrade

import (
	"fmt"
	"strings"

	"github.com/valkey-io/valkey-go"
)

// keyReads show all that writeKeys has written.
var keyReads = []string{
	"KEYS *:*", "GET small:string", "GET large:string", "PEXPIRETIME small:string", "PEXPIRETIME large:list", "EXISTS deleted",
	"LRANGE small:list 0 -1", "LRANGE large:list 0 -1", "HGETALL small:hash", "HGETALL large:hash", "SMEMBERS small:set", "SMEMBERS large:set",
	"ZRANGE small:zset 0 -1 WITHSCORES", "ZRANGE large:zset 0 -1 WITHSCORES", "ZSCORE large:zset 777", "XRANGE events - +",
}

// inDatabase returns a session whose Valkey commands go to a database. The caller closes its resp.
func (s *session) inDatabase(db int) *session {
	s.t.Helper()
	resp, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{s.node.Valkey}, SelectDB: db, ForceSingleClient: true, DisableCache: true, DisableRetry: true})
	if err != nil {
		s.t.Fatal(err)
	}
	other := *s
	other.resp = resp
	return &other
}

// writeKeys writes a key of each type that fits its header row, and one that does not. The contents depend on db. It needs feature
// level 3, and returns a function that checks the keys on any node.
func writeKeys(s *session, db int) (compare func(*session)) {
	s = s.inDatabase(db)
	defer s.resp.Close()
	for size, n := range map[string]int{"small": 4, "large": 2000} {
		var numbers strings.Builder
		for i := range n {
			fmt.Fprint(&numbers, " ", i+2*db)
		}
		s.command("SET " + size + ":string " + strings.ReplaceAll(numbers.String(), " ", ","))
		for _, command := range []string{"RPUSH $:list", "HSET $:hash", "SADD $:set", "ZADD $:zset", "RPUSH deleted"} {
			s.command(strings.ReplaceAll(command, "$", size) + numbers.String())
		}
	}
	for _, line := range []string{"LPOP large:list 500", "ZPOPMIN large:zset 100", "DEL deleted", "EXPIRE small:string 500000", "EXPIRE large:list 600000", "XADD events 1-1 f v"} {
		s.command(line)
	}
	d := &dataset{Responses: map[string]any{}}
	for _, line := range keyReads {
		d.Responses[line] = s.observe(line)
	}
	return func(s *session) {
		s = s.inDatabase(db)
		defer s.resp.Close()
		d.compare(s)
	}
}
