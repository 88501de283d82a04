package engine

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// twinPeers fetches payloads from one other engine.
type twinPeers struct{ twin *testLog }

func (p twinPeers) Damaged() {}

func (p twinPeers) Fetch(id integrity.PayloadID, accept func([]byte) bool) (integrity.Copy, error) {
	payload, err := p.twin.e.Integrity().ReadPayload(id)
	if err == nil && !accept(payload) {
		err = errors.New("incomplete")
	}
	return integrity.Copy{Payload: payload, Source: "twin"}, err
}

const firstGeneration = "engine/gen-000001"

func unpaced(int) error { return nil }

// openTwins returns two engines with the same checkpoint: ten blocks of two messages, and a delayed message in a blob file. The first
// repairs from the second.
func openTwins(t *testing.T, fs vfs.FS) (l, twin *testLog) {
	twin = openTest(t, Options{RecentBytes: -1})
	l = openTest(t, Options{FS: fs, RecentBytes: -1, Peers: twinPeers{twin}})
	for _, x := range []*testLog{l, twin} {
		t.Cleanup(func() { _ = x.e.Close() })
		x.apply(&proto.Init{ClusterID: "c", Secret: bytes.Repeat([]byte{1}, 32), Level: feature.Level4})
		for i := 0; i < 20; i += 2 {
			x.apply(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{
				{ContentType: "text/plain", Retention: time.Minute, Body: fmt.Appendf(nil, "body-%02d", i)},
				{ContentType: "text/plain", Retention: time.Hour, Body: fmt.Appendf(nil, "body-%02d", i+1)}}})
		}
		x.apply(&proto.Publish{Topic: "later", Messages: []proto.NewMessage{
			{ContentType: "text/plain", Retention: 2 * time.Hour, Delay: time.Hour, Body: bytes.Repeat([]byte("delayed!"), 1000)}}})
		if _, err := x.e.Checkpoint(); err != nil {
			t.Fatal(err)
		}
	}
	return l, twin
}

// flipIn flips a bit in each file of dir whose name contains part, at the offset that where returns, unless that is negative.
func flipIn(t *testing.T, fs vfs.FS, dir, part string, where func(content []byte) int) {
	t.Helper()
	names, err := fs.List(dir)
	flipped := false
	for _, name := range names {
		if !strings.Contains(name, part) {
			continue
		}
		f, err := fs.OpenReadWrite(fs.PathJoin(dir, name), vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		content, err := io.ReadAll(f)
		if at := where(content); at >= 0 && err == nil {
			_, err = f.WriteAt([]byte{content[at] ^ 1}, int64(at))
			flipped = true
		}
		if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	if !flipped {
		t.Fatalf("nothing to damage in %v: %v", names, err)
	}
}

func atText(text string) func([]byte) int {
	return func(content []byte) int { return bytes.Index(content, []byte(text)) }
}

// scrubAndRepair scrubs all payloads, and tries once to repair each damaged pack. It returns how many stay damaged.
func scrubAndRepair(t *testing.T, e *Engine) int {
	t.Helper()
	s := e.Integrity()
	if next, err := s.ScrubPayloads(nil, unpaced); err != nil || next != nil {
		t.Fatal(next, err)
	}
	for _, p := range s.DamagedPacks() {
		if _, err := s.RepairPack(p.Number); err != nil {
			t.Fatal(err)
		}
	}
	return len(s.DamagedPacks())
}

func sameContents(t *testing.T, a, b *Engine) {
	t.Helper()
	_, x, errA := a.FullHash()
	_, y, errB := b.FullHash()
	if errA != nil || errB != nil || x != y {
		t.Fatalf("hashes %x and %x: %v, %v", x, y, errA, errB)
	}
}

func TestApplyFetchesADamagedPayload(t *testing.T) {
	fs := vfs.NewMem()
	l, twin := openTwins(t, fs)
	flipIn(t, fs, firstGeneration, "pack-", atText("body-07"))
	for _, x := range []*testLog{l, twin} {
		if res := x.apply(&proto.KeyCopy{From: "t", To: "u"}); res[0].Count != 1 {
			t.Fatalf("%+v", res[0])
		}
	}
	if len(l.e.Integrity().DamagedPacks()) != 1 || scrubAndRepair(t, l.e) != 0 {
		t.Fatal("the pack was not marked and then repaired")
	}
	sameContents(t, l.e, twin.e)
}

func TestRepairWaitsWhileThePeerHasDroppedALiveRecord(t *testing.T) {
	fs := vfs.NewMem()
	l, twin := openTwins(t, fs)
	twin.now.Cluster += 2 * time.Minute.Milliseconds()
	twin.apply(&proto.Tick{})
	twin.e.shard.Store.Packs.Damage.RequestRewrite(1)
	if _, err := twin.e.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	flipIn(t, fs, firstGeneration, "pack-", atText("body-07"))
	if scrubAndRepair(t, l.e) != 1 {
		t.Fatal("the repair used a copy without a live record")
	}
	l.now = twin.now
	l.apply(&proto.Tick{})
	if scrubAndRepair(t, l.e) != 0 {
		t.Fatal("not repaired after catching up")
	}
	sameContents(t, l.e, twin.e)
}

// A checkpoint leaves out the dead letter in an unavailable block, and a later one copies it, also after a restart.
func TestDeadLetterCopyWaitsForItsPayload(t *testing.T) {
	fs := vfs.NewMem()
	l, twin := openTwins(t, fs)
	for _, x := range []*testLog{l, twin} {
		x.apply(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Start: proto.Start{Kind: proto.StartBeginning},
			Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: 24 * time.Hour}})
		x.apply(&proto.Receive{Topic: "t", Group: "g", Max: 20, Visibility: time.Second})
		x.pass(2 * time.Second)
		x.apply(&proto.Tick{})
		x.pass(90 * time.Minute)
	}
	flipIn(t, fs, firstGeneration, "pack-", atText("body-07"))
	twinFS := twin.e.shard.Store.Config.FS
	flipIn(t, twinFS, firstGeneration, "pack-", atText("body-07"))
	copies := func(n int) {
		t.Helper()
		l.apply(&proto.Tick{})
		twin.apply(&proto.Tick{})
		l.checkpoint()
		want(t, "copies", bits.OnesCount64(l.e.shard.Topics.ByName["t"].Copied[0]), n)
	}
	copies(18)
	copies(18)
	l.close()
	l.open()
	flipIn(t, twinFS, firstGeneration, "pack-", atText("cody-07")) // undoes the damage
	copies(20)
	for _, x := range []*testLog{l, twin} {
		x.pass(2 * time.Hour)
		x.apply(&proto.Tick{})
		x.checkpoint()
	}
	sameContents(t, l.e, twin.e)
}

// The power fails before each write of a repair in turn, and a random part of the unsynced data survives.
func TestPowerLossDuringRepair(t *testing.T) {
	var (
		mem     = vfs.NewCrashableMem()
		mu      sync.Mutex
		rng     *rand.Rand // set while disks are collected
		crashed []*vfs.MemFS
	)
	l, twin := openTwins(t, errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if rng != nil && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			crashed = append(crashed, mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * rng.IntN(3), RNG: rng}))
		}
		return nil
	})))
	flipIn(t, mem, firstGeneration, "pack-", atText("body-07"))
	collect := func(r *rand.Rand) {
		mu.Lock()
		defer mu.Unlock()
		rng = r
	}
	collect(rand.New(rand.NewPCG(1, 1)))
	left := scrubAndRepair(t, l.e)
	collect(nil)
	if left != 0 || len(crashed) < 10 {
		t.Fatalf("%d packs are damaged after %d writes", left, len(crashed))
	}
	for i, fs := range crashed {
		restarted := &testLog{t: t, o: l.o, entries: l.entries}
		restarted.o.FS = fs
		restarted.open()
		if scrubAndRepair(t, restarted.e) != 0 {
			t.Fatalf("not repaired after a power loss at write %d", i)
		}
		sameContents(t, restarted.e, twin.e)
		restarted.close()
	}
}

func TestScrubFindsDamageInPebble(t *testing.T) {
	for part, where := range map[string]func([]byte) int{
		".sst":      func(b []byte) int { return len(b) / 3 },
		".blob":     atText("delayed!"),
		"MANIFEST-": func(b []byte) int { return len(b) - 5 },
	} {
		t.Run(part, func(t *testing.T) {
			fs := vfs.NewMem()
			l, _ := openTwins(t, fs)
			read := 0
			if err := l.e.Integrity().ScrubTables(func(n int) error { read += n; return nil }); err != nil || read < 8000 {
				t.Fatalf("an intact store, after %d bytes: %v", read, err)
			}
			if err := l.e.Integrity().ScrubTables(func(int) error { return io.ErrClosedPipe }); !errors.Is(err, io.ErrClosedPipe) {
				t.Fatalf("an interrupted scrub: %v", err)
			}
			flipIn(t, fs, firstGeneration, part, where)
			err := l.e.Integrity().ScrubTables(unpaced)
			if c, ok := errors.AsType[*CorruptError](err); !ok || !strings.HasPrefix(c.File, firstGeneration) {
				t.Fatalf("got %v", err)
			}
			if names, _ := fs.List("engine"); len(names) != 3 {
				t.Fatalf("the scrub left files: %v", names)
			}
		})
	}
}

//tier:concurrent
func TestScrubRewritesMarkerFiles(t *testing.T) {
	fs := vfs.NewMem()
	l, _ := openTwins(t, fs)
	for _, name := range []string{"CURRENT", "DURABLE"} {
		flipIn(t, fs, "engine", name, atText("0001"))
	}
	for _, repair := range []bool{false, true} {
		if damaged, err := l.e.Integrity().ScrubMarkers(repair); err != nil || !slices.Equal(damaged, []string{"engine/CURRENT", "engine/DURABLE"}) {
			t.Fatal(damaged, err)
		}
	}
	l.close()
	l.open()
}
