//go:build !portable

package cost

import (
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"

	"tercet.dev/tercet/test/harness"
)

// A source reads cumulative counters from the leader and followers. Each source is sampled on its own, because
// reading one changes the counters of the others.
type source struct {
	counters []string
	// tolerance is how far a count may exceed its record.
	tolerance int
	// selfCounting is set if a read adds to the counters that it returns.
	selfCounting bool
	// read returns one value for each of counters.
	read func(c *cluster, leader *harness.Node, followers []*harness.Node) ([]int, error)
}

var sources = []source{
	// The tolerance covers the periodic tasks that can fall into every sample on a busy machine.
	{counters: []string{"leader-allocs", "follower-allocs"}, read: onBoth(allocations), tolerance: 5, selfCounting: true},
	{counters: []string{"leader-writes", "follower-writes"}, read: onBoth(writeCalls)},
	{counters: []string{"log-entries"}, read: logIndex},
}

func onBoth(read func(*cluster, *harness.Node) (int, error)) func(*cluster, *harness.Node, []*harness.Node) ([]int, error) {
	return func(c *cluster, leader *harness.Node, followers []*harness.Node) ([]int, error) {
		first, err := read(c, leader)
		if err != nil {
			return nil, err
		}
		sum := 0
		for _, n := range followers {
			count, err := read(c, n)
			if err != nil {
				return nil, err
			}
			sum += count
		}
		return []int{first, sum}, nil
	}
}

// allocations uses the MemStats at the end of the heap profile. A scrape of /metrics allocates far more than a request.
func allocations(c *cluster, n *harness.Node) (int, error) {
	a := c.pprof[n.ID].Do(c.TB.Context(), http.MethodGet, "/debug/pprof/heap?debug=1", nil, nil)
	if err := answerError(a); err != nil {
		return 0, err
	}
	return parseCounter(a.Body, "# Mallocs = ")
}

func writeCalls(_ *cluster, n *harness.Node) (int, error) {
	text, err := os.ReadFile(procPath(n, "io"))
	if err != nil {
		return 0, err
	}
	return parseCounter(text, "syscw: ")
}

// logIndex uses /v1/cluster, because /v1/node computes the state hash.
func logIndex(_ *cluster, leader *harness.Node, _ []*harness.Node) ([]int, error) {
	status, err := leader.Cluster()
	var index uint64
	for _, member := range status.Nodes {
		index = max(index, member.MatchIndex)
	}
	return []int{int(index)}, err
}

// parseCounter returns the number on the line that starts with prefix.
func parseCounter(text []byte, prefix string) (int, error) {
	_, rest, _ := strings.Cut(string(text), "\n"+prefix)
	number, _, _ := strings.Cut(rest, "\n")
	value, err := strconv.Atoi(number)
	if err != nil {
		return 0, fmt.Errorf("read %q: %w", prefix, err)
	}
	return value, nil
}
