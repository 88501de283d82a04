//go:build !portable

package compat

import (
	"encoding/csv"
	"net"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/test/harness"
)

// BenchmarkBesideValkey runs reads of valkey-benchmark in turn at the leader, and at a Valkey with fsync and two replicas. It reports the
// median ratio of their rates.
func BenchmarkBesideValkey(b *testing.B) {
	durable := []string{"--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"}
	primary := redistest.StartProgram(b, "valkey-server", durable...)
	for range 2 {
		redistest.StartProgram(b, "valkey-server", append(durable, "--replicaof", "127.0.0.1", strconv.Itoa(primary.Port))...)
	}
	leader := harness.Start(b, harness.Options{}).Leader()
	rate := func(b *testing.B, addr, test, requests string) float64 {
		host, port, _ := net.SplitHostPort(addr)
		out, err := exec.CommandContext(b.Context(), "valkey-benchmark", "-h", host, "-p", port, "-n", requests, "-t", test, "--csv").Output()
		rows, _ := csv.NewReader(strings.NewReader(string(out))).ReadAll()
		if err != nil || len(rows) < 2 {
			b.Fatalf("valkey-benchmark: %v: %s", err, out)
		}
		perSecond, _ := strconv.ParseFloat(rows[len(rows)-1][1], 64)
		return perSecond
	}
	for _, addr := range []string{leader.Valkey, primary.Addr()} {
		rate(b, addr, "set,function_load", "50")
	}
	for _, test := range []string{"GET", "FCALL", "LRANGE_100", "LRANGE_300", "LRANGE_500", "LRANGE_600"} {
		b.Run(test, func(b *testing.B) {
			var ratios []float64
			for b.Loop() {
				ratios = append(ratios, rate(b, leader.Valkey, test, "10000")/rate(b, primary.Addr(), test, "10000"))
			}
			slices.Sort(ratios)
			b.ReportMetric(ratios[len(ratios)/2], "tercet/valkey")
		})
	}
}
