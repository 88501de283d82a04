package raft

import (
	"context"
	"encoding/binary"
	"strconv"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
)

var getK = proto.Query{Kind: proto.QueryString, Topic: "k"}

func setK(value string, ttl time.Duration) Proposal {
	set := proto.StringSet{Key: "k", Value: []byte(value), By: proto.Deadline{Set: ttl > 0, Ms: ttl.Milliseconds()}}
	return Proposal{Command: set.AppendTo(nil)}
}

// valueAt returns what a node reads, or the text of the error.
func valueAt(ctx context.Context, n *Node, q proto.Query) string {
	a, err := n.Query(ctx, q)
	if err != nil {
		return "error: " + err.Error()
	}
	return string(a.Stream.Value)
}

// briefly bounds a call that must not succeed.
func briefly(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

// patientCluster is led by n1 until the test says otherwise, and keeps all zones in sync.
func patientCluster(t *testing.T) (*cluster, *network) {
	w := newNetwork(t)
	return ruled(t, func(cfg *Config) {
		w.use(cfg)
		cfg.ZoneTimeout = time.Hour
	}), w
}

func TestFollowerReadsItsOwnStateAfterAReadIndex(t *testing.T) {
	c, w := patientCluster(t)
	leader, follower := c.node("n1"), c.node("n3")
	for i := range 20 {
		must(t, leader, setK(strconv.Itoa(i), 0))
		if got := valueAt(testContext(t), follower, getK); got != strconv.Itoa(i) {
			t.Fatalf("read %q after write %d", got, i)
		}
	}
	var shared keyread.Check
	pipeline, term := keyread.WithCheck(testContext(t), &shared), leader.replica.OpenTerm()
	c.eventually("a read index", func() bool { return valueAt(pipeline, follower, getK) == "19" && shared.Covers(term) })

	w.hold(around("n3")...)
	if got := valueAt(pipeline, follower, getK); got != "19" {
		t.Errorf("a read that shares the index: %q", got)
	}
	later := setK("later", 0)
	later.Require = Majority
	must(t, leader, later)
	if a, err := follower.Query(briefly(t), getK); err == nil {
		t.Errorf("a new read without the leader: %q", a.Stream.Value)
	}
	w.hold()
	if got := valueAt(testContext(t), follower, getK); got != "later" {
		t.Errorf("a read while catching up: %q", got)
	}
}

func TestDeposedLeaderGivesNoReadIndex(t *testing.T) {
	c, w := patientCluster(t)
	old, voter := c.node("n1"), c.node("n3")
	must(t, old, setK("old", 0))
	term := old.replica.OpenTerm()
	w.hold(around("n1")...)
	defer w.hold()
	c.elect("n2", "n3")
	for from, term := range map[proto.NodeID]uint64{voter.id: voter.replica.Raft.CurrentTerm(), "a non-voter": term} {
		if response := old.replica.ServeReadIndex(briefly(t), from, binary.AppendUvarint(nil, term)); response != nil {
			t.Errorf("%s got the read index %v", from, response)
		}
	}
}

func TestKeyThatWasReadAsExpiredDoesNotReturn(t *testing.T) {
	c, w := patientCluster(t)
	leader := c.node("n1")
	must(t, leader, setK("v", time.Hour))
	afterExpiry := getK
	afterExpiry.Now = leader.replica.Clock.Cluster() + 2*time.Hour.Milliseconds()
	if _, served, _ := c.node("n3").replica.ReadAsFollower(testContext(t), &afterExpiry); served {
		t.Error("a follower has decided that the key is expired")
	}
	var shared keyread.Check
	if got := valueAt(keyread.WithCheck(testContext(t), &shared), leader, getK); got != "v" {
		t.Fatal(got)
	}

	w.hold(around("n1")...)
	last := leader.replica.Log.Last()
	persisted := propose(t, leader, Proposal{Command: (&proto.KeyExpire{Key: "k"}).AppendTo(nil)})
	c.eventually("PERSIST in the log", func() bool { return leader.replica.Log.Last() > last })
	if a, err := leader.Query(keyread.WithCheck(briefly(t), &shared), afterExpiry); err == nil {
		t.Errorf("read %q while PERSIST was in flight", a.Stream.Value)
	}
	w.hold()
	<-persisted
	if got := valueAt(testContext(t), leader, afterExpiry); got != "v" {
		t.Errorf("after PERSIST: %q", got)
	}
}

func TestLeaderAnswersNothingOlderThanAFollowerHas(t *testing.T) {
	c, _ := patientCluster(t)
	leader, follower := c.node("n1"), c.node("n3")
	receive := Proposal{Command: (&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour}).AppendTo(nil)}
	must(t, leader, Proposal{Command: publishCommand("t", "one")})
	must(t, leader, receive)
	must(t, leader, setK("opens the session for keys", 0))
	leader.OnScript(func(*engine.Speculation, []byte) []byte { return []byte("ran") })

	// Stop the leader's apply loop between two entries.
	stopped, resume := make(chan struct{}), make(chan struct{})
	var once sync.Once
	leader.OnKeys(func([]string) { once.Do(func() { close(stopped); <-resume }) })
	set := propose(t, leader, setK("v", 0))
	<-stopped
	published := propose(t, leader, Proposal{Command: publishCommand("t", "two")})
	defer func() { close(resume); <-set; <-published }()
	c.eventually("the follower to show the message", func() bool {
		a, served, err := follower.replica.ReadAsFollower(testContext(t), &proto.Query{Kind: proto.QueryStreamLen, Topic: "t"})
		return served && err == nil && a.Stream.Count == 2
	})

	if a, err := leader.Query(briefly(t), proto.Query{Kind: proto.QueryTopic, Topic: "t"}); err == nil {
		t.Errorf("the leader counts %d messages", a.Topics[0].Next)
	}
	if _, err := leader.Propose(briefly(t), receive); err == nil {
		t.Error("the leader has answered a receive")
	}
	if _, err := leader.Propose(briefly(t), Proposal{Command: (&proto.Script{}).AppendTo(nil)}); err == nil {
		t.Error("the leader has run a script")
	}
}
