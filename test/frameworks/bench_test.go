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

// compareRates alternates between the leader of three Tercet nodes and a Valkey primary with two replicas, all with appendfsync always.
// Each iteration measures the rates on either side, and the medians are reported. Run it with -benchtime 3x.
func compareRates(b *testing.B, measure func(address string) map[string]float64) {
	c := harness.Start(b, harness.Options{})
	primary := startValkey(b)
	host, port, _ := net.SplitHostPort(primary)
	for range 2 {
		awaitInfo(b, startValkey(b, "--replicaof", host, port), "master_link_status:up")
	}
	rounds := map[string][]float64{}
	for b.Loop() {
		tercet, valkey := measure(c.Leader().Valkey), measure(primary)
		b.Logf("Tercet %v, Valkey %v", tercet, valkey)
		for name := range tercet {
			for unit, v := range map[string]float64{"-tercet/s": tercet[name], "-valkey/s": valkey[name], "-ratio": tercet[name] / valkey[name]} {
				rounds[name+unit] = append(rounds[name+unit], v)
			}
		}
	}
	for unit, values := range rounds {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], unit)
	}
}

func parseRate(b *testing.B, text string) float64 {
	rate, err := strconv.ParseFloat(strings.Trim(text, "\"\n"), 64)
	if err != nil {
		b.Fatal(text)
	}
	return rate
}

// redisBenchmark returns the requests per second of one test of redis-benchmark.
func redisBenchmark(b *testing.B, address, args string) float64 {
	host, port, _ := net.SplitHostPort(address)
	lines := strings.Split(strings.TrimSpace(output(b, nil, append([]string{"redis-benchmark", "-h", host, "-p", port, "--csv"}, strings.Fields(args)...)...)), "\n")
	return parseRate(b, strings.Split(lines[len(lines)-1], ",")[1])
}

// BenchmarkLists pushes 100,000 elements of 100 bytes from 50 clients in each round, and then pops them.
func BenchmarkLists(b *testing.B) {
	compareRates(b, func(address string) map[string]float64 {
		const args = "-c 50 -d 100 -n 100000 -t "
		return map[string]float64{"lpush": redisBenchmark(b, address, args+"lpush"), "rpop": redisBenchmark(b, address, args+"rpop")}
	})
}
