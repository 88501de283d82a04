//go:build integration

package frameworks

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// BenchmarkBullMQ alternates between three Tercet nodes and a Valkey primary with two replicas, all with appendfsync always.
// Each iteration is one round of 10,000 jobs on either side, and the medians are reported. Run it with -benchtime 5x.
func BenchmarkBullMQ(b *testing.B) {
	harness.InstallPackages(b, "bullmq")
	c := harness.Start(b, harness.Options{})
	primary := startValkey(b)
	host, port, _ := net.SplitHostPort(primary)
	for range 2 {
		awaitInfo(b, startValkey(b, "--replicaof", host, port), "master_link_status:up")
	}
	rate := func(address string) float64 {
		text := output(b, []string{"VALKEY_URL=" + url(address, 0)}, "node", "bullmq/bench.js", "10000")
		jobs, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
		if err != nil {
			b.Fatal(text)
		}
		return jobs
	}
	rounds := map[string][]float64{}
	for b.Loop() {
		tercet, valkey := rate(c.Leader().Valkey), rate(primary)
		b.Logf("Tercet %.0f jobs/s, Valkey %.0f jobs/s", tercet, valkey)
		for unit, v := range map[string]float64{"tercet-jobs/s": tercet, "valkey-jobs/s": valkey, "ratio": tercet / valkey} {
			rounds[unit] = append(rounds[unit], v)
		}
	}
	for unit, values := range rounds {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], unit)
	}
}
