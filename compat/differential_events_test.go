package compat

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/kv/kvtest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// everyEvent has commands, separated by commas, that send each of the eventNames.
const everyEvent = `SET a 1, SET a 1 PXAT 1, SET a 1 PXAT 1, SET a 1 EX 999, SET a 1 KEEPTTL, GETEX a EXAT 9999999999, GETEX a EXAT 9999999999,
	GETEX a PERSIST, GETEX a PERSIST, DECR a, INCRBYFLOAT a 1, APPEND a 1, SETRANGE a 0 2, SETBIT a 0 1, BITOP NOT b a, RENAME b c, MOVE c 3,
	COPY a b DB 4, EXPIRE a -1, MSETEX 2 a 1 b 1 EX 999, DEL a b none, PFADD p a, PFMERGE q p,
	HSET h a 1 b 2 c 3 d 4, HEXPIRE h 999 FIELDS 1 a, HPERSIST h FIELDS 1 a, HEXPIRE h 0 FIELDS 1 a, HGETEX h EX 0 FIELDS 1 b,
	HGETDEL h FIELDS 1 c, HINCRBY h d 1, HINCRBYFLOAT h d 1, HSETEX h EX 0 FIELDS 1 d 1,
	RPUSH l a b c, LPUSH l d, LSET l 0 e, LINSERT l AFTER a f, LREM l 0 f, LTRIM l 0 -1, RPOP l, LMOVE l m LEFT RIGHT, SORT m ALPHA STORE n,
	SORT none STORE n, SADD s a b, SMOVE s t a, SUNIONSTORE u s t, SINTERSTORE u u s, SDIFFSTORE u s t, SPOP t,
	ZADD z 0 a 0 b 0 c 0 d 0 e 0 f 0 g, ZREMRANGEBYLEX z - [a, ZINCRBY z 1 g, ZREMRANGEBYSCORE z 1 1, ZREMRANGEBYRANK z 0 0, ZREM z c,
	ZPOPMIN z, ZPOPMAX z, ZRANGESTORE y z 0 -1, ZUNIONSTORE y 1 z, ZINTERSTORE y 1 z, ZDIFFSTORE y 1 z,
	XGROUP CREATE x g $ MKSTREAM, XADD x 1-1 f v, XREADGROUP GROUP g c STREAMS x >, XCLAIM x g d 0 1-1, XAUTOCLAIM x g e 0 0, XDEL x 1-1,
	XGROUP DELCONSUMER x g e, XGROUP SETID x g 0, XSETID x 5-0, XGROUP DESTROY x g,
	XADD x MAXLEN 2 * f v, XADD x MAXLEN 2 * f v, XADD x MAXLEN 2 * f v, XADD x MAXLEN 2 * f v, COPY x w, RENAME w v, EXPIRE v 0, SET x 1`

const eventNames = `set expired expire persist incrby incrbyfloat append setrange setbit rename_from rename_to move_from move_to copy_to del
	pfadd hset hexpire hpersist hexpired hdel hincrby hincrbyfloat rpush lpush lset linsert lrem ltrim rpop lpop sortstore
	sadd srem sunionstore sinterstore sdiffstore spop zadd zremrangebylex zincr zremrangebyscore zremrangebyrank zrem zpopmin zpopmax
	zrangestore zunionstore zinterstore zdiffstore xgroup-create xadd xgroup-createconsumer xdel xgroup-delconsumer xgroup-setid xsetid
	xgroup-destroy xtrim`

// TestDifferentialEvents compares keyspace notifications with Valkey's. It sends the commands in four ways, with
// the writer and the subscriber at different nodes.
func TestDifferentialEvents(t *testing.T) {
	testenv.Integration(t)
	t.Setenv("LC_ALL", "C") // for SORT ALPHA
	_, _, addrs := threeServers(t, Limits{})
	valkey, seed, random := runRedis(t, "valkey-server"), testenv.Seed(t), 1000
	if campaign() {
		random = 10_000
	}
	var fixed []step
	for line := range strings.SplitSeq(everyEvent, ",") {
		fixed = append(fixed, strings.Fields(line))
	}
	compare := func(t *testing.T, n int, flags string, how sending, steps []step) (all []string) {
		ours, theirs := dialPeer(t, addrs[n%3], false), dialPeer(t, valkey, false)
		prepare := []step{{"FLUSHALL"}, {"SELECT", fmt.Sprint(n % 2)},
			{"CONFIG", "SET", "notify-keyspace-events", flags}, {"CONFIG", "GET", "notify-*"}}
		if us, them := fmt.Sprint(ours.all(t, prepare)), fmt.Sprint(theirs.all(t, prepare)); us != them {
			t.Fatalf("tercet %s, valkey %s", us, them)
		}
		ourEvents, theirEvents := watchEvents(t, addrs[(n+1)%3], "*"), watchEvents(t, valkey, "*")
		for part := range slices.Chunk(steps, 12) {
			together := map[bool]int{true: 1, false: 100}[how == singly]
			ours.hear(t, how.wrap(part), together)
			theirs.hear(t, how.wrap(part), together)
			us, them := ourEvents.take(), theirEvents.take()
			if !slices.Equal(us, them) {
				t.Fatalf("%.20q\ntercet: %q\nvalkey: %q", part, us, them)
			}
			all = append(all, them...)
		}
		return all
	}
	for n, how := range []sending{singly, pipelined, inMulti, inScript} {
		t.Run(string(how), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, uint64(n)))
			d := pushDuel{g: dataGenerator{generator{r: r}, kvtest.Generator{Rand: r}}}
			steps := slices.Clone(fixed)
			for len(steps) < len(fixed)+random {
				// A plain PUBLISH can overtake events. With a past time, Valkey's MSETEX stores the keys and expires them later.
				s := d.command(true)
				if s[0] != "PUBLISH" && !(s[0] == "MSETEX" && slices.Contains(s[min(2, len(s)):], "1")) {
					steps = append(steps, s)
				}
			}
			heard := strings.Join(compare(t, n, "EA", how, steps), "\n")
			for name := range strings.FieldsSeq(eventNames) {
				if !strings.Contains(heard, "__:"+name+" ") {
					t.Errorf("no command sent %s", name)
				}
			}
		})
	}
	for n, flags := range []string{"KEA", "Kg", "E$", "Kl", "Es", "Kh", "Ez", "Kx", "Et", "KEed", "A", ""} {
		t.Run("flags "+flags, func(t *testing.T) { compare(t, n, flags, pipelined, fixed) })
	}
}
