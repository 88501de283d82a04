package engine

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/document"
	"tercet.dev/tercet/engine/internal/golden"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/ledger"
	"tercet.dev/tercet/engine/internal/messages/dedup"
	"tercet.dev/tercet/engine/internal/messages/delay"
	"tercet.dev/tercet/engine/internal/messages/idempotency"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/session"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/codec"
)

// protoVectors is the file with the encodings of commands, results, queries and answers.
const protoVectors = "proto/testdata/golden.txt"

func noGroups() *group.Set { return group.NewSet(&topic.Set{Store: new(store.Store)}, nil) }

// storedVectors returns the encodings that the engine writes to disk.
func storedVectors(t testing.TB) map[string][]byte {
	out := map[string][]byte{}
	accounted := noGroups().New(nil, "g", 1)
	*proto.LossCounts(&accounted.Losses.Counts) = [10]uint64{1, 2, 3, 4, 5, 6, 7, 8}
	accounted.Losses.Ledger = ledger.Ledger{Low: 2, Credits: []ledger.Credit{{From: 4, To: 9, N: 3}}}
	accounted.Override = group.OverrideState{Layers: &proto.SettingsLayers{Own: proto.GroupSettings{Park: settings.On}, Override: proto.GroupSettings{MaxDeliveries: 3}}, Revision: 10, Merged: true}
	out["row group level 4"] = accounted.AppendRow(nil)

	for name, at := range map[string][]byte{"location": {1, 2, 3},
		"location in the log": codec.AppendBytes([]byte("\x00\x01\x02\xac\x02\x04\x00\x00\x00\x00\x00\x00\x00\x01h"),
			pack.AppendRanges(nil, []pack.Range{{From: 7, To: 9}, {From: 20, To: 30}, {From: 33, To: 43}, {From: 46, To: 56}}))} {
		out[name] = pack.ReadLocation(&codec.Reader{Rest: at}).Append(nil)
	}

	addDebounceVectors(t, out)
	l := openTest(t, Options{RecentBytes: -1})
	l.apply(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 1}, &proto.OpenSession{Node: "n1", Nonce: 2}, &proto.Document{Table: "tokens", Key: "k", Value: []byte("v")})
	l.append(logEntry{members: []proto.Member{{ID: "n1", Voter: true}, {ID: "n2", Voter: false}}})
	p := &proto.Publish{Topic: "t", Messages: messages(time.Hour, "a", "b", "c")}
	p.Messages[2].Retention = 0
	var eb proto.EntryBuilder
	eb.Reset(1, l.now, 0)
	eb.Add(1, 5, 5, p.AppendTo(nil))
	eb.Add(1, 6, 5, (&proto.Publish{Topic: "u", Messages: messages(time.Minute, "x")}).AppendTo(nil))
	eb.Add(1, 7, 5, (&proto.Publish{Topic: "t", Messages: messages(time.Hour, "d")}).AppendTo(nil))
	eb.Add(1, 9, 5, (&proto.Receive{Topic: "t", Group: "g", Max: 3, Visibility: time.Minute}).AppendTo(nil))
	l.append(logEntry{data: eb.Bytes()})
	l.pass(time.Second)
	l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Extend, Receipts: []proto.Receipt{{Topic: 2, Group: 4, Offset: 1, Epoch: 2}}},
		&proto.ReceiveID{Topic: "t", Group: "g", ID: proto.MessageID{Index: 3, Pos: 4, Kind: proto.KindPlain}, Visibility: time.Minute},
		&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{{Topic: 2, Group: 4, Offset: 3, Epoch: 4}}})
	l.checkpoint()
	l.pass(2 * time.Minute)
	l.apply(&proto.Tick{})
	l.checkpoint()
	l.apply(&proto.Publish{Topic: "d", Messages: []proto.NewMessage{{Retention: time.Hour, Delay: 5 * time.Second, Key: "k", Body: []byte("x")}, {Delay: 9 * time.Second, Body: []byte("y")}}},
		&proto.TopicSet{Topic: "d", Settings: &proto.TopicSettings{DepthMax: 9}}, &proto.GroupSet{Topic: "d", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: time.Hour}})
	l.apply(&proto.Delayed{Topic: "d", ID: proto.MessageID{Index: l.next() - 1, Pos: 1, Kind: proto.KindDelayed}, Delay: time.Minute})
	l.pass(5 * time.Second)
	r := l.apply(&proto.Receive{Topic: "d", Group: "g", Max: 1, Visibility: time.Minute})
	l.apply(&proto.Settle{Topic: "d", Group: "g", Op: proto.Release, Reason: "no", Receipts: []proto.Receipt{r[0].Deliveries[0].Receipt}})
	id := l.apply(&proto.UploadOpen{})[0].Upload
	l.apply(&proto.UploadPart{Upload: id, Data: []byte("{}")})
	l.apply(&proto.StreamAdd{Key: "x", ContentType: proto.FieldsContentType, Large: &proto.Large{Upload: id, Parts: 1, Bytes: 2, CRC: crc32.Checksum([]byte("{}"), proto.Castagnoli)}})
	for _, kind := range []byte{store.RowDue} { // a checkpoint removes it
		if err := l.e.shard.Store.Scan(kind, func(key, v []byte) error {
			out[fmt.Sprintf("row %c %x", kind, key[1:])] = slices.Clone(v)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	l.checkpoint()
	for _, kind := range []byte{store.RowBlock, store.RowByIndex, store.RowByStream, store.RowExpiry, store.RowTopic, store.RowGroup, store.RowChunk, store.RowSession, store.RowState, store.RowFloor, store.RowDocument,
		store.RowKey, store.RowStaged, store.RowStagedIndex, store.RowStagedExpiry, store.RowDelayedOffsets, store.RowChange, store.RowPack, store.RowPart, store.RowLarge} {
		if err := l.e.shard.Store.Scan(kind, func(key, v []byte) error {
			out[fmt.Sprintf("row %c %x", kind, key[1:])] = slices.Clone(v)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	f, err := l.o.FS.Open(l.e.shard.Store.Packs.Path(1))
	if err != nil {
		t.Fatal(err)
	}
	packed, err := io.ReadAll(f)
	if err != nil {
		t.Fatal(err)
	}
	if len(packed)%4096 != 0 {
		t.Fatalf("the pack has %d bytes", len(packed))
	}
	out["pack"] = bytes.TrimRight(packed, "\x00") // what a chunk ends with
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	l.close()
	maps.Copy(out, sealVectors(t))
	return out
}

// allVectors returns an example of every encoding.
func allVectors(t testing.TB) map[string][]byte {
	out := storedVectors(t)
	maps.Copy(out, golden.Read(t, protoVectors))
	return out
}

// TestGolden checks that rows and packs are still written byte for byte as in the releases.
func TestGolden(t *testing.T) {
	golden.Check(t, "testdata/golden.txt", storedVectors(t))
}

// TestUnknown: what a newer release writes halts the node with an UnknownError, in Inspect and in Apply.
func TestUnknown(t *testing.T) {
	entry := func(level uint32, cmd []byte) []byte {
		var eb proto.EntryBuilder
		eb.Reset(level, testStart, 0)
		eb.Add(0, 0, 0, cmd)
		return eb.Bytes()
	}
	tick := (&proto.Tick{}).AppendTo(nil)
	newer := entry(1, tick)
	newer[0] = 2
	for name, e := range map[string][]byte{
		"kind": entry(1, []byte{99, 1}), "kind zero": entry(1, []byte{0, 1}), "version": entry(1, []byte{byte(proto.CmdTick), 2}), "level": entry(feature.Max+1, tick), "entry version": newer,
		"init level": entry(1, (&proto.Init{ClusterID: "c", Level: feature.Max + 1}).AppendTo(nil)),
	} {
		l := openTest(t, Options{})
		_, err := l.e.Apply(1, 1, e, nil, nil)
		var u *proto.UnknownError
		if !errors.As(err, &u) || !strings.Contains(err.Error(), "install the release") {
			t.Errorf("%s: %v", name, err)
		}
		if _, again := l.e.Apply(2, 1, entry(1, tick), nil, nil); !errors.Is(again, err) {
			t.Errorf("%s: applied on after %v: %v", name, err, again)
		}
		if _, err := l.e.Checkpoint(); err == nil {
			t.Errorf("%s: a checkpoint was made of half an entry", name)
		}
		l.close()
	}
}

// allocated returns the bytes f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// TestClaimedLengths: nothing is allocated because a number says so.
func TestClaimedLengths(t *testing.T) {
	huge := []byte{0xff, 0xff, 0xff, 0xff, 0x0f} // 2^32-1
	decoders := map[string]func([]byte) error{
		"command": func(b []byte) error { _, err := proto.DecodeCommand(b); return err },
		"result":  func(b []byte) error { _, err := proto.DecodeResult(b); return err },
		"answer":  func(b []byte) error { _, err := proto.DecodeAnswer(b); return err },
		"query":   func(b []byte) error { _, err := proto.DecodeQuery(b); return err },
		"entry":   func(b []byte) error { _, err := proto.InspectEntry(b); return err },
		"block":   func(b []byte) error { _, err := block.Parse(1, 1, b); return err },
		"chunk": func(b []byte) error {
			_, err := noGroups().New(topic.New("t", 1), "g", 1).Unacked.ParseChunk(0, b)
			return err
		},
		"session": func(b []byte) error { _, err := session.Parse(1, b); return err },
		"topic":   func(b []byte) error { _, err := topic.Parse(1, b); return err },
		"group":   func(b []byte) error { _, err := noGroups().Parse(topic.New("t", 1), 1, b); return err },
		"state":   func(b []byte) error { _, err := store.ParseState(b); return err },
		"floor":   func(b []byte) error { _, err := topic.ParseFloor(b); return err },
	}
	refused := 0
	for name, v := range allVectors(t) {
		for at := range len(v) {
			bad := slices.Concat(v[:at], huge, v[at:])
			// All decoders in one measurement, because each measurement stops the world.
			if n := allocated(func() {
				for _, decode := range decoders {
					if decode(bad) != nil {
						refused++
					}
				}
			}); n > uint64(len(decoders)*(4*len(bad)+64<<10)) {
				t.Fatalf("decoding %s with a huge number at %d allocates %d bytes", name, at, n)
			}
		}
	}
	if refused == 0 {
		t.Error("nothing was refused")
	}
}

func FuzzRows(f *testing.F) {
	for name, v := range storedVectors(f) {
		if strings.HasPrefix(name, "row") {
			f.Add(v)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if x, err := block.Parse(1, 2, b); err == nil {
			again, err := block.Parse(1, 2, x.AppendRow(nil))
			if err != nil || !reflect.DeepEqual(again, x) {
				t.Fatalf("block %+v came back as %+v: %v", x, again, err)
			}
			for i := range min(x.Count, 1<<10) {
				if j, ok := x.ByPos(x.PosOf(i)); ok && j > i {
					t.Fatalf("message %d has position %d of message %d", i, x.PosOf(i), j)
				}
			}
		}
		g := noGroups().New(topic.New("t", 1), "g", 2)
		if x, err := g.Unacked.ParseChunk(3, b); err == nil {
			row := x.AppendRow(nil, -1<<63)
			if again, err := g.Unacked.ParseChunk(3, row); row != nil && (err != nil || !reflect.DeepEqual(again, x)) {
				t.Fatalf("chunk %+v came back as %+v: %v", x, again, err)
			}
		}
		if x, err := session.Parse(1, b); err == nil {
			if again, err := session.Parse(1, x.AppendRow(nil)); err != nil || !bytes.Equal(again.AppendRow(nil), x.AppendRow(nil)) {
				t.Fatalf("session came back differently: %v", err)
			}
		}
		if x, err := store.ParseState(b); err == nil {
			if again, err := store.ParseState(x.AppendRow(nil)); err != nil || !reflect.DeepEqual(again, x) {
				t.Fatalf("state %+v came back as %+v: %v", x, again, err)
			}
		}
		if x, err := block.ParseRuns(store.RowDue, 1, b); err == nil && len(x) > 0 {
			if again, err := block.ParseRuns(store.RowDue, 1, block.AppendRuns(nil, x[0].Cluster, x[0].Wall, x)); err != nil || !reflect.DeepEqual(again, x) {
				t.Fatalf("runs %+v came back as %+v: %v", x, again, err)
			}
		}
		if x, err := delay.ParseChange(delay.MessageRef{Topic: 1, Index: 2, Pos: 3}, b); err == nil {
			if again, err := delay.ParseChange(delay.MessageRef{Topic: 1, Index: 2, Pos: 3}, x.AppendRow(nil)); err != nil || !reflect.DeepEqual(again, x) {
				t.Fatalf("change %+v came back as %+v: %v", x, again, err)
			}
		}
		_ = idempotency.ParseKeys(b, dedup.Bucket{Class: 9, Epoch: 99}, func(*dedup.Entry) bool { return true })
		_, _ = document.Parse(b)
		_, _ = topic.Parse(1, b)
		_, _ = noGroups().Parse(topic.New("t", 1), 1, b)
		_, _ = topic.ParseFloor(b)
	})
}

// FuzzEntry applies arbitrary bytes behind a log that gives them something to refer to, on two engines that
// differ in what they keep in memory: they must agree, and go on agreeing after a restart.
func FuzzEntry(f *testing.F) {
	vectors := golden.Read(f, protoVectors)
	f.Add(vectors["entry"])
	for _, name := range slices.Sorted(maps.Keys(vectors)) {
		if !strings.HasPrefix(name, "command ") {
			continue
		}
		var eb proto.EntryBuilder
		eb.Reset(1, testStart, 0)
		eb.Add(1, 1, 1, vectors[name])
		f.Add(eb.Bytes())
	}
	f.Fuzz(func(t *testing.T, entry []byte) {
		run := func(o Options) (string, uint64) {
			o.FS, o.MemTableBytes, o.CacheBytes = vfs.NewMem(), 64<<10, 64<<10
			l := openTest(t, o)
			l.apply(&proto.OpenSession{Node: "n", Nonce: 1}, &proto.Publish{Topic: "t", Messages: messages(time.Minute, "a", "b", "c")},
				&proto.Receive{Topic: "t", Group: "g", Max: 2, Visibility: time.Minute})
			en := logEntry{index: l.next(), data: entry}
			res, err := en.applyTo(l.e, nil)
			if err != nil {
				_ = l.e.Close()
				return err.Error(), 0
			}
			l.entries = append(l.entries, en)
			h := l.fullHash()
			l.checkpoint()
			l.close()
			l.open()
			if got := l.fullHash(); got != h {
				t.Fatalf("hash is %x after a restart, was %x", got, h)
			}
			l.close()
			var all []byte
			for i := range res {
				all = proto.AppendResult(all, &res[i])
			}
			return fmt.Sprintf("%x", all), h
		}
		if len(entry) == 0 {
			return // a log entry of no bytes is an empty one
		}
		a, ah := run(Options{})
		b, bh := run(Options{RecentBytes: -1})
		if a != b || ah != bh {
			t.Fatalf("two engines differ: %x %s\n%x %s", ah, a, bh, b)
		}
	})
}
