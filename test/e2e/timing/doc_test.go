// Package timing times every Valkey command beside the real Valkey, and lists the worst first:
//
//	go test ./test/e2e/timing -run '^$' -bench Commands -benchtime 1x -timeout 1h [-only REGEXP]
//
// The measure is the CPU time of three servers. They are a cluster of Tercet, and a Valkey primary with two replicas that sync every write.
// BenchmarkJobs does the same for the commands of job frameworks, BenchmarkOperations times every HTTP operation against its own small
// case, and BenchmarkCopy times `tercet valkey copy`.
package timing

import (
	"testing"

	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
