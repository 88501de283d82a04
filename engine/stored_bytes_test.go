package engine

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

func (l *testLog) topicAndBytes() (proto.TopicInfo, uint64) {
	l.t.Helper()
	a, err := l.e.Query(proto.Query{Kind: proto.QueryTopic, Topic: "t"})
	if err != nil {
		l.t.Fatal(err)
	}
	sizes, err := l.e.StoredBytes(a.Topics, 0)
	if err != nil {
		l.t.Fatal(err)
	}
	return a.Topics[0], sizes[0]
}

func (l *testLog) publishLarge(size int) {
	body := largeBody(size, 1)
	id := l.do(&proto.UploadOpen{Topic: "t"}).Upload
	for n, part := range parts(body) {
		l.do(&proto.UploadPart{Upload: id, Number: uint32(n), Data: part})
	}
	l.do(commitOf(id, body, proto.NewMessage{Retention: time.Hour}))
}

func TestStoredBytesFollowsExpiryAndPurge(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.apply(&proto.Level{Level: feature.Level4})
		check := func(payloads, messages uint64) {
			t.Helper()
			again()
			if _, got := l.topicAndBytes(); got < payloads || got > payloads+32*messages {
				t.Errorf("%d bytes for %d messages with %d bytes of payload", got, messages, payloads)
			}
		}
		l.publishLarge(1 << 20)
		check(1<<20, 1)
		small := strings.Fields(strings.Repeat(strings.Repeat("x", 100)+" ", 1000))
		for range 5 { // more than a chunk
			l.do(&proto.Publish{Topic: "t", Messages: messages(time.Minute, small...)})
		}
		check(1<<20+500_000, 5001)
		l.pass(2 * time.Minute)
		l.apply(&proto.Tick{})
		check(1<<20, 1)
		l.do(&proto.Purge{Topic: "t"})
		check(0, 0)
	})
}

func TestPublishedBytesCountsLargeMessagesFromLevelFour(t *testing.T) {
	for level, counts := range map[uint32]bool{feature.Level3: false, feature.Level4: true} {
		l := openTest(t, Options{})
		l.apply(&proto.Init{ClusterID: "c", Level: level})
		l.publishLarge(1 << 20)
		if info, stored := l.topicAndBytes(); info.Bytes >= 1<<20 != counts || stored < 1<<20 {
			t.Errorf("level %d: %d bytes published and %d stored", level, info.Bytes, stored)
		}
		l.close()
	}
}
