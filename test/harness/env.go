package harness

import (
	"hash/fnv"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
)

// Campaign reports whether the full counts of faults, lines and bytes are asked for (TERCET_CAMPAIGN=1, or
// TERCET_TEST_ALL=1 as `make test-all` sets it). Without it a fixed sample runs.
func Campaign() bool { return testenv.Campaign() }

// Scale returns sample in an ordinary run and full in a campaign.
func Scale[T any](sample, full T) T {
	if Campaign() {
		return full
	}
	return sample
}

// Seed returns the seed of this test and logs it, see [testenv.Seed]. A seed fixes a test's choices but not its
// schedule, because the processes are real.
func Seed(tb testing.TB) uint64 {
	tb.Helper()
	return testenv.Seed(tb)
}

// Rand returns a source of choices for the named part of a test, independent of the other parts.
func Rand(seed uint64, part string) *rand.Rand {
	h := fnv.New64a()
	h.Write([]byte(part))
	return rand.New(rand.NewPCG(seed, h.Sum64()))
}

// Patience is how much longer than usual bounded waits may take, since machines are busy and their caches cold: only
// what is broken waits for so long. The race detector's build takes more.
func Patience(d time.Duration) time.Duration {
	if os.Getenv(envRace) == "1" {
		return 12 * d
	}
	return 6 * d
}
