package timing

import (
	"os/exec"
	"slices"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// BenchmarkCopy times `tercet valkey copy`, with its comparison, of small keys from Valkey. A fifth each are strings, strings that
// expire, hashes, lists and sorted sets.
func BenchmarkCopy(b *testing.B) {
	const keys = 20_000
	c, valkey := harness.Start(b, harness.Options{Args: []string{"--flush-allowed"}}), redistest.StartProgram(b, "valkey-server")
	source := side{b: b, name: "Valkey", conn: resptest.Dial(b, valkey.Addr())}
	for _, kind := range [][]string{{"SET", "v"}, {"SET", "v", "EX", "86400"}, {"HSET", "name", "a", "data", "b"}, {"RPUSH", "a", "b"}, {"ZADD", "1", "a"}} {
		var commands [][]string
		for _, key := range numbered(kind[0]+strconv.Itoa(len(kind))+":%d", 0, keys/5) {
			commands = append(commands, slices.Insert(slices.Clone(kind), 1, key))
		}
		source.do(commands...)
	}
	destination := side{b, "Tercet", resptest.Dial(b, c.Leader().Valkey), serversOf(c)}
	var ours, nodes time.Duration
	for b.Loop() {
		destination.do([]string{"FLUSHALL"})
		before := destination.cpu(b)
		run := exec.CommandContext(b.Context(), harness.Binary(b), "valkey", "copy", "--from", "redis://"+valkey.Addr(), "--to", "redis://"+c.Leader().Valkey)
		if out, err := run.CombinedOutput(); err != nil {
			b.Fatalf("%v: %s", err, out)
		}
		ours, nodes = ours+run.ProcessState.UserTime()+run.ProcessState.SystemTime(), nodes+destination.cpu(b)-before
	}
	copied := float64(b.N * keys)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(copied/b.Elapsed().Seconds(), "keys/s")
	b.ReportMetric(float64(ours.Microseconds())/copied, "command-µs/key")
	b.ReportMetric(float64(nodes.Microseconds())/copied, "nodes-µs/key")
}
