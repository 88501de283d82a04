//go:build integration && !portable

package memory

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/internal/sys/descriptors"
	"tercet.dev/tercet/internal/testing/resptest"
)

// As many clients as a port allows connect. Each then leaves a long request unfinished.
func TestConnections(t *testing.T) {
	padding := strings.Repeat("v", 55_000)
	for port, k := range map[string]struct{ request, reply, unfinished string }{
		"valkey": {"PING\r\n", "+PONG", "*2\r\n$4\r\nECHO\r\n$60000\r\n"},
		"http":   {"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n", "HTTP/1.1 200", "GET /livez HTTP/1.1\r\nPadding: "},
	} {
		t.Run(port, func(t *testing.T) {
			l := start(t, 512)
			n := l.cluster.Leader()
			v, addr := l.dial(n), n.Valkey
			if port == "http" {
				addr = strings.TrimPrefix(n.URL(), "http://")
			}
			v.want(":1", "RPUSH", "jobs", "j")
			var served []*resptest.Conn
			for range descriptors.OfProcess().Port() - 10 {
				c := resptest.Dial(t, addr)
				c.Send([]byte(k.request))
				if reply, _ := c.In.Peek(len(k.reply)); string(reply) == k.reply {
					served = append(served, c)
				}
			}
			l.logPeaks(fmt.Sprint(len(served), " connections"))
			if len(served) < descriptors.OfProcess().Port()/4 {
				t.Error("too few were served")
			}
			for _, c := range served {
				c.Send([]byte(k.unfinished + padding))
			}
			v.want("$j", "LPOP", "jobs")
			l.restart()
		})
	}
}

// Topics with short names and a group each fill memory, which gives the size of both.
func TestSmallTopics(t *testing.T) {
	l := start(t, 512)
	v, topics := l.dial(l.cluster.Leader()), 0
	create := func(int) []string {
		topics++
		return []string{"XGROUP", "CREATE", fmt.Sprint("topic-", topics-1), "workers", "0", "MKSTREAM"}
	}
	// On a busy machine, the checkpoint of so many new topics can outlast a command's timeout. That is no refusal.
	refusal := v.pipeline(900_000, create)
	for strings.HasPrefix(refusal, "ERR outcome unknown") {
		t.Log(refusal)
		refusal = v.pipeline(900_000-topics, create)
	}
	t.Log(refusal)
	if !strings.Contains(refusal, "MiB of memory") {
		t.Fatal("memory did not fill")
	}
	l.restart()
	// The console's first sample visits every topic.
	admin := l.cluster.Leader().NewClient()
	defer admin.Close()
	if a := admin.Do(t.Context(), http.MethodGet, "/v1/console/topics", nil, nil); a.Status != http.StatusOK {
		t.Error(a)
	}
	l.dial(l.cluster.Leader()).want(":1", "DEL", "topic-0")
	l.logPeaks("at the end")
}

// Schedules stand for all replicated configuration.
func TestDocuments(t *testing.T) {
	l := start(t, 512)
	admin := l.cluster.Leader().NewClient()
	defer admin.Close()
	body := `{"topic":"t","cron":"@yearly","body":"` + strings.Repeat("v", 32_000) + `"}`
	var stored, refused atomic.Int64
	l.each(10_000, func(i int) error {
		switch a := admin.Do(t.Context(), http.MethodPut, "/v1/schedules/s"+strconv.Itoa(i), nil, strings.NewReader(body)); a.Status {
		case http.StatusOK, http.StatusCreated:
			stored.Add(1)
		case http.StatusTooManyRequests:
			refused.Add(1)
		default:
			return errors.New(a.String())
		}
		return nil
	})
	t.Log(stored.Load(), "stored")
	if stored.Load() < 1000 || refused.Load() == 0 {
		t.Fatal(refused.Load(), "refused")
	}
	l.restart()
	for _, r := range [][2]string{{http.MethodGet, "/v1/schedules"}, {http.MethodDelete, "/v1/schedules/s0"}} {
		if a := admin.Do(t.Context(), r[0], r[1], nil, nil); a.Status/100 != 2 {
			t.Error(a)
		}
	}
	l.logPeaks("at the end")
}
