package engine

import (
	"bytes"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/progress"
	"tercet.dev/tercet/engine/proto"
)

const firstPack = firstGeneration + "/pack-000001"

// catchUp installs from's state in to, as a snapshot without packs.
func catchUp(t *testing.T, from, to *testLog, sources integrity.Sources) (integrity.Transfer, error) {
	t.Helper()
	from.checkpoint()
	x, errExport := from.e.ExportRows()
	in, errInstall := to.e.BeginInstall()
	if err := errors.Join(errExport, errInstall); err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	if sources.AskRows != nil {
		x.Files = nil
	}
	for _, f := range x.Files {
		r, _ := x.Open(f.Name)
		w, _ := in.Create(f.Name)
		if _, err := io.Copy(w, r); errors.Join(err, r.Close(), w.Close()) != nil || strings.HasPrefix(f.Name, "pack-") {
			t.Fatal(f.Name, err)
		}
	}
	if sources.Ask == nil {
		sources.Ask = from.e.SupplyPayloads
	}
	if sources.Room == nil {
		sources.Room = func() int64 { return math.MaxInt64 }
	}
	moved, err := to.e.CommitRows(in, x.Meta, sources)
	if err != nil {
		return moved, errors.Join(err, in.Abort())
	}
	return moved, to.e.Reopen()
}

func mustCatchUp(t *testing.T, from, to *testLog, donors ...string) integrity.Transfer {
	t.Helper()
	moved, err := catchUp(t, from, to, integrity.Sources{Donors: donors, Placeholders: true})
	if err != nil {
		t.Fatal(err)
	}
	return moved
}

// publishFilled publishes one block of 2n messages, each 1,000 times the byte b.
func publishFilled(l *testLog, b byte, n int) {
	p := &proto.Publish{Topic: "t"}
	for range n {
		p.Messages = append(p.Messages, proto.NewMessage{ContentType: "a/b", Retention: time.Hour, Body: bytes.Repeat([]byte{b}, 1000)})
	}
	l.apply(p, p)
}

func TestCatchUpFetchesOnlyWhatIsLacking(t *testing.T) {
	for name, k := range map[string]struct {
		change func(t *testing.T, l, sender *testLog)
		// kB is how many thousand bytes must be fetched.
		kB int64
	}{
		"nothing":                        {func(*testing.T, *testLog, *testLog) {}, 0},
		"a block larger than a response": {func(_ *testing.T, _, sender *testLog) { publishFilled(sender, 'n', 600) }, 1200},
		"a damaged local copy": {func(t *testing.T, l, _ *testLog) {
			l.checkpoint()
			flipIn(t, l.o.FS, firstGeneration, "pack-", atText("ssss"))
		}, 20},
		"other bytes under the same identity": {func(_ *testing.T, l, sender *testLog) {
			publishFilled(l, 'x', 1)
			publishFilled(sender, 'y', 1)
		}, 2},
		"the sender has dropped dead records": {func(_ *testing.T, _, sender *testLog) {
			sender.pass(2 * time.Minute)
			sender.apply(&proto.Tick{})
			sender.e.shard.Store.Packs.Damage.RequestRewrite(1)
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			l, sender := openTwins(t, vfs.NewMem())
			publishFilled(l, 's', 10)
			publishFilled(sender, 's', 10)
			k.change(t, l, sender)
			if moved := mustCatchUp(t, sender, l); moved.FetchedBytes < 1000*k.kB || moved.FetchedBytes > 1020*k.kB {
				t.Errorf("%+v", moved)
			}
			sameContents(t, l.e, sender.e)
			want(t, "bytes of a second snapshot", mustCatchUp(t, sender, l).FetchedBytes, 0)
			sameContents(t, l.e, sender.e)
			want(t, "damaged packs", len(l.e.Integrity().DamagedPacks()), 0)
		})
	}
}

// An intact node neither reads nor compares what it has, and reads ahead when it verifies what it has fetched.
func TestCatchUpOfAnIntactNodeReadsWhatItMissed(t *testing.T) {
	fs := &prefetchFS{FS: vfs.NewMem()}
	l, sender := openTwins(t, fs)
	for range 2000 {
		publishFilled(l, 's', 1)
		publishFilled(sender, 's', 1)
	}
	for range 250 {
		publishFilled(sender, 'n', 1)
	}
	asked, last := 0, map[progress.Step]progress.CatchUp{}
	sources := integrity.Sources{Intact: true, Progress: func(p progress.CatchUp) { last[p.Step] = p }, Ask: func(request []byte) ([]byte, error) {
		asked += len(request)
		return sender.e.SupplyPayloads(request)
	}}
	moved, err := catchUp(t, sender, l, sources)
	if err != nil || moved.FetchedBytes > 520_000 || moved.ReusedBytes < 4_000_000 || asked > 250*30 {
		t.Fatalf("%+v, with requests of %d bytes: %v", moved, asked, err)
	}
	if read := fs.bytes.Load(); read < moved.FetchedBytes || read > 2*moved.FetchedBytes {
		t.Errorf("%d bytes were read ahead, and %d fetched", read, moved.FetchedBytes)
	}
	for _, step := range []progress.Step{progress.Copy, progress.Verify} {
		if p := last[step]; p.Done != moved.FetchedBytes || p.Total > p.Done*11/10 {
			t.Errorf("the last report of %s: %+v", step, p)
		}
	}
	sameContents(t, l.e, sender.e)
}

func TestCatchUpComparesAStoreThatWasSetAsideEvenOnAnIntactNode(t *testing.T) {
	fs := vfs.NewMem()
	old, sender := openTwins(t, fs)
	publishFilled(old, 'x', 1)
	publishFilled(sender, 'y', 1)
	old.checkpoint()
	old.close()
	fs.Rename("engine", "aside")
	l := openTest(t, Options{FS: fs})
	t.Cleanup(func() { _ = l.e.Close() })
	if moved, err := catchUp(t, sender, l, integrity.Sources{Donors: []string{"aside"}, Intact: true}); err != nil || moved.ReusedBytes == 0 {
		t.Fatalf("%+v, %v", moved, err)
	}
	sameContents(t, l.e, sender.e)
}

func TestCatchUpWithoutRoomReadsNoPayloadAndKeepsTheState(t *testing.T) {
	l, sender := openTwins(t, vfs.NewMem())
	_, before, _ := l.e.FullHash()
	publishFilled(sender, 'n', 50)
	room := int64(60_000)
	sources := integrity.Sources{Room: func() int64 { return room }, Ask: func(request []byte) ([]byte, error) {
		response, err := sender.e.SupplyPayloads(request)
		want(t, "bytes of a response", len(response), 0)
		return response, err
	}}
	_, err := catchUp(t, sender, l, sources)
	short, ok := errors.AsType[*integrity.RoomError](err)
	if _, after, _ := l.e.FullHash(); !ok || after != before {
		t.Fatalf("hash %x, then %x: %v", before, after, err)
	}
	room, sources.Ask = room+short.Short, nil
	if _, err := catchUp(t, sender, l, sources); err != nil || room > 110_000 {
		t.Fatalf("with %d bytes: %v", room, err)
	}
}

// hidePack renames an engine's first pack.
func hidePack(t *testing.T, l *testLog) {
	t.Helper()
	l.e.shard.Store.Packs.CloseFiles()
	if err := l.e.shard.Store.Config.FS.Rename(firstPack, "away"); err != nil {
		t.Fatal(err)
	}
}

//tier:concurrent
func TestSnapshotOfASenderWithoutAPack(t *testing.T) {
	t.Run("the receiver keeps the last copy", func(t *testing.T) {
		l, sender := openTwins(t, vfs.NewMem())
		hidePack(t, sender)
		want(t, "unreadable", mustCatchUp(t, sender, l).Unreadable, 0)
		sender.e.shard.Store.Config.FS.Rename("away", firstPack)
		sameContents(t, l.e, sender.e)
	})
	t.Run("the receiver's own pack can be put back", func(t *testing.T) {
		l, sender := openTwins(t, vfs.NewMem())
		hidePack(t, sender)
		hidePack(t, l)
		want(t, "unreadable", mustCatchUp(t, sender, l).Unreadable, 10)
		l.o.FS.Rename("away", l.e.Integrity().DamagedPacks()[0].File)
		want(t, "damaged packs", scrubAndRepair(t, l.e), 0)
	})
	t.Run("an empty receiver fetches the payloads later", func(t *testing.T) {
		_, sender := openTwins(t, vfs.NewMem())
		hidePack(t, sender)
		l := openTest(t, Options{FS: vfs.NewMem(), Peers: twinPeers{sender}})
		t.Cleanup(func() { _ = l.e.Close() })
		if _, err := catchUp(t, sender, l, integrity.Sources{}); err == nil || !strings.Contains(err.Error(), "pack-000001") {
			t.Fatalf("without placeholders: %v", err)
		}
		want(t, "unreadable", mustCatchUp(t, sender, l).Unreadable, 10)
		s := l.e.Integrity()
		r, _ := s.RepairPack(s.DamagedPacks()[0].Number)
		for e, condition := range map[*Engine]integrity.Condition{l.e: integrity.NeverHeld, sender.e: integrity.Unreadable} {
			if got, err := e.Integrity().Examine(r.Waiting, false); len(got) != 10 || got[0] != condition {
				t.Fatal(got, err)
			}
		}
		sender.e.shard.Store.Config.FS.Rename("away", firstPack)
		want(t, "damaged packs", scrubAndRepair(t, l.e), 0)
		sameContents(t, l.e, sender.e)
	})
}

func TestCatchUpReusesAStoreThatWasSetAside(t *testing.T) {
	for _, damaged := range []string{"", ".sst", "MANIFEST-"} {
		for _, senderReads := range []bool{true, false} {
			fs := vfs.NewMem()
			old, sender := openTwins(t, fs)
			for _, x := range []*testLog{old, sender} {
				publishFilled(x, 's', 3) // after the padding of the first chunk
				x.checkpoint()
			}
			old.close()
			if damaged != "" {
				flipIn(t, fs, firstGeneration, damaged, func(b []byte) int { return len(b) - 1 })
				before, _ := fs.List(firstGeneration)
				_, err := Open(old.o)
				if after, _ := fs.List(firstGeneration); err == nil || !slices.Equal(slices.Sorted(slices.Values(before)), slices.Sorted(slices.Values(after))) {
					t.Fatalf("the failed start changed %v to %v: %v", before, after, err)
				}
			}
			if !senderReads {
				hidePack(t, sender)
			}
			fs.Rename("engine", "aside")
			l := openTest(t, Options{FS: fs})
			t.Cleanup(func() { _ = l.e.Close() })
			moved, err := catchUp(t, sender, l, integrity.Sources{Donors: []string{"aside"}, Room: func() int64 { return 3000 }})
			if err != nil || moved.FetchedBytes != 0 {
				t.Fatalf("damage in %q: %+v, %v", damaged, moved, err)
			}
			fs.RemoveAll("aside")
			sender.e.shard.Store.Config.FS.Rename("away", firstPack)
			sameContents(t, l.e, sender.e)
		}
	}
}

func TestCatchUpNeedsRoomOnlyForChangedKeysAndDelayedMessages(t *testing.T) {
	set := func(l *testLog, i int, b byte) {
		value := bytes.Repeat([]byte{b}, 5000)
		l.apply(&proto.Call{Args: [][]byte{[]byte("set"), {'k', byte(i)}, value}},
			&proto.Publish{Topic: "later", Messages: []proto.NewMessage{{ContentType: "a/b", Retention: time.Hour, Delay: time.Minute, Body: value}}})
	}
	for _, setAside := range []bool{false, true} {
		fs := vfs.NewMem()
		l, sender := openTwins(t, fs)
		for i := range 200 {
			set(l, i, 'o')
			set(sender, i, 'o')
		}
		set(sender, 100, 'n')
		sender.apply(&proto.Call{Args: fieldsOf("del", "k\x07")})
		room := int64(4000)
		sources := integrity.Sources{AskRows: sender.e.SupplyRows, Room: func() int64 { return room }}
		l.checkpoint()
		if setAside {
			l.close()
			fs.Rename("engine", "aside")
			l, sources.Donors = openTest(t, Options{FS: fs}), []string{"aside"}
			t.Cleanup(func() { _ = l.e.Close() })
		}
		before := l.fullHash()
		_, err := catchUp(t, sender, l, sources)
		short, ok := errors.AsType[*integrity.RoomError](err)
		if !ok || l.fullHash() != before {
			t.Fatal(err)
		}
		room += short.Short
		if moved, err := catchUp(t, sender, l, sources); err != nil || room > 20_000 || moved.RowBytes > 200_000 {
			t.Fatalf("with %d bytes for 2 MB of rows: %+v, %v", room, moved, err)
		}
		fs.RemoveAll("aside")
		sameContents(t, l.e, sender.e)
	}
}

// The power fails before each write in turn. The store is then the old state or the new one, whole.
func TestPowerLossDuringCatchUp(t *testing.T) {
	t.Run("tables", func(t *testing.T) { powerLossDuringCatchUp(t, false) })
	t.Run("changed rows", func(t *testing.T) { powerLossDuringCatchUp(t, true) })
}

func powerLossDuringCatchUp(t *testing.T, delta bool) {
	var (
		mem     = vfs.NewCrashableMem()
		mu      sync.Mutex
		rng     = rand.New(rand.NewPCG(1, 1))
		crashed []*vfs.MemFS
	)
	l, sender := openTwins(t, errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			crashed = append(crashed, mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * rng.IntN(3), RNG: rng}))
		}
		return nil
	})))
	take := func() (disks []*vfs.MemFS) {
		mu.Lock()
		defer mu.Unlock()
		disks, crashed = crashed, nil
		return disks
	}
	publishFilled(sender, 'n', 1)
	_, before, _ := l.e.FullHash()
	_, after, _ := sender.e.FullHash()
	take()
	var sources integrity.Sources
	if delta {
		sources.AskRows = sender.e.SupplyRows
	}
	if _, err := catchUp(t, sender, l, sources); err != nil {
		t.Fatal(err)
	}
	seen := make(map[uint64]bool)
	for i, fs := range take() {
		o := l.o
		o.FS, o.Peers = fs, nil
		e, err := Open(o)
		if err != nil {
			t.Fatalf("write %d: %v", i, err)
		}
		_, hash, err := e.FullHash()
		if err = errors.Join(err, e.Close()); err != nil || hash != before && hash != after {
			t.Fatalf("write %d: hash %x: %v", i, hash, err)
		}
		seen[hash] = true
	}
	want(t, "states", len(seen), 2)
}

func FuzzSupplyPayloads(f *testing.F) {
	e, err := Open(Options{Dir: "engine", FS: vfs.NewMem()})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { _ = e.Close() })
	f.Add([]byte{0, 9, 1, 0, 0, 0, 1, 0, 20, 2, 0, 1})
	f.Fuzz(func(t *testing.T, request []byte) {
		if response, _ := e.SupplyPayloads(request); len(response) > 2*len(request) {
			t.Fatalf("an empty store supplied %x", response)
		}
	})
}
