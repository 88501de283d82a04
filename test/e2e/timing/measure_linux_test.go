package timing

import (
	"cmp"
	"flag"
	"fmt"
	"math"
	"os"
	"slices"
	"testing"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/test/harness"
)

var only = flag.String("only", "", "time only the cases whose names match this regular expression")

// servers are the IDs of the processes that serve a case.
type servers []int

func serversOf(c *harness.Cluster) (pids servers) {
	for _, n := range c.Nodes {
		pids = append(pids, n.Process().PID)
	}
	return pids
}

// cpu reads each process's CPU clock, since /proc counts only hundredths of a second.
func (s servers) cpu(tb testing.TB) (sum time.Duration) {
	for _, pid := range s {
		var t unix.Timespec
		if err := unix.ClockGettime(int32(^pid<<3|2), &t); err != nil { // as clock_getcpuclockid does
			tb.Fatal(err)
		}
		sum += time.Duration(t.Nano())
	}
	return sum
}

// cost returns the CPU time of a case. run does it n times. The least of three rounds counts, since a checkpoint can fall into one.
func (s servers) cost(tb testing.TB, run func(n int)) time.Duration {
	const roundMin, timesMax = 20 * time.Millisecond, 4096
	for n := 1; ; n *= 4 {
		least := time.Duration(math.MaxInt64)
		for round := 0; round < 3 && (least >= roundMin || n == timesMax); round++ {
			before := s.cpu(tb)
			run(n)
			least = min(least, s.cpu(tb)-before)
		}
		if least >= roundMin || n == timesMax {
			return least / time.Duration(n)
		}
	}
}

// A row is a case's cost beside the one that it is compared with.
type row struct {
	name, shape string
	cost, base  time.Duration
}

func (r row) ratio() float64 { return float64(r.cost) / float64(r.base) }

// report prints the rows, the worst first.
func report(b *testing.B, base string, rows []row) {
	slices.SortFunc(rows, func(a, b row) int { return cmp.Compare(b.ratio(), a.ratio()) })
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "\ncase\tshape\tµs\t%s\tratio\n", base)
	for _, r := range rows {
		fmt.Fprintf(w, "%s\t%s\t%.1f\t%.1f\t%.1f\n", r.name, r.shape, r.cost.Seconds()*1e6, r.base.Seconds()*1e6, r.ratio())
	}
	if err := w.Flush(); err != nil {
		b.Error(err)
	}
	b.ReportMetric(0, "ns/op")
	if len(rows) > 0 {
		b.ReportMetric(rows[0].ratio(), "worst")
		b.ReportMetric(rows[len(rows)/2].ratio(), "median")
	}
}
