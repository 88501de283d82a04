//go:build linux && (amd64 || arm64) && !portable

package aio

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// TestWritesAreTheKernels: on a machine whose kernel takes asynchronous writes they are used, and an error that comes
// with the end of one is reported.
func TestWritesAreTheKernels(t *testing.T) {
	s := take()
	if s == nil {
		t.Skip("this kernel refuses io_setup")
	}
	defer s.release()
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	if n, err := s.write(f, []byte("hello"), 3); n != 5 || err != nil {
		t.Fatalf("%d, %v", n, err)
	}
	var old syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_FSIZE, &old); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 4, Max: old.Max}); err != nil {
		t.Fatal(err)
	}
	n, err := s.write(f, []byte("hello"), 2)
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &old); err != nil {
		t.Fatal(err)
	}
	if n != 2 || err != nil {
		t.Errorf("up to the largest size of a file: %d, %v; want 2 bytes written", n, err)
	}
}

// TestWithoutTheKernel: in a sandbox that refuses io_setup files are written all the same.
func TestWithoutTheKernel(t *testing.T) {
	mu.Lock()
	kept := slots
	slots, refused = nil, true
	mu.Unlock()
	defer func() {
		mu.Lock()
		slots, refused = kept, false
		mu.Unlock()
	}()
	name := filepath.Join(t.TempDir(), "file")
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	if n, err := WriteAt(f, []byte("hello"), 0); n != 5 || err != nil {
		t.Fatalf("%d, %v", n, err)
	}
	if b, err := os.ReadFile(name); string(b) != "hello" || err != nil {
		t.Fatalf("%q, %v", b, err)
	}
}
