package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// connectorLog is a testLog that takes the commands of connectors.
type connectorLog struct{ *testLog }

func openConnectorLog(t *testing.T, level uint32) connectorLog {
	l := connectorLog{openTest(t, Options{})}
	t.Cleanup(func() { l.close() })
	l.initLevel(level)
	return l
}

// sender is a connection's link at this moment.
func (l connectorLog) sender(id, epoch, lowest uint64) proto.Sender {
	return proto.Sender{Connection: proto.ConnectionID{Lo: id}, Epoch: epoch, Lowest: lowest, Since: l.next() - 1}
}

func tagOf(s proto.Sender, number uint64, mode proto.TagMode) *proto.Tag {
	return &proto.Tag{Sender: s, Number: number, Count: 1, Mode: mode}
}

func (l connectorLog) tagged(tag *proto.Tag, line string) proto.Result {
	var eb proto.EntryBuilder
	eb.Reset(feature.Level10, l.now, 0)
	eb.Tag(tag)
	eb.Add(0, 0, 0, callOf(line).AppendTo(nil))
	return l.append(logEntry{data: eb.Bytes()})[0]
}

// resume returns what a connection knows, as the first known number and those with results.
func (l connectorLog) resume(s proto.Sender, next uint64) string {
	l.t.Helper()
	resumed, err := proto.DecodeResumed(l.do(&proto.Resume{Sender: s, Next: next}).Stream.Value)
	if err != nil {
		l.t.Fatal(err)
	}
	var numbers []uint64
	for _, span := range resumed.Kept {
		numbers = append(numbers, span.Number)
	}
	return fmt.Sprint(resumed.KnownFrom, numbers)
}

func (l connectorLog) restart(t *testing.T) {
	t.Helper()
	hash := l.fullHash()
	l.checkpoint()
	l.close()
	l.open()
	want(t, "the hash after a restart", l.fullHash(), hash)
}

func TestConnectionKeepsResultsAndFences(t *testing.T) {
	l := openConnectorLog(t, feature.Level10)
	old := l.sender(1, 1, 1)
	for number := range uint64(4) {
		l.tagged(tagOf(old, number+1, proto.TagKeep), "incr n")
	}
	l.tagged(tagOf(old, 3, proto.TagContinue), "set other 1")
	l.tagged(tagOf(old, 4, proto.TagUndo), "decr n")
	l.restart(t)
	moved := l.sender(1, 2, 2)
	want(t, "the results", l.resume(moved, 6), "2 [2 3]")
	l.restart(t)
	want(t, "a late command", l.tagged(tagOf(old, 5, proto.TagKeep), "incr n").Code, errs.OutcomeUnknown)
	want(t, "a late resume", l.apply(&proto.Resume{Sender: old})[0].Code, errs.Conflict)
	want(t, "the recalled reply", replyOf(t, l.tagged(tagOf(moved, 2, proto.TagRecall), "incr n").Stream.Value).Int, 2)
	want(t, "a command of several steps", l.tagged(tagOf(moved, 3, proto.TagRecall), "incr n").Code, errs.OutcomeUnknown)
	want(t, "the next command", replyOf(t, l.tagged(tagOf(moved, 4, proto.TagKeep), "incr n").Stream.Value).Int, 4)
}

// TestExpiredConnectionStaysFenced: without its record, nothing is known of an earlier command, and none runs.
func TestExpiredConnectionStaysFenced(t *testing.T) {
	l := openConnectorLog(t, feature.Level10)
	old := l.sender(1, 1, 1)
	l.tagged(tagOf(old, 1, proto.TagKeep), "incr n")
	moved := old
	moved.Epoch++
	l.resume(moved, 3)
	l.restart(t)
	l.pass(limits.ConnectionRecordLife + time.Second)
	l.do(&proto.Tick{})
	l.restart(t)
	want(t, "a late command", l.tagged(tagOf(old, 2, proto.TagKeep), "incr n").Code, errs.OutcomeUnknown)
	moved.Epoch++
	want(t, "an expired connection", l.resume(moved, 3), "3 []")
	want(t, "a new connection", l.resume(l.sender(2, 2, 1), 3), "1 []")
	want(t, "its command", replyOf(t, l.tagged(tagOf(l.sender(2, 2, 1), 1, proto.TagKeep), "incr n").Stream.Value).Int, 2)
}

func TestConnectionResultsAreBounded(t *testing.T) {
	const valueBytes = 1 << 18
	const perRecord = limits.ConnectionResultBytesMax/valueBytes - 1
	l := openConnectorLog(t, feature.Level10)
	value := strings.Repeat("v", valueBytes)
	l.do(callOf("set k " + value))
	fill := func(id, results uint64) {
		for number := range results {
			l.tagged(tagOf(l.sender(id, 1, 1), number+1, proto.TagKeep), "getex k")
		}
	}
	known := func(id uint64) string {
		from, _, _ := strings.Cut(l.resume(l.sender(id, 2, 1), 1000), " ")
		return from
	}
	fill(1, perRecord+2)
	want(t, "the first known command of a full record", known(1), "3")
	fill(2, perRecord)
	l.restart(t)
	want(t, "that of the second", known(2), "1")
	fill(3, 3)
	want(t, "that of the idlest record", known(1), fmt.Sprint(perRecord+3))
	want(t, "that of the others", known(2)+known(3), "11")

	var eb proto.EntryBuilder
	eb.Reset(feature.Level10, l.now, 0)
	first := l.sender(1, 3, 1)
	first.Since--
	for id := range uint64(limits.ConnectionRecordsMax) {
		s := l.sender(100+id, 1, 2)
		s.Since = l.next()
		eb.Tag(tagOf(s, 1, proto.TagKeep))
		eb.Add(0, 0, 0, (&proto.Tick{}).AppendTo(nil))
	}
	l.append(logEntry{data: eb.Bytes()})
	want(t, "a record that has given way", l.resume(first, 1000), "1000 []")
}

// TestResumeFencesARunningScript: the leader has checked the request before the move, and commits after it.
func TestResumeFencesARunningScript(t *testing.T) {
	l := openConnectorLog(t, feature.Level10)
	session := l.do(&proto.OpenSession{Node: "n", Nonce: 1}).Session
	tag := tagOf(l.sender(1, 1, 1), 1, proto.TagKeep)
	txn := l.e.BeginTransaction(l.now)
	defer txn.Close()
	res, err := txn.Run(callOf("incr n").AppendTo(nil), nil)
	if err != nil || txn.Probe(session, 1, tag) != nil {
		t.Fatal("the request may not run: ", err)
	}
	txn.Add(session, 1, tag, &res)
	commit, outcomes, err := txn.Commands()
	if err != nil {
		t.Fatal(err)
	}
	want(t, "the results", l.resume(l.sender(1, 2, 1), 2), "1 []")
	var eb proto.EntryBuilder
	eb.Reset(feature.Level10, l.now, 0)
	eb.Add(0, 0, 0, commit)
	eb.Tag(tag)
	eb.Add(session, 1, 1, outcomes[0])
	results := l.append(logEntry{data: eb.Bytes()})
	want(t, "the commit", results[0].Code, errs.KeyChanged)
	want(t, "the outcome", results[1].Code, errs.OutcomeUnknown)
	want(t, "keys", l.e.Keyspace().Keys, 0)
	want(t, "a new request needs a probe", txn.Probe(session, 2, tag) != nil, true)
}

func TestConnectionsBelowTheirLevel(t *testing.T) {
	l := openConnectorLog(t, feature.Level9)
	want(t, "a resume", l.apply(&proto.Resume{Sender: l.sender(1, 2, 1)})[0].Code, errs.Unsupported)
	want(t, "what the table adds to the hash", len(l.e.shard.Connections.AppendHash(nil)), 0)
}
