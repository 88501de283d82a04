package engine

import (
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// The ticket is slot 0 with sequence number 1.
const (
	holdPop     = "hold.pop h \x00\x01 \x01 lpop q"
	holdConfirm = "hold.confirm h \x00\x01"
	holdReturn  = "hold.return h 0 \x00\x01"
)

// openWithHold returns an engine that holds the only element of the list q.
func openWithHold(t *testing.T) *leaderLog {
	l := openLeaderLog(t)
	l.do(&proto.Level{Level: feature.Level6})
	l.do(callOf("rpush q " + strings.Repeat("x", 50_000)))
	if code := l.submit(callOf(holdPop))[0].Code; code != errs.Unsupported {
		t.Fatal("a held pop below its level: ", code)
	}
	l.do(&proto.Level{Level: feature.Level7})
	l.do(callOf(holdPop))
	l.calls(0, "llen q -> 0")
	return l
}

func TestHoldSurvivesRestartsAndSnapshots(t *testing.T) {
	l := openWithHold(t)
	l.restart()
	if _, err := l.e.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	l.restart()
	other := openTest(t, Options{})
	defer other.close()
	if err := install(other.e, l.e, new(atomic.Uint64)); err != nil {
		t.Fatal(err)
	}
	if other.fullHash() != l.fullHash() {
		t.Error("the snapshot has another state")
	}
	l.transact(callOf(holdReturn))
	l.calls(0, "llen q -> 1")
}

//tier:concurrent
func TestHoldBesideATransaction(t *testing.T) {
	for _, x := range []struct {
		transaction, between string
		conflict             bool
		length               string
	}{
		{"del q", "set other 1", false, "0"},
		{"del q", holdConfirm, false, "0"},
		{"del q", holdReturn, true, "1"},
		{"flushall", "del other", false, "0"},
		{"rpush q new", holdConfirm, false, "1"},
		{"rpush q new", "set other 1", false, "2"},
		{holdReturn, holdConfirm, true, "0"},
		{holdReturn, "del q", true, "0"},
	} {
		l := openWithHold(t)
		txn := l.e.BeginTransaction(l.now)
		l.add(txn, callOf(x.transaction))
		l.do(callOf(x.between))
		if _, _, err := txn.Commands(); (err != nil) != x.conflict {
			t.Fatalf("%q beside %q: %v", x.transaction, x.between, err)
		} else if x.conflict {
			txn.Close()
		} else {
			l.commit(txn)
		}
		l.do(callOf(holdReturn))
		l.calls(0, "llen q -> "+x.length)
	}
}
