// Package testenv decides which tests run and with which random seeds. docs/development/testing.md describes the tiers.
package testenv

import (
	"flag"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// Integration skips the test unless it was built with the tag "integration". Call it first in a test that is slow or
// needs more than Go. .ci/integration finds such tests by this call, so it must be in the body of the Test function and
// not in a helper.
func Integration(tb testing.TB) {
	tb.Helper()
	if !integration {
		tb.Skip("integration test: run `make test-integration`, or go test -tags integration")
	}
}

// Bulk skips the test with -short, which `make test` and `make race` set. Call it in a test that is
// slow because of its size, if smaller tests run the same code. `make test FULL=1` runs it.
func Bulk(tb testing.TB) {
	tb.Helper()
	if testing.Short() {
		tb.Skip("too large for -short")
	}
}

// Requires fails the test under `make test`, which sets TERCET_TEST_ONLY_GO. Helpers that use another program or root
// call it, so that such a dependency is noticed on machines that happen to satisfy it.
func Requires(tb testing.TB, what string) {
	tb.Helper()
	if os.Getenv("TERCET_TEST_ONLY_GO") == "1" {
		tb.Fatalf("this test needs %s: start it with testenv.Integration(t)", what)
	}
}

// Proc skips a test of code that reads /proc if that is not mounted.
func Proc(tb testing.TB) {
	tb.Helper()
	if _, err := os.Stat("/proc/self"); err != nil {
		tb.Skip("needs /proc")
	}
}

// Campaign reports whether tests run with their full counts, as in `make test-all`.
func Campaign() bool {
	return os.Getenv("TERCET_CAMPAIGN") == "1" || os.Getenv("TERCET_TEST_ALL") == "1"
}

// Seed returns the test's random seed and logs it. By default the seed depends only on the test's name, so that every
// run makes the same choices. TERCET_SEED sets it to a number, or with "random" to a fresh one; campaigns default to
// "random".
func Seed(tb testing.TB) uint64 {
	tb.Helper()
	var seed uint64
	switch setting := os.Getenv("TERCET_SEED"); {
	case setting == "random", setting == "" && Campaign():
		seed = rand.Uint64()
	case setting == "":
		h := fnv.New64a()
		h.Write([]byte(tb.Name()))
		seed = h.Sum64()
	default:
		var err error
		if seed, err = strconv.ParseUint(setting, 10, 64); err != nil {
			tb.Fatalf("TERCET_SEED must be a number or \"random\": %v", err)
		}
	}
	tb.Logf("TERCET_SEED=%d", seed)
	return seed
}

// SeedRapid sets the seed of later calls of rapid.Check, unless the command line has one.
func SeedRapid(tb testing.TB, seed uint64) {
	tb.Helper()
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == "rapid.seed" })
	if given {
		return
	}
	// Unlike flag.Set, this does not mark the flag as given.
	if err := flag.Lookup("rapid.seed").Value.Set(strconv.FormatUint(seed, 10)); err != nil {
		tb.Fatal(err)
	}
}
