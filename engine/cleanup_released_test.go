package engine

import (
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

var recordCleanups = flag.Bool("record-cleanups", false, "write testdata/cleanups.txt; only in the source of 0.7.0")

// commandsOnAGroup has each command that may meet a cleanup, and the variants that return before they would finish it.
func commandsOnAGroup(ids []proto.StreamID, message proto.MessageID) []proto.Command {
	history, blocking := readAs("b", 5), readAs("a", 5)
	history.Streams[0].New, blocking.Park = false, true
	return []proto.Command{
		readAs("a", 5), history, blocking,
		&proto.StreamAck{Key: "t", Group: "g", IDs: ids},
		&proto.StreamAck{Key: "t", Group: "g", IDs: ids, Delete: true},
		&proto.StreamAck{Key: "t", Group: "missing", IDs: ids, Each: true},
		&proto.StreamNack{Key: "t", Group: "g", IDs: ids, RetryCount: -1},
		&proto.StreamNack{Key: "t", Group: "missing", IDs: ids},
		&proto.StreamClaim{Key: "t", Group: "g", Consumer: "a", IDs: ids, JustID: true, Idle: -1, Time: -1, RetryCount: -1},
		&proto.StreamClaim{Key: "t", Group: "g", Consumer: proto.HTTPConsumer, IDs: ids},
		&proto.StreamAutoClaim{Key: "t", Group: "g", Consumer: "a", Count: 5},
		&proto.StreamGroup{Op: proto.GroupSetID, Key: "t", Group: "g"},
		&proto.StreamGroup{Op: proto.GroupAddConsumer, Key: "t", Group: "g", Consumer: "c"},
		&proto.StreamGroup{Op: proto.GroupDelConsumer, Key: "t", Group: "g", Consumer: "a"},
		&proto.StreamGroup{Op: proto.GroupDelConsumer, Key: "t", Group: "g", Consumer: "missing"},
		&proto.StreamDelete{Key: "t", IDs: ids},
		&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 100, Refs: proto.DelRef}},
		&proto.KeyCopy{From: "t", To: "copy"},
		&proto.Receive{Topic: "t", Group: "g", Max: 5, Visibility: time.Second},
		&proto.ReceiveID{Topic: "t", Group: "g", ID: message, Visibility: time.Second},
		&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 5},
		&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive},
		&proto.GroupSet{Topic: "t", Group: "g"},
		&proto.GroupSet{Topic: "t", Group: "g", Seek: true},
		&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 9}},
		transactionOf(&proto.StreamAck{Key: "t", Group: "g", IDs: ids}, readAs("a", 5)),
	}
}

// Cleanups are replicated, so at level 8 each command must finish exactly those that it does in 0.7.0.
func TestCommandsFinishTheCleanupsOfTheRelease(t *testing.T) {
	var got []string
	for _, change := range []*proto.GroupSet{{Seek: true}, {Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On}}} {
		change.Topic, change.Group = "t", "g"
		for i := range commandsOnAGroup(nil, proto.MessageID{}) {
			l := openBacklog(t, feature.Level8, smallChunks, proto.GroupSettings{MaxDeliveries: 5, Park: settings.On})
			messages, _ := l.fail(300, time.Hour, time.Minute)
			l.fail(100, time.Minute, 59*time.Second)
			l.publishKeys(200, "")
			var ids []proto.StreamID
			for _, e := range l.apply(readAs("a", 100), readAs("b", 5))[1].Stream.Reads[0].Entries {
				ids = append(ids, e.ID)
			}
			l.do(change)
			l.pass(2 * time.Minute)
			want(t, "cleaning up", l.backlogGroup().Cleanup.Active(), true)
			c := commandsOnAGroup(ids, messages[0])[i]
			result := l.do(c)
			_, hash := l.e.StateHash()
			got = append(got, fmt.Sprintf("seek=%t %T finished=%t result=%08x state=%016x", change.Seek, c,
				!l.backlogGroup().Cleanup.Active(), crc32.ChecksumIEEE(proto.AppendResult(nil, &result)), hash))
		}
	}
	const file = "testdata/cleanups.txt"
	if *recordCleanups {
		want(t, "error", os.WriteFile(file, []byte(strings.Join(got, "\n")+"\n"), 0o644), nil)
	}
	recorded, err := os.ReadFile(file)
	lines := strings.Split(strings.TrimSpace(string(recorded)), "\n")
	if err != nil || len(lines) != len(got) {
		t.Fatalf("%d lines for %d commands: %v", len(lines), len(got), err)
	}
	for i, line := range lines {
		want(t, fmt.Sprint("line ", i+1), got[i], line)
	}
}
