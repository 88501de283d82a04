//go:build !portable

package compat

import (
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

func TestConcurrentLargeValuesKeepToTheMemoryBudget(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	const clients, peakMiBMax = 16, 900
	node := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--memory", "256MiB"}}).Leader()
	value := strings.Repeat("v", 60<<20)
	for _, step := range []struct {
		command string
		reply   int
	}{
		{encode("SET", "k", value), len("+OK\r\n")},
		{encode("GET", "k"), len("$62914560\r\n\r\n") + len(value)},
	} {
		command := []byte(step.command)
		var all sync.WaitGroup
		for range clients {
			c := dial(t, node.Valkey)
			c.nc.SetDeadline(time.Now().Add(5 * time.Minute))
			all.Go(func() {
				var first [1]byte
				c.nc.Write(command)
				if _, err := c.nc.Read(first[:]); err != nil || first[0] == '-' {
					t.Errorf("%.12q: the reply begins with %q: %v", command, first, err)
				} else if _, err := io.CopyN(io.Discard, c.nc, int64(step.reply-1)); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		peak := peakKiB(t, node.Process().PID) >> 10
		t.Logf("after %.12q the node's peak is %d MiB", command, peak)
		if peak > peakMiBMax {
			t.Fatalf("that is more than %d MiB", peakMiBMax)
		}
	}
}
