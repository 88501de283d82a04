package kv

import (
	"bytes"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
)

// mapRows is a Rows without order, so that a benchmark measures the commands and not their store.
type mapRows struct {
	Rows
	rows                   map[string]*[]byte
	reads, writes, written int
}

func (r *mapRows) Get(key []byte) ([]byte, bool, error) {
	r.reads++
	if value := r.rows[string(key)]; value != nil {
		return *value, true, nil
	}
	return nil, false, nil
}

func (r *mapRows) Set(key, value []byte) {
	r.writes, r.written = r.writes+1, r.written+len(value)
	slot := r.rows[string(key)]
	if slot == nil {
		slot = new([]byte)
		r.rows[string(key)] = slot
	}
	*slot = value
}

func (r *mapRows) Delete(key []byte) {
	r.writes++
	delete(r.rows, string(key))
}

// BenchmarkCommands runs the commands of job queues and of redis-benchmark. In them, # stands for a number that ascends.
func BenchmarkCommands(b *testing.B) {
	element := strings.Repeat("x", 100)
	job := "hset bull:queue:# name mail data " + element + " opts {} timestamp 1800000000000 delay 0 priority 0"
	for _, c := range []struct{ name, prepare, commands string }{
		{"new-hash", "", job + ";del bull:queue:#"},
		{"hmget", strings.Replace(job, "#", "1", 1), "hmget bull:queue:1 data opts missing"},
		{"update-hash", strings.Replace(job, "#", "1", 1), "hset bull:queue:1 processedOn #;hincrby bull:queue:1 ats 1"},
		{"lpush-rpop", "lpush l " + element, "lpush l " + element + ";rpop l"},
		{"zadd-zpopmin", "zadd z # #", "zadd z # #;zpopmin z"},
		{"rpoplpush", "lpush wait #", "lpush wait #;rpoplpush wait active;lrem active -1 0;rpop active"},
		{"lock", "", "set bull:queue:#:lock token px 30000;del bull:queue:#:lock"},
	} {
		b.Run(c.name, func(b *testing.B) {
			rows := &mapRows{rows: map[string]*[]byte{}}
			k := Keyspace{Rows: rows, Level: feature.Max, Now: 1000, Wall: 1_800_000_000_000, Room: 4 << 20}
			n, number := int64(10_000_000), make([]byte, 0, 8)
			runner := func(commands string) func() {
				var all [][][]byte
				var slots [][]byte
				for command := range strings.SplitSeq(commands, ";") {
					args := bytes.Fields([]byte(strings.ReplaceAll(command, "#", "########")))
					for _, arg := range args {
						if at := bytes.IndexByte(arg, '#'); at >= 0 {
							slots = append(slots, arg[at:at+8])
						}
					}
					all = append(all, args)
				}
				return func() {
					n++
					for _, slot := range slots {
						copy(slot, strconv.AppendInt(number, n, 10))
					}
					for _, args := range all {
						if reply, err := k.Run(Lookup(args[0]), args); err != nil || reply.Type == TypeError {
							b.Fatal(show(reply), err)
						}
					}
				}
			}
			for i, prepare := 0, runner(c.prepare); i < 100_000 && c.prepare != ""; i++ {
				prepare()
			}
			run, before := runner(c.commands), *rows
			for b.ReportAllocs(); b.Loop(); {
				run()
			}
			b.ReportMetric(float64(rows.reads-before.reads)/float64(b.N), "reads/op")
			b.ReportMetric(float64(rows.writes-before.writes)/float64(b.N), "writes/op")
			b.ReportMetric(float64(rows.written-before.written)/float64(b.N), "written-B/op")
		})
	}
}
