package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/pebbletest"
)

// addRareBlocks makes a checkpoint whose files have all kinds of block, by adding rows that the engine does not read.
// The value in its blob file is overwritten, so only a compaction would read it.
func addRareBlocks(l *testLog) {
	db := l.e.shard.Store.DB
	set := func(key string, size int) { db.Set([]byte("_"+key), make([]byte, size), pebble.NoSync) }
	for i := range 40 {
		set(fmt.Sprint(strings.Repeat("long", 1000), i), 1)
	}
	set("blob", 2000)
	set("value", 100)
	snapshot := db.NewSnapshot()
	defer snapshot.Close()
	set("blob", 1)
	set("value", 100)
	db.DeleteRange([]byte("_x"), []byte("_y"), pebble.NoSync)
	l.apply(&proto.Tick{})
	l.checkpoint()
}

// A scrub finds damage in each kind of block. The rebuild then reuses all payloads, and does not read the damaged file for each.
func TestDamageInEachKindOfBlock(t *testing.T) {
	const payloads = 500
	for _, kind := range slices.Concat(pebbletest.CommonKinds, pebbletest.RareKinds) {
		t.Run(kind, func(t *testing.T) {
			fs := vfs.NewMem()
			old, sender := openTwins(t, fs)
			earlier, _ := fs.List(firstGeneration)
			for range payloads {
				p := &proto.Publish{Topic: "t", Messages: []proto.NewMessage{{ContentType: "a/b", Retention: time.Hour, Body: []byte("small")}}}
				old.apply(p)
				sender.apply(p)
			}
			addRareBlocks(old)
			if err := old.e.Integrity().ScrubTables(unpaced); err != nil {
				t.Fatal(err)
			}
			damaged := damageBlocks(t, fs, earlier, kind)
			err := old.e.Integrity().ScrubTables(unpaced)
			if c, ok := errors.AsType[*CorruptError](err); !ok || !slices.Contains(damaged, path.Base(c.File)) {
				t.Errorf("after damage to %v, the scrub returns %v", damaged, err)
			}
			old.e.Close()

			fs.Rename("engine", "aside")
			var reads atomic.Int32
			l := openTest(t, Options{FS: errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpFileReadAt && strings.HasPrefix(op.Path, "aside") && slices.Contains(damaged, path.Base(op.Path)) {
					reads.Add(1)
				}
				return nil
			}))})
			defer l.e.Close()
			want(t, "fetched bytes", mustCatchUp(t, sender, l, "aside").FetchedBytes, 0)
			if reads.Load() > payloads/5 {
				t.Errorf("%d reads of the damaged files", reads.Load())
			}
			sameContents(t, l.e, sender.e)
			want(t, "the next scrub", l.e.Integrity().ScrubTables(unpaced), nil)
		})
	}
}

// damageBlocks damages one block of that kind in each file that is not spared, and returns their names.
func damageBlocks(t *testing.T, fs vfs.FS, spared []string, kind string) (damaged []string) {
	names, _ := fs.List(firstGeneration)
	for _, name := range names {
		var content bytes.Buffer
		if f, err := fs.Open(path.Join(firstGeneration, name)); err == nil {
			content.ReadFrom(f)
			f.Close()
		}
		if at := pebbletest.Offset(t, name, content.Bytes(), kind); at >= 0 && !slices.Contains(spared, name) {
			flipIn(t, fs, firstGeneration, name, func([]byte) int { return at })
			damaged = append(damaged, name)
		}
	}
	if damaged == nil {
		t.Fatalf("none of %v has such a block", names)
	}
	return damaged
}

// Whatever meets the damage before a scrub does, its error is one that starts a rebuild.
func TestReadersReportEachKindOfBlockAsCorruption(t *testing.T) {
	for _, kind := range slices.Concat(pebbletest.CommonKinds, pebbletest.RareKinds) {
		for name, read := range map[string]func(*Engine) error{
			"scan":       func(e *Engine) error { _, _, err := e.FullHash(); return err },
			"compaction": func(e *Engine) error { return e.shard.Store.DB.Compact(t.Context(), []byte{0}, []byte{255}, false) },
		} {
			fs := vfs.NewMem()
			l, _ := openTwins(t, fs)
			addRareBlocks(l)
			l.close()
			damageBlocks(t, fs, nil, kind)
			e, err := Open(l.o)
			if err == nil {
				err = read(e)
				err = cmp.Or(e.Err(), err)
				e.Close()
			}
			if _, ok := errors.AsType[*CorruptError](err); !ok && !pebble.IsCorruptionError(err) && (err != nil || kind == "index") {
				t.Errorf("a %s with damaged %s: %v", name, kind, err)
			}
		}
	}
}
