//go:build integration && !portable

package memory

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
)

// One subscriber reads, and the other never does.
func TestKeyEventsOfAMillionExpiringKeys(t *testing.T) {
	const keys, each = 1_000_000, 200
	l := startWith(t, []string{"--virtual-clock"}, 512)
	n := l.cluster.Leader()
	v, reader, stuck := l.dial(n), l.dial(n), l.dial(n)
	v.want("+OK", "CONFIG", "SET", "notify-keyspace-events", "KEx")
	reader.want("*3", "SUBSCRIBE", "__keyevent@0__:expired")
	stuck.want("*3", "PSUBSCRIBE", "*")
	deadline := time.Now().Add(time.Hour)
	v.fill(keys/each, func(i int) []string {
		set := []string{"MSETEX", fmt.Sprint(each)}
		for j := range each {
			set = append(set, fmt.Sprintf("session:%032d", i*each+j), "v")
		}
		return append(set, "PXAT", fmt.Sprint(deadline.UnixMilli()))
	})
	l.logPeaks("before the expiry")
	client, began := n.NewClient(), time.Now()
	defer client.Close()
	header, body := map[string]string{"Content-Type": "application/json"}, strings.NewReader(`{"seconds":7200,"waitSeconds":0}`)
	if a := client.Do(t.Context(), "POST", "/v1/clock/advance", header, body); a.Status/100 != 2 {
		t.Fatal(a)
	}
	heard := make([]bool, keys)
	for i := range keys {
		if i%1000 == 0 {
			l.must(reader.conn.Send(nil)) // extends the connection's deadline
		}
		r, err := resptest.Read(reader.conn.In)
		if err != nil {
			t.Fatalf("event %d: %v", i, err)
		}
		key, err := strconv.Atoi(strings.TrimPrefix(r.Items[2].Text, "session:"))
		if err != nil || heard[key] {
			t.Fatalf("event %d is %v", i, r)
		}
		heard[key] = true
	}
	l.logPeaks(fmt.Sprintf("%.0f s after the expiry", time.Since(began).Seconds()))
	v.want(":0", "DBSIZE")
}
