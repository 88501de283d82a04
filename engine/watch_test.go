package engine

import (
	"cmp"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

func openLevel5Log(t *testing.T) *leaderLog {
	l := openLeaderLog(t)
	l.do(&proto.Level{Level: feature.Level5})
	return l
}

// wantExec checks the result of a transaction in the log and on the leader.
func (l *leaderLog) wantExec(what string, x *proto.Exec, code errs.Code) {
	l.t.Helper()
	txn := l.e.BeginTransaction(l.now)
	res, err := txn.Run(x.AppendTo(nil), nil)
	txn.Close()
	if onLeader, inLog := cmp.Or(errs.CodeOf(err), res.Code), l.apply(x)[0].Code; onLeader != code || inLog != code {
		l.t.Fatalf("%s: %v on the leader and %v in the log, want %v", what, onLeader, inLog, code)
	}
}

func TestOnlyItsOwnKeyAbortsTheWatchOfAMissingKey(t *testing.T) {
	for name, remove := range map[string]func(l *leaderLog){
		"DEL":                    func(l *leaderLog) { l.apply(callOf("del used")) },
		"RENAME":                 func(l *leaderLog) { l.apply(callOf("rename used other")) },
		"flush":                  func(l *leaderLog) { l.apply(&proto.Flush{}) },
		"flush in a transaction": func(l *leaderLog) { l.transact(&proto.Flush{}) },
		"expiry": func(l *leaderLog) {
			l.apply(callOf("pexpire used 1"))
			l.pass(time.Second)
			l.apply(&proto.Tick{})
		},
		"large transaction": func(l *leaderLog) {
			l.transact(&proto.Exec{Ops: []proto.ExecOp{{Command: callOf("del used")}, {Command: callOf(manyArguments("mset", 9000, "k# v"))}}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := openLevel5Log(t)
			for _, create := range []proto.Command{callOf("set used v"), &proto.StreamAdd{Key: "used", Fields: fieldsOf("f", "v")}} {
				unused, used := l.watch("new"), l.watch("used")
				l.apply(callOf(manyArguments("mset", 4000, "x# v")), callOf(manyArguments("del", 4000, "x#")), create)
				l.wantExec("a new key", used, errs.KeyChanged)
				remove(l)
				later := l.watch("used")
				l.checkpoint()
				l.restart()
				l.wantExec("an untouched key", unused, errs.OK)
				l.wantExec("a key that came and went", used, errs.KeyChanged)
				l.wantExec("a key that went before WATCH", later, errs.OK)
			}
		})
	}
}

func TestWatchSurvivesTheFeatureLevelChange(t *testing.T) {
	l := openLeaderLog(t)
	unused, used := l.watch("new"), l.watch("used")
	l.apply(callOf("set used v"), callOf("del used"), &proto.Level{Level: feature.Level5})
	l.wantExec("an untouched key", unused, errs.OK)
	l.wantExec("a key that came and went", used, errs.KeyChanged)
}

func TestWatchOlderThanTheRecordIsAnError(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	l := openLevel5Log(t)
	const round = 9000
	set, del := callOf(manyArguments("mset", round, "x# v")), callOf(manyArguments("del", round, "x#"))
	old := l.watch("new")
	l.apply(set, del)
	recent, used := l.watch("new"), l.watch("used")
	l.apply(callOf("set used v"), callOf("del used"))
	for i := range limits.WatchDeletionsMax / round {
		l.apply(set, del)
		if i%7 == 0 {
			l.checkpoint()
		}
	}
	l.restart()
	l.wantExec("before the record", old, errs.Conflict)
	l.wantExec("within the record", recent, errs.OK)
	l.wantExec("a key that came and went", used, errs.KeyChanged)

	flushed, elsewhere := l.watch("new"), l.watch(kv.Qualify(1, "new"))
	l.apply(set, callOf("flushdb"))
	l.wantExec("a large flush", flushed, errs.Conflict)
	l.wantExec("a large flush of another database", elsewhere, errs.OK)
}
