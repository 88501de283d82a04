package raft

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

const day = 24 * time.Hour

// near reports whether a time is about that far ahead of the real date.
func near(at time.Time, ahead time.Duration) bool {
	return (time.Until(at) - ahead).Abs() < 10*time.Minute
}

// expectDate publishes a message, and checks its timestamp and the leader's date.
func (c dated) expectDate(topic string, ahead time.Duration) proto.Delivery {
	c.t.Helper()
	n := c.node(c.leader())
	d := lease(c.t, n, topic)
	if at := time.UnixMilli(d.PublishedAt); !near(at, ahead) || !near(n.WallTime(), ahead) {
		c.t.Fatalf("published at %v, and the leader's date is %v; want %v", at, n.WallTime(), time.Now().Add(ahead))
	}
	return d
}

func TestOneWrongClockDoesNotSetTheDate(t *testing.T) {
	c := unstartedDated(t)
	dates := c.tweak
	c.tweak = func(cfg *Config) {
		dates(cfg)
		if cfg.Name != "n1" {
			cfg.test.raftTimeout = time.Minute // so that n1 writes the first entry
		}
	}
	c.step(day, "n1")
	c.start(founders...)
	c.expectDate("first", 0)
	c.step(-2*day, "n1")
	c.slept.Add(int64(time.Hour))
	c.expectDate("slow", time.Hour)
	c.outage(time.Hour)
	c.step(2*day, "n1")
	c.start("n1", "n2")
	c.expectDate("restarted", 2*time.Hour)
}

func TestDateFollowsTheMajorityAndIsReset(t *testing.T) {
	c := newDated(t)
	c.makeLeader("n1")
	c.write("setex session 7200 1")
	n := c.node("n1")
	c.step(day, "n2", "n3")
	c.eventually("the followers' date", func() bool { return near(n.WallTime(), day) })
	wrong := c.expectDate("t", day)

	c.stop("n3")
	c.leader()
	if _, err := n.ResetDate(testContext(t)); errs.CodeOf(err) != errs.Precondition {
		t.Fatalf("a reset while two clocks disagree: %v", err)
	}
	c.step(-day, "n2", "n3")
	c.eventually("the metrics", func() bool { return n.replica.Clock.Ahead() > 23*time.Hour && n.replica.Clock.SetBack() > 23*time.Hour })
	c.expectDate("still", day)
	for range 2 {
		if reached, err := c.node(c.follower()).ResetDate(testContext(t)); err != nil || !near(reached, day) {
			t.Fatal(reached, err)
		}
	}
	if next := c.expectDate("t", 0); next.Stream.Compare(wrong.Stream) <= 0 {
		t.Errorf("the ID %v follows %v", next.Stream, wrong.Stream)
	}

	c.outage(time.Hour)
	c.start(founders...)
	c.makeLeader("n3") // it has missed the reset
	c.expectDate("later", time.Hour)
	c.expect("ttl session", 3400, 3600)
	c.agree()
}
