package aio

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// TestWritersBesideEachOther has more writers than there are slots at first, and compares the file with what each wrote.
func TestWritersBesideEachOther(t *testing.T) {
	const writers, rounds, piece = 16, 50, 8192
	name := filepath.Join(t.TempDir(), "file")
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	want := make([]byte, writers*piece)
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(1, uint64(w)))
			part := want[w*piece : (w+1)*piece]
			for range rounds {
				for i := range part {
					part[i] = byte(r.Uint32())
				}
				if n, err := WriteAt(f, part, int64(w*piece)); n != piece || err != nil {
					t.Errorf("writer %d: %d, %v", w, n, err)
					return
				}
			}
		})
	}
	wg.Wait()
	got, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Fatal("the file does not hold what was written")
	}
}

func TestErrorsAreThoseOfTheWrite(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	if n, err := WriteAt(f, make([]byte, 10), 0); n != 0 || !errors.Is(err, syscall.EBADF) {
		t.Errorf("a file that is open for reading: %d, %v", n, err)
	}
	if full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0); err == nil {
		defer func() { _ = full.Close() }()
		if n, err := WriteAt(full, make([]byte, 10), 0); n != 0 || !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("a full device: %d, %v", n, err)
		}
	}
}
