//go:build !portable

package compat

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// pendingRow is an entry of XPENDING, with its ID and consumer.
var pendingRow = regexp.MustCompile(`\[(\d{10,}-\d+) (\S+) \d+ \d+\]`)

// TestShortBlocks (decision 12): consumers block for a shorter time than an election takes, through every node, while the leader is
// killed and stands still. Each entry that is pending with a consumer was given to it, or the consumer knows that the outcome of
// its last read is unknown: nothing waits for somebody who has been told that there is nothing.
func TestShortBlocks(t *testing.T) {
	testenv.Integration(t)
	c, faults := faultyCluster(t)
	control := c.Nodes[0].Valkey
	settled(t, control, "XGROUP CREATE s g $ MKSTREAM")
	var mu sync.Mutex
	given := map[string]string{} // whom an entry was given to
	unsure := map[string]bool{}  // consumers whose last read has an unknown outcome
	stop := make(chan struct{})
	var clients sync.WaitGroup
	// client has a function called with a connection until it says that the connection, or the consumer's name, is of no more use.
	client := func(i int, use func(k *conn, name string) bool) {
		clients.Go(func() {
			for n := 0; ; n++ {
				k, err := connect(c.Nodes[(i+n)%3].Valkey)
				for name := fmt.Sprintf("c%d-%d", i, n); err == nil && use(k, name); {
					select {
					case <-stop:
						k.nc.Close()
						return
					default:
					}
				}
				if err == nil {
					k.nc.Close()
				}
				select {
				case <-stop:
					return
				case <-time.After(5 * time.Millisecond): // a node that is not there
				}
			}
		})
	}
	for i := range 12 {
		client(i, func(k *conn, name string) bool {
			got, err := k.do("XREADGROUP GROUP g " + name + " COUNT 1 BLOCK 30 STREAMS s >")
			mu.Lock()
			defer mu.Unlock()
			if err != nil || strings.Contains(got, "outcome unknown") {
				unsure[name] = true
				return false
			}
			for _, id := range streamID.FindAllString(got, -1) {
				given[id] = name
			}
			return true
		})
	}
	for i := range 3 {
		client(i, func(k *conn, _ string) bool {
			_, err := k.do("XADD s * f v")
			<-time.After(10 * time.Millisecond) // most reads find nothing
			return err == nil
		})
	}
	more := func() {
		t.Helper()
		mu.Lock()
		before := len(given)
		mu.Unlock()
		harness.Until(t, time.Minute, "more entries to be given", func() error {
			mu.Lock()
			defer mu.Unlock()
			if len(given) < before+50 {
				return errNotYet
			}
			return nil
		})
	}
	for round := range harness.Scale(2, 30) {
		more()
		faults[round%len(faults)](c.Leader(), more)
		c.WaitInSync(c.Zones()...)
	}
	more()
	close(stop)
	clients.Wait()
	lost := map[string]int{} // entries that a consumer does not know of
	rows := pendingRow.FindAllStringSubmatch(settled(t, control, "XPENDING s g - + 1000000"), -1)
	for _, row := range rows {
		if id, consumer := row[1], row[2]; given[id] != consumer {
			lost[consumer]++
		}
	}
	for consumer, n := range lost {
		if !unsure[consumer] || n > 1 {
			t.Errorf("%d entries are pending with %s, who was told of none of them", n, consumer)
		}
	}
	if len(rows) < len(given) {
		t.Errorf("%d entries were given and %d are pending", len(given), len(rows))
	}
	t.Logf("%d entries were given, %d reads have an unknown outcome, %d of them were given something", len(given), len(unsure), len(lost))
}
