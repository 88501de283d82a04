package upgrade

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/valkey-io/valkey-go"
)

// databases are the Valkey databases that a dataset uses.
var databases = []int{0, 9}

// keyReads show all that writeKeys has written.
var keyReads = []string{
	"GET $small:string", "GET $large:string", "GET $uploaded", "GET $counter", "EXISTS $gone",
	"LRANGE $small:list 0 -1", "LRANGE $large:list 0 -1", "HGETALL $small:hash", "HGETALL $large:hash", "SMEMBERS $small:set", "SMEMBERS $large:set",
	"ZRANGE $small:zset 0 -1 WITHSCORES", "ZRANGE $large:zset 0 -1 WITHSCORES", "ZSCORE $large:zset 777", "XRANGE $events - +",
}

// inDatabase returns a session whose Valkey commands go to a database. The caller closes its resp.
func (s *session) inDatabase(db int) *session {
	s.t.Helper()
	resp, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{s.node.Valkey}, SelectDB: db,
		ForceSingleClient: true, DisableCache: true, DisableRetry: true, PipelineMultiplex: -1})
	if err != nil {
		s.t.Fatal(err)
	}
	other := *s
	other.resp = resp
	return &other
}

// writeKeys writes a key of each type that fits its header row, and one that does not. The contents depend on db.
func (d *dataset) writeKeys(s *session, db int) {
	s = s.inDatabase(db)
	defer s.resp.Close()
	for size, n := range map[string]int{"small": 4, "large": 2000} {
		var numbers strings.Builder
		for i := range n {
			fmt.Fprint(&numbers, " ", i+2*db)
		}
		s.command(d.expand("SET $" + size + ":string " + strings.ReplaceAll(numbers.String(), " ", ",")))
		for _, command := range []string{"RPUSH $#:list", "HSET $#:hash", "SADD $#:set", "ZADD $#:zset", "RPUSH $gone"} {
			s.command(d.expand(strings.ReplaceAll(command, "#", size)) + numbers.String())
		}
	}
	for _, line := range []string{
		"LPOP $large:list 500", "ZPOPMIN $large:zset 100", "DEL $gone", "EXPIRE $small:string 3600", "EXPIRE $large:list 3600", "XADD $events 1-1 f v",
	} {
		s.command(d.expand(line))
	}
	d.useValkey(s, 0)
}

// useValkey runs the commands that have their own kinds of log entry: scripts, transactions, large strings and blocking pops.
// It expects that it has run the given number of times in this database.
func (d *dataset) useValkey(s *session, runs int) {
	s.t.Helper()
	expect := func(line string, want any) {
		s.t.Helper()
		if got := s.command(d.expand(line)); !reflect.DeepEqual(got, want) {
			s.t.Errorf("%s: %.60s: %.60v, want %.60v", s.node.ID, d.expand(line), got, want)
		}
	}
	const script = "return(redis.call('INCR',KEYS[1]))"
	count, large := int64(4*runs), strings.Repeat(fmt.Sprintf("%08d", runs), 320<<10)
	expect("EVAL "+script+" 1 $counter", count+1)
	expect(fmt.Sprint("EVALSHA ", s.command("SCRIPT LOAD "+script), " 1 $counter"), count+2)
	expect("SET $uploaded "+large, "OK")
	expect("APPEND $uploaded !", int64(len(large)+1))
	expect("GET $uploaded", large+"!")

	// One batch, or the client's keepalive PING could join the transaction.
	var batch valkey.Commands
	for _, line := range []string{"MULTI", "INCR $counter", "EVAL " + script + " 1 $counter", "SET $uploaded " + large, "RPUSH $jobs job", "EXEC"} {
		batch = append(batch, s.resp.B().Arbitrary(strings.Fields(d.expand(line))...).Build())
	}
	want := []any{"OK", "QUEUED", "QUEUED", "QUEUED", "QUEUED", []any{count + 3, count + 4, "OK", int64(1)}}
	for i, result := range s.resp.DoMulti(s.t.Context(), batch...) {
		if got, err := result.ToAny(); err != nil || !reflect.DeepEqual(got, want[i]) {
			s.t.Errorf("%s: reply %d of the transaction: %v (%v), want %v", s.node.ID, i, got, err, want[i])
		}
	}
	expect("EVAL_RO return(redis.call('STRLEN',KEYS[1])) 1 $uploaded", int64(len(large)))
	expect("BLPOP $jobs 60", []any{d.expand("$jobs"), "job"})
}
