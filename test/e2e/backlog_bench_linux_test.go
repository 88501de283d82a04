//go:build !portable

package e2e

import (
	"strconv"
	"strings"
	"testing"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/test/harness"
)

// BenchmarkJobBacklog gives one node b.N thousand jobs as BullMQ stores them: a hash, an ID in a list, and an event in a capped
// stream. It reports the node's peak memory.
func BenchmarkJobBacklog(b *testing.B) {
	for _, memory := range []string{"512MiB", "1GiB"} {
		b.Run(memory, func(b *testing.B) { benchmarkJobBacklog(b, memory) })
	}
}

func benchmarkJobBacklog(b *testing.B, memory string) {
	const jobsPerTransaction, transactions = 100, 10
	c := harness.Start(b, harness.Options{Nodes: 1, Args: []string{"--memory", memory}})
	client, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{c.Leader().Valkey}, ForceSingleClient: true, DisableCache: true, DisableRetry: true})
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()
	data, jobs := strings.Repeat("x", 200), 0
	for b.Loop() {
		var pipeline valkey.Commands
		add := func(words ...string) { pipeline = append(pipeline, client.B().Arbitrary(words...).Build()) }
		for range transactions {
			ids := make([]string, jobsPerTransaction)
			add("MULTI")
			for i := range ids {
				ids[i] = strconv.Itoa(jobs + i)
				add("HSET", "bull:q:"+ids[i], "name", "job", "data", data, "opts", `{"attempts":0}`, "timestamp", "1700000000000", "delay", "0", "priority", "0")
			}
			add(append([]string{"LPUSH", "bull:q:wait"}, ids...)...)
			add("EXEC")
			for _, id := range ids {
				add("XADD", "bull:q:events", "MAXLEN", "~", "10000", "*", "event", "waiting", "jobId", id)
			}
			jobs += len(ids)
		}
		for _, reply := range client.DoMulti(b.Context(), pipeline...) {
			if err := reply.Error(); err != nil {
				b.Fatal(err)
			}
		}
	}
	if keys, err := client.Do(b.Context(), client.B().Dbsize().Build()).AsInt64(); err != nil || keys != int64(jobs+2) {
		b.Fatalf("%d keys for %d jobs, %v", keys, jobs, err)
	}
	reportPeakMemory(b, c)
}
