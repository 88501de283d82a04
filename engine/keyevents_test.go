package engine

import (
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/engine/proto"
)

func keyEventsSetting(value string) *proto.Document {
	return &proto.Document{Table: keyevent.Table, Key: keyevent.Parameter, Value: []byte(value)}
}

func TestKeyEventsNeedTheirLevelAndSurviveASnapshot(t *testing.T) {
	l := openLeaderLog(t)
	l.do(keyEventsSetting("KEA"))
	for want, level := range []uint32{feature.Level7, feature.Level8} {
		l.do(&proto.Level{Level: level})
		l.do(callOf("set k v"))
		if len(l.fx.Messages) != want {
			t.Errorf("level %d: %v", level, l.fx.Messages)
		}
	}
	if _, err := l.e.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	other := openTest(t, Options{})
	defer other.close()
	if err := install(other.e, l.e, new(atomic.Uint64)); err != nil {
		t.Fatal(err)
	}
	if got := other.e.shard.Documents.KeyEvents().String(); got != "AKE" {
		t.Errorf("after a snapshot: %q", got)
	}
}

func TestTurningKeyEventsOnConflictsWithATransaction(t *testing.T) {
	l := openLeaderLog(t)
	l.do(&proto.Level{Level: feature.Level8})
	txn := l.e.BeginTransaction(l.now)
	defer txn.Close()
	l.add(txn, callOf("set k v"))
	l.do(keyEventsSetting("KEA"))
	if _, _, err := txn.Commands(); err == nil {
		t.Error("the transaction would commit without its events")
	}
}
