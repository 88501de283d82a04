package store

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestBufferedTableReadsWhatWasSynced(t *testing.T) {
	source, data := rand.NewChaCha8([32]byte{}), make([]byte, 300_001)
	source.Read(data)
	disk := vfs.NewCrashableMem()
	w, _ := bufferedFS{disk}.Create("1.sst", vfs.WriteCategoryUnspecified)
	for block := range slices.Chunk(bytes.Clone(data), 4000) {
		w.Write(block)
	}
	dir, _ := disk.OpenDir("")
	dir.Sync()
	w.SyncData()
	f, err := bufferedFS{disk.CrashClone(vfs.CrashCloneCfg{})}.Open("1.sst", vfs.SequentialReadsOption)
	if err != nil {
		t.Fatal(err)
	}
	r, offset := rand.New(source), 0
	for range 5000 {
		if offset >= len(data) || r.IntN(20) == 0 {
			offset = r.IntN(len(data))
		}
		p := make([]byte, 1+r.IntN(1<<r.IntN(18)))
		want := data[offset:min(offset+len(p), len(data))]
		if n, err := f.ReadAt(p, int64(offset)); !bytes.Equal(p[:n], want) || (err == nil) != (n == len(p)) {
			t.Fatalf("%d bytes at %d: read %d, %v", len(p), offset, n, err)
		}
		offset += len(p)
	}
}
