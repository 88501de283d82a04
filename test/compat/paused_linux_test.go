//go:build !portable

package compat

import (
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

var pausedMetric = regexp.MustCompile(`tercet_compat_closed_total{.*reason="paused".*} (\d+)`)

// Clients give up on a frozen node and go on at another. When the first node wakes, their old commands must not run.
func TestCommandsOfDepartedClientsDoNotRunAfterAPause(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	followers, _ := c.Followers()
	frozen, healthy := followers[0], dial(t, followers[1].Valkey)
	late := []string{"SET state old", "RPOP plain", "EVAL return(redis.call('rpop',KEYS[1])) 1 scripted"}
	var leaving []*conn
	for range late {
		k := dial(t, frozen.Valkey)
		k.must(t, "DEL state")
		leaving = append(leaving, k)
	}
	patient := dial(t, frozen.Valkey)
	patient.must(t, "PING")

	frozen.Pause()
	leaving, late = append(leaving, dial(t, frozen.Valkey)), append(late, "SET state older") // the kernel accepts it
	for i, k := range leaving {
		k.send(late[i])
	}
	patient.send("INCR patient")
	time.Sleep(2500 * time.Millisecond) // the length of the pause
	for _, k := range leaving {
		k.nc.Close()
	}
	for _, line := range []string{"SET state new", "LPUSH plain job", "LPUSH scripted job"} {
		settled(t, followers[1].Valkey, line)
	}
	frozen.Resume()

	if got, err := patient.reply(); got != "1" {
		t.Errorf("a client that waited got %q, %v", got, err)
	}
	client := frozen.NewClient()
	defer client.Close()
	testenv.Eventually(t, "four connections to be reset", func() bool {
		count := pausedMetric.FindSubmatch(client.Do(t.Context(), "GET", "/metrics", nil, nil).Body)
		return count != nil && string(count[1]) == "4"
	})
	for line, want := range map[string]string{"GET state": "new", "LLEN plain": "1", "LLEN scripted": "1"} {
		if got := healthy.must(t, line); got != want {
			t.Errorf("%s: %s, want %s", line, got, want)
		}
	}
	if !strings.Contains(frozen.Process().Log(), "the process was paused") {
		t.Error("the pause is not in the log")
	}

	// From a quarter of a second after the pause, a client may again close its side before the reply.
	time.Sleep(300 * time.Millisecond)
	c.WaitInSync(c.Zones()...)
	k := dial(t, frozen.Valkey)
	k.send("INCR patient")
	k.nc.(*net.TCPConn).CloseWrite()
	if got, err := k.reply(); got != "2" {
		t.Errorf("a client that half-closed got %q, %v", got, err)
	}
}
