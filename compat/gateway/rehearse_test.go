package gateway

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// serverless is a mock of ElastiCache Serverless: it lacks WAIT and XSETID, and has TIME only outside scripts.
type serverless struct {
	*redistest.Server
	target    Target
	ahead     atomic.Int64 // of the real time
	databases int          // in use
}

func startServerless(t *testing.T) *serverless {
	s := &serverless{Server: redistest.StartProgram(t, "valkey-server", strings.Fields("--databases 64 --rename-command TIME x1 --rename-command XSETID x2 --rename-command WAIT x3")...)}
	f := newFront(t, s.Addr(), func(_ net.Conn, args []string) []string {
		if args[0] != "TIME" {
			return args
		}
		now := time.Now().Add(time.Duration(s.ahead.Load())).UnixMicro()
		return []string{"EVAL", "return ARGV", "0", itoa(now / 1e6), itoa(now % 1e6)}
	})
	s.target = Target{Addr: f.Addr(), Mode: Single}
	return s
}

func TestRehearse(t *testing.T) {
	testenv.Integration(t)
	rehearse := func(target Target, interruptAfter, want string, servers ...*redistest.Server) {
		t.Helper()
		for _, s := range servers {
			s.Do(append([]string{"ACL", "SETUSER", "app", "on", ">secret", "~tercet:gateway:*"}, strings.Fields(strings.TrimSuffix(requiredRules(Durability{}), "+wait"))...)...)
		}
		target.Username, target.Password, target.timeout = "app", "secret", time.Minute
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		err := Rehearse(ctx, Options{Target: target}, func(step string, err error) {
			t.Log(step, err)
			if step == interruptAfter {
				interrupt()
			}
		})
		if !strings.HasSuffix(fmt.Sprint(err), want) {
			t.Errorf("%v, want %s", err, want)
		}
		for _, s := range servers {
			if keys := s.Do("KEYS", "*"); keys != "" {
				t.Errorf("left behind: %s", keys)
			}
		}
	}
	mock := startServerless(t)
	rehearse(mock.target, "", "<nil>", mock.Server)
	rehearse(mock.target, "receive", ": extend, acknowledge, expire, park", mock.Server)
	shards := redistest.Cluster(t, 2)
	rehearse(Target{Addr: shards[0].Addr()}, "", "<nil>", shards...)

	// This server refuses XDEL only in scripts, which the probe does not notice.
	r := redistest.Start(t, "--rename-command", "XDEL", "x1")
	f := newFront(t, r.Addr(), func(_ net.Conn, args []string) []string {
		args[0] = strings.Replace(args[0], "XDEL", "x1", 1)
		return args
	})
	rehearse(Target{Addr: f.Addr(), Mode: Single}, "", ": expire", r)
}

func TestMigrationNeedsNoTimeInScripts(t *testing.T) {
	testenv.Integration(t)
	mock := startServerless(t)
	mock.ahead.Store(int64(-24 * time.Hour))
	a := open(t, Options{Target: mock.target})
	c := a.g.up.current.Load().Client
	a.send("t", "x", "Vqs-Delay-Seconds", "3600")
	if list, err := TakeDelayed(t.Context(), c, "t", 1, nil); err != nil || len(list) != 1 || list[0].Due.Round(time.Hour) != time.Hour {
		t.Errorf("delayed: %+v, %v", list, err)
	}
	mock.Do("XADD", "t", "1-1", "a", "b")
	mock.Do("XGROUP", "CREATE", "t", "g", "$")
	if err := c.Do(t.Context(), Hold(c.B(), "t", "g", "tercet", []string{"1-1", "3"})).Error(); err != nil {
		t.Fatal(err)
	}
	if m := a.one("t", "g", `{"a":"b"}`); m.Count != 4 {
		t.Errorf("received %+v", m)
	}
}
