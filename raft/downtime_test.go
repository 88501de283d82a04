package raft

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// dated is a cluster whose nodes' dates a test moves.
type dated struct {
	*cluster
	ahead map[string]*atomic.Int64
	// slept is how long the machine of all nodes has slept.
	slept *atomic.Int64
}

func newDated(t *testing.T) dated {
	c := unstartedDated(t)
	c.start(founders...)
	c.inSync(3)
	return c
}

func unstartedDated(t *testing.T) dated {
	ahead, slept := map[string]*atomic.Int64{"n1": {}, "n2": {}, "n3": {}}, new(atomic.Int64)
	return dated{newCluster(t, func(cfg *Config) {
		by := ahead[cfg.Name]
		cfg.test.monotonic = func() time.Time { return time.Now().Add(time.Duration(slept.Load())) }
		cfg.test.wall = func() time.Time { return time.Now().Add(time.Duration(by.Load() + slept.Load())) }
	}), ahead, slept}
}

func (c dated) step(by time.Duration, names ...string) {
	for _, name := range names {
		c.ahead[name].Add(int64(by))
	}
}

func (c dated) outage(length time.Duration) {
	for _, n := range c.all() {
		c.stop(n.cfg.Name)
	}
	c.step(length, founders...)
}

func (c dated) write(lines ...string) {
	c.t.Helper()
	for _, line := range lines {
		must(c.t, c.node(c.leader()), Proposal{Command: (&proto.Call{Args: bytes.Fields([]byte(line))}).AppendTo(nil)})
	}
}

func keyQuery(line string) proto.Query {
	return proto.Query{Kind: proto.QueryCall, Stream: &proto.StreamQuery{Keys: strings.Fields(line)}}
}

func (c dated) number(a proto.Answer, err error) int64 {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
	v, _ := kv.Decode(a.Stream.Value)
	return v.Int
}

// expect checks a command's integer reply on every node.
func (c dated) expect(line string, least, most int64) {
	c.t.Helper()
	for _, n := range c.all() {
		if got := c.number(n.Query(testContext(c.t), keyQuery(line))); got < least || got > most {
			c.t.Errorf("%s on %s: %d, want %d to %d", line, n.cfg.Name, got, least, most)
		}
	}
}

func TestKeysExpireDuringAnOutageAndInABackup(t *testing.T) {
	c := newDated(t)
	lease(t, c.node("n1"), "leased")
	lease(t, c.node("n1"), "stream")
	c.write("setex otp 600 1", "setex session 7200 1", "hset h a 1 b 2", "hexpire h 600 fields 1 a", "expire stream 600")
	b, err := c.node("n1").Backup(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	restored := filepath.Join(t.TempDir(), "restored")
	if _, err = restoreBackup(b, restored); errors.Join(err, b.Close()) != nil {
		t.Fatal(err)
	}
	check := func() {
		t.Helper()
		c.expect("exists otp stream", 0, 0)
		c.expect("hlen h", 1, 1)
		c.expect("ttl session", 3400, 3600)
		if r := must(t, c.node("n1"), Proposal{Command: receiveCommand("leased", "g", 1)}); len(r.Deliveries) != 0 {
			t.Error("the lease has ended")
		}
		c.agree()
		if c.node("n1").HasTopic("stream") {
			t.Error("the stream is still a topic")
		}
	}
	(&scrubbed{cluster: c.cluster}).checkpoint()
	c.outage(time.Hour)
	c.start("n1")
	if got := c.number(c.node("n1").StaleQuery(keyQuery("exists otp session"))); got != 1 {
		t.Errorf("a stale read without a quorum finds %d keys, want 1", got)
	}
	c.start("n2")
	check()

	c.outage(0)
	c.dirs["n1"] = restored
	c.start("n1")
	check()
}

//tier:slow
func TestOneWrongClockErasesNoKeys(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for _, wrong := range []time.Duration{year, -year} {
		t.Run(wrong.String(), func(t *testing.T) {
			c := newDated(t)
			c.write("setex relative 7200 1")
			c.outage(0)
			c.step(wrong, "n1")
			c.start("n1", "n2")
			c.makeLeader("n1")
			c.write("incr absolute", fmt.Sprint("expireat absolute ", time.Now().Unix()+7200))
			c.expect("exists relative absolute", 2, 2)

			c.outage(time.Hour)
			c.step(-wrong, "n1")
			c.start(founders...)
			c.expect("ttl relative", 3400, 3600)
			c.expect("ttl absolute", 3400, 3700)
		})
	}
}

//tier:slow
func TestClockStepIsNoDowntime(t *testing.T) {
	c := newDated(t)
	c.write("setex k 600 1")
	offset := func() int64 { return c.node("n1").replica.Engine.Date().Offset }
	c.agree()
	before := offset()
	c.eventually("every clock to follow the leader's", func() bool {
		return c.node("n1").replica.Clock.Continuous() && c.node("n2").replica.Clock.Continuous() && c.node("n3").replica.Clock.Continuous()
	})
	c.step(time.Hour, founders...)
	c.leaderBut(c.leader())
	c.expect("ttl k", 400, 600)
	c.eventually("the new date", func() bool { return offset() > before+time.Minute.Milliseconds() })
	c.outage(0)
	c.start(founders...)
	c.expect("ttl k", 400, 600)
}

func TestSlowClocksEraseNoKeys(t *testing.T) {
	c := newDated(t)
	c.write("setex session 7200 1")
	for _, step := range []time.Duration{-2 * day, day, day} {
		c.outage(0)
		c.step(step, "n1", "n2")
		c.start("n1", "n2")
		c.write("incr n")
		c.expect("ttl session", 7000, 7200)
	}
	c.outage(time.Hour)
	c.start(founders...)
	c.expect("ttl session", 3400, 3600)
	c.agree()
}

func TestSleepCountsAsAPause(t *testing.T) {
	c := newDated(t)
	n := c.node(c.follower())
	c.write("setex short 600 1", "setex long 36000 1")
	delayed := &proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Retention: day, Delay: 10 * time.Minute, Body: []byte("x")}}}
	must(t, n, Proposal{Command: delayed.AppendTo(nil)})
	c.agree()

	c.slept.Add(int64(8 * time.Hour))
	c.expect("exists short", 0, 0)
	if r := must(t, n, Proposal{Command: receiveCommand("t", "g", 1)}); len(r.Deliveries) != 1 {
		t.Error("the delayed message is not due")
	}
	c.expectDate("after", 8*time.Hour)
	c.outage(0)
	c.start(founders...)
	c.expect("ttl long", 7000, 7200)
}
