package engine

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// expireAsDeadLetters dead-letters the twenty messages of openTwins and a large one, whose record is
// in the first pack too, and lets them expire. That pack is missing meanwhile.
func expireAsDeadLetters(t *testing.T, l *testLog) {
	l.apply(&proto.Level{Level: feature.Level5})
	id := l.do(&proto.UploadOpen{Topic: "t"}).Upload
	l.do(&proto.UploadPart{Upload: id, Data: []byte("large")})
	l.do(commitOf(id, []byte("large"), proto.NewMessage{ContentType: "a/b", Retention: time.Hour}))
	l.checkpoint()
	hidePack(t, l)
	l.apply(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Start: proto.Start{Kind: proto.StartBeginning},
		Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: 24 * time.Hour}})
	for range 2 {
		l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 30, Visibility: time.Second})
	}
	passHours(l, 3)
}

func passHours(l *testLog, hours int) {
	for range hours {
		l.pass(time.Hour + time.Minute)
		l.apply(&proto.Tick{})
		l.checkpoint()
	}
}

//tier:concurrent
func TestExpiredDeadLetterWaitsForItsPack(t *testing.T) {
	putBack := func(l *testLog) { l.e.shard.Store.Config.FS.Rename("away", firstPack) }
	// settled checks how many dead letters can be delivered, and that their blocks are reclaimed.
	settled := func(t *testing.T, l *testLog, deadLetters int) {
		t.Helper()
		passHours(l, 2)
		want(t, "damaged packs", scrubAndRepair(t, l.e), 0)
		want(t, "blocks", rowCount(t, l.e, store.RowBlock, store.RowExpiry), 0)
		l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 30})
		delivered := 0
		for range 30 {
			ds := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries
			err := l.e.Load(ds)
			if len(ds) == 1 && err == nil && ds[0].Large != nil {
				ds[0].Body, err = l.e.LoadPart(*ds[0].Large, 0)
			}
			delivered += len(ds)
			if err != nil || len(ds) == 1 && len(ds[0].Body) == 0 {
				t.Fatalf("%+v: %v", ds, err)
			}
		}
		want(t, "delivered", delivered, deadLetters)
	}
	for name, steps := range map[string]func(t *testing.T, l, twin *testLog){
		"the file is put back after a restart": func(t *testing.T, l, _ *testLog) {
			l.close()
			l.open()
			want(t, "damaged packs", scrubAndRepair(t, l.e), 1)
			putBack(l)
			settled(t, l, 21)
		},
		"another node has only its copies left": func(t *testing.T, l, twin *testLog) {
			putBack(twin)
			passHours(twin, 2)
			settled(t, l, 21)
		},
		"a snapshot keeps the receiver's pack": func(t *testing.T, l, twin *testLog) {
			want(t, "unreadable", mustCatchUp(t, twin, l).Unreadable, 11)
			l.o.FS.Rename("away", l.e.Integrity().DamagedPacks()[0].File)
			settled(t, l, 21)
		},
		"a snapshot keeps the receiver's copies": func(t *testing.T, l, twin *testLog) {
			putBack(l)
			passHours(l, 2)
			passHours(twin, 2)
			mustCatchUp(t, twin, l)
			settled(t, l, 21)
		},
		"the loss is declared": func(t *testing.T, l, _ *testLog) {
			r, _ := l.e.Integrity().RepairPack(1)
			losses, err := l.e.Integrity().Losses(r.Waiting)
			if len(losses) != 1 {
				t.Fatal(losses, err)
			}
			lose, _ := proto.DecodeCommand(losses[0].Command)
			want(t, "lost", l.do(lose).Count, 21)
			settled(t, l, 0)
		},
		"the dead letters expire": func(t *testing.T, l, _ *testLog) {
			l.pass(24 * time.Hour)
			settled(t, l, 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			l, twin := openTwins(t, vfs.NewMem())
			twin.e.shard.Store.Config.Peers = integrity.Alone{}
			expireAsDeadLetters(t, twin)
			expireAsDeadLetters(t, l)
			want(t, "held blocks", rowCount(t, l.e, store.RowBlock), 11)
			steps(t, l, twin)
		})
	}
}
